"""List what the doctor did not look at, so that "0 errors" is not mistaken for "everything is fine"."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from rmqkit.ops.doctor.keys import nearest_release
from rmqkit.ops.doctor.model import ConfigSnapshot, Omission, ProcessConfig, group_by
from rmqkit.ops.doctor.security import reads_acl_file
from rmqkit.spec.versions import VULNERABILITIES_AS_OF

MAX_NAMES: Final = 4


def omissions(snapshot: ConfigSnapshot, *, network: bool) -> list[Omission]:
    """Return one entry for each subject that was not checked. ``network`` says whether connections were tried."""
    found = [*snapshot.omissions, *_in_files(snapshot), *_outside_files(snapshot, network=network)]
    return [
        Omission(same[0].subject, _listed((each.detail for each in same), "; "))
        for same in group_by(found, lambda omission: omission.subject)
    ]


def _listed(names: Iterable[str], separator: str = ", ") -> str:
    unique = list(dict.fromkeys(names))
    more = f" and {len(unique) - MAX_NAMES} more" if len(unique) > MAX_NAMES else ""
    return separator.join(unique[:MAX_NAMES]) + more


def _about(subject: str, processes: Iterable[ProcessConfig], detail: str) -> Iterator[Omission]:
    """Yield an omission if there are any processes. Their names replace ``{}`` in ``detail``."""
    if names := _listed(process.name for process in processes):
        yield Omission(subject, detail.format(names))


def _in_files(snapshot: ConfigSnapshot) -> Iterator[Omission]:
    brokers = snapshot.brokers
    everything = [*snapshot.processes, *snapshot.containers, *snapshot.fragments]
    yield from _about(
        "the version",
        (process for process in everything if process.release is None),
        "vulnerabilities and other rules that depend on the release of {}; add --version",
    )
    yield from _about(
        "the keys of this release",
        (broker for broker in brokers if broker.release and not nearest_release(broker.version or "")),
        "the doctor has no list of keys for the release of {}",
    )
    if any(process.release for process in everything):
        yield Omission("recent vulnerabilities", f"the doctor's list ends in {VULNERABILITIES_AS_OF}")
    yield from _about(
        "accounts",
        (broker for broker in brokers if reads_acl_file(broker) and not broker.acl),
        "the plain_acl.yml of {} is not here",
    )
    yield from _about(
        "accounts",
        (broker for broker in brokers if broker.flag("authenticationEnabled")),
        "the users and rules of ACL 2.0 are in the store of {}",
    )
    yield from _about("missing keys", snapshot.fragments, "a script may add them to {}")
    limited = [container for container in snapshot.containers if {"@heap", "@memory"} <= container.runtime.keys()]
    yield from _about(
        "heap sizes",
        (container for container in limited if not container.runtime["@heap"].value),
        "whether the heap of {} fits its memory limit",
    )
    yield from _about("most settings of proxies", snapshot.proxies, "only the ports of {} were checked")
    yield from _about(
        "most keys of NameServers and controllers",
        (item for item in (*snapshot.nameservers, *snapshot.controllers) if item.settings.keys() - {"listenPort"}),
        "only the ports and Raft settings of {} were checked",
    )
    yield from _about(
        "variables from other files",
        (process for process in everything if "@env-file" in process.runtime),
        "env_file and envFrom of {} were not read",
    )
    for group in snapshot.raft_groups():
        passed = {item.own_peer.id for item in group if item.own_peer}
        if missing := {peer.id for peer in group[0].peers or ()} - passed:
            yield Omission("other peers", f"{', '.join(sorted(missing))} of {group[0].name}: pass their files too")
    unplaced = [broker for broker in brokers if snapshot.machine_of(broker) is None]
    yield from _about(
        "clashes between brokers",
        (broker for broker in unplaced if len(unplaced) > 1 and not broker.address),
        "the machine of {} is unknown; if all brokers run here, add --machine",
    )


def _outside_files(snapshot: ConfigSnapshot, *, network: bool) -> Iterator[Omission]:
    brokers = snapshot.brokers
    if paths := _listed(folder.path.value for folder in snapshot.folders if folder.path.value not in snapshot.owners):
        yield Omission("owners of folders", f"{paths}; run the doctor on the host, with --machine")
    if snapshot.machine is None:
        yield Omission("this machine", "its ports, disks, limits and clock; add --machine")
    else:
        stores = snapshot.machine.stores
        yield from _about(
            "other machines and containers",
            (broker for broker in brokers if broker not in snapshot.local_brokers),
            "the ports, disks and limits of {}",
        )
        yield from _about(
            "disks",
            (broker for broker in snapshot.local_brokers if not broker.store or broker.store.value not in stores),
            "the store of {} was not found",
        )
    if not network:
        yield Omission("the network", "whether brokers and NameServers can be reached; add --network")
    else:
        yield from _about(
            "some connections",
            (broker for broker in brokers if broker.own_network or not broker.get("brokerIP1")),
            "listenPort of {}, which has no brokerIP1 or is in a container's network",
        )
