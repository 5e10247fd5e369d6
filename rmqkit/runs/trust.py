"""The settings that a replay takes from a saved run, whose author may be anybody.

These are allow-lists: a new field of ``ClusterSpec`` keeps its default until it is listed here.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from dataclasses import fields, replace
from functools import cache
from typing import Final

from rmqkit.cluster.build import IMAGE_PREFIX, image_name
from rmqkit.errors import SpecError
from rmqkit.faults import Schedule
from rmqkit.resources import broker_keys
from rmqkit.runs.plan import RunPlan
from rmqkit.spec.layout import TEST_JAVA_OPTS
from rmqkit.spec.spec import ClusterSpec

MAX_BROKERS = 30
MAX_THREADS = 1000
MAX_RATE = 100_000
_MAX_GIB: Final = {"broker_heap": 4, "nameserver_heap": 4, "store": 16}
_HARMLESS_FIELDS: Final = frozenset(
    "name mode broker_cluster_name broker_heap nameserver_heap timer_slack_ms timing own_clocks long_names".split()  # noqa: SIM905
)
"""``ClusterSpec`` validates them, and none names code, a path, a user or an address."""
_CHECKED_FIELDS: Final = frozenset(("version", "image", "java_opts", "store", "tls", "config", "nameserver_config"))
_VERSION: Final = re.compile(rf"[A-Za-z0-9][\w./-]*|{IMAGE_PREFIX}[\w./:@-]+", re.ASCII)
_NAME: Final = re.compile(r"[\w%/,-]*|host:[0-9]+", re.ASCII)
_NUMBER_OR_FLAG: Final = r"[+-]?[0-9]*\.?[0-9]+|(?i:true|false)"
_TEXT_KEYS: Final = {
    "brokerRole": r"[A-Z_]+",
    "defaultMessageRequestMode": r"[A-Z]+",
    "deleteWhen": r"[0-9;]+",
    "flushDiskType": r"[A-Z_]+",
    "messageDelayLevel": r"[0-9smhd ]+",
    "preferredLeaderId": r"[A-Za-z0-9;]+",
    "sendMessageThreadPoolNums": r"[0-9]{1,3}|auto",
    "storeType": r"[A-Za-z;]+",
}
_THREADS: Final = re.compile(r"Thread(s|Num|PoolNums)$")
_UNSAFE_NUMBERS_AND_FLAGS: Final = re.compile(r"filterServerNums|fetch\w+AddrBy\w+|\w+Port")
"""These start a shell script (FilterServerManager), ask another host for addresses, or open a port."""


def untrusted_settings(spec: ClusterSpec, plan: RunPlan, schedule: Schedule) -> list[str]:
    """Return the settings of a saved run that are not known to be harmless. ``spec`` must advertise loopback."""
    found = [*_fields(spec), *_layout(spec), *_keys("config", spec.config)]
    found += _keys("nameserver_config", spec.nameserver_config)
    for _, peer in spec.all_peers():
        found += _keys(f"config of {peer.id}", peer.config)
    if plan.threads > MAX_THREADS:
        found.append(f"threads: {plan.threads}")
    if plan.rate > MAX_RATE:
        found.append(f"rate: {plan.rate:g}")
    for number, step in enumerate(schedule.steps, 1):
        texts = ((name, value) for name, value in step.as_dict().items() if isinstance(value, str))
        for name, value in texts:  # a step's version, like the cluster's, only selects one of this user's own builds
            if not (_VERSION if name == "version" else _NAME).fullmatch(value):
                found.append(f"{name} of step {number}: {value!r}")
    return found


def _fields(spec: ClusterSpec) -> Iterator[str]:
    if not isinstance(spec.version, str) or not _VERSION.fullmatch(spec.version):
        yield f"version: {spec.version!r}"
    elif spec.image not in (None, image_name(spec.version)):  # only this user's own builds have that name
        yield f"image: {spec.image!r}"
    options = [word for word in spec.java_opts.split() if word not in TEST_JAVA_OPTS.split()]
    if options:
        yield f"java_opts: {' '.join(options)!r}"
    if spec.store.startswith("/"):
        yield f"store: {spec.store!r}"
    for name, max_gib in _MAX_GIB.items():
        value = getattr(spec, name)
        size = re.fullmatch(r"(?:limited:)?([0-9]+)([mg])", value)
        if size and float(size[1]) / (1024 if size[2] == "m" else 1) > max_gib:
            yield f"{name}: {value!r}"
    if spec.tls is not None and spec.tls != type(spec.tls)(mode=spec.tls.mode):
        yield f"tls: {spec.tls}"


def _layout(spec: ClusterSpec) -> Iterator[str]:
    """Compare all other fields, such as names, users and ports, with those of a new test cluster of the same size."""
    brokers = len(spec.all_peers())
    if brokers > MAX_BROKERS:
        yield f"groups: {brokers} brokers"
        return
    try:
        usual = ClusterSpec.local(
            base_port=min(spec.ports()),
            mode=spec.mode,
            peers=len(spec.groups[0].peers),
            groups=len(spec.groups),
            nameservers=len(spec.nameservers),
            proxy=spec.proxy_port is not None,
            version=spec.version,
            image=spec.image,
        )
    except SpecError as error:
        yield f"the processes are not those of a test cluster: {error.what}"
        return
    groups = [replace(group, peers=tuple(replace(peer, config={}) for peer in group.peers)) for group in spec.groups]
    saved = spec.replace(groups=groups)
    for name in (item.name for item in fields(spec) if item.name not in _HARMLESS_FIELDS | _CHECKED_FIELDS):
        value = getattr(saved, name)
        if value != getattr(usual, name):
            yield f"{name}: {value!r}"


def _keys(where: str, config: Mapping[str, str]) -> Iterator[str]:
    for key, value in config.items():
        if not is_harmless_key(key, value):
            yield f"{where}: {key}={value}"


def is_harmless_key(key: str, value: str) -> bool:
    """Return whether a key of broker.conf or namesrv.conf is known to name no code, path or address."""
    return key in _harmless_keys() and re.fullmatch(_harmless_keys()[key], value) is not None


@cache
def _harmless_keys() -> Mapping[str, str]:
    """Return the pattern for the values of each allowed key: RocketMQ's numbers and flags, and a few texts."""
    lists = re.findall(r"^(?:whole number|number|true or false):.*\n((?: .*\n)+)", broker_keys(), re.MULTILINE)
    keys = (key for key in " ".join(lists).split() if not _UNSAFE_NUMBERS_AND_FLAGS.fullmatch(key))
    return {key: "[0-9]{1,3}" if _THREADS.search(key) else _NUMBER_OR_FLAG for key in keys} | _TEXT_KEYS
