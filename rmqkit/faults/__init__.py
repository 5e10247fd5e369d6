"""Faults: break a cluster and repair it again. :func:`inject` applies every kind."""

from __future__ import annotations

from rmqkit.faults.disk_clock import ClockSkew as ClockSkew
from rmqkit.faults.disk_clock import Damage as Damage
from rmqkit.faults.disk_clock import DiskFull as DiskFull
from rmqkit.faults.disk_clock import PowerCut as PowerCut
from rmqkit.faults.disk_clock import SlowDisk as SlowDisk
from rmqkit.faults.fault import Fault as Fault
from rmqkit.faults.fault import PeerFault as PeerFault
from rmqkit.faults.fault import Revert as Revert
from rmqkit.faults.fault import select as select
from rmqkit.faults.injection import FaultBlock as FaultBlock
from rmqkit.faults.injection import Injection as Injection
from rmqkit.faults.injection import inject as inject
from rmqkit.faults.injection import kill_leader as kill_leader
from rmqkit.faults.injection import record_peers as record_peers
from rmqkit.faults.injection import recording_restarts as recording_restarts
from rmqkit.faults.injection import stop_leader as stop_leader
from rmqkit.faults.network import CutClients as CutClients
from rmqkit.faults.network import CutLink as CutLink
from rmqkit.faults.network import CutNameServer as CutNameServer
from rmqkit.faults.network import Isolate as Isolate
from rmqkit.faults.network import Latency as Latency
from rmqkit.faults.network import MinorityPartition as MinorityPartition
from rmqkit.faults.network import PacketLoss as PacketLoss
from rmqkit.faults.network import Ring as Ring
from rmqkit.faults.network import SlowNetwork as SlowNetwork
from rmqkit.faults.pods import DeletePod as DeletePod
from rmqkit.faults.pods import Drain as Drain
from rmqkit.faults.process import Kill as Kill
from rmqkit.faults.process import NameServerKill as NameServerKill
from rmqkit.faults.process import NameServerPause as NameServerPause
from rmqkit.faults.process import Pause as Pause
from rmqkit.faults.process import Restart as Restart
from rmqkit.faults.process import RollingRestart as RollingRestart
from rmqkit.faults.process import Stop as Stop
from rmqkit.faults.process import TransferLeadership as TransferLeadership
from rmqkit.faults.registry import create_fault as create_fault
from rmqkit.faults.registry import register_fault as register_fault
from rmqkit.faults.schedule import Schedule as Schedule
from rmqkit.faults.schedule import Step as Step
