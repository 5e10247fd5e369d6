"""Faults: break a cluster and repair it again. :func:`inject` applies every kind."""

from __future__ import annotations

from rmqkit.faults.disk_clock import ClockSkew, Damage, DiskFull, PowerCut, SlowDisk
from rmqkit.faults.fault import Fault, select
from rmqkit.faults.injection import Injection, inject, kill_leader, kill_peers, stop_leader
from rmqkit.faults.network import CutClients, CutLink, CutNameServer, Halves, Isolate, Latency, Loss, Ring, SlowNetwork
from rmqkit.faults.process import Kill, NameServerKill, NameServerPause, Pause, Restart, RollingRestart, Stop, Transfer
from rmqkit.faults.schedule import FAULTS, Schedule, Step, make

__all__ = [
    "FAULTS",
    "ClockSkew",
    "CutClients",
    "CutLink",
    "CutNameServer",
    "Damage",
    "DiskFull",
    "Fault",
    "Halves",
    "Injection",
    "Isolate",
    "Kill",
    "Latency",
    "Loss",
    "NameServerKill",
    "NameServerPause",
    "Pause",
    "PowerCut",
    "Restart",
    "Ring",
    "RollingRestart",
    "Schedule",
    "SlowDisk",
    "SlowNetwork",
    "Step",
    "Stop",
    "Transfer",
    "inject",
    "kill_leader",
    "kill_peers",
    "make",
    "select",
    "stop_leader",
]
