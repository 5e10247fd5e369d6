"""Validate single fields of a specification. The ``check_*`` functions raise SpecError."""

import ipaddress
import re
from collections.abc import Callable, Mapping

from rmqkit.cluster.replication import mode_of
from rmqkit.cluster.spec.keys import checked_value
from rmqkit.cluster.spec.security import HIDDEN, SECRET_NAME
from rmqkit.cluster.spec.versions import DLEDGER_BRANCH, release
from rmqkit.errors import SpecError

_KEY = re.compile(r"[A-Za-z][A-Za-z0-9]*")
_VALUE = re.compile(r"[ -~\t]*")


class Config(dict[str, str]):
    """Keys and values of ``broker.conf`` or ``namesrv.conf``. Never changed, so that specifications can be hashed."""

    def __hash__(self) -> int:  # type: ignore[override]
        return hash(frozenset(self.items()))


def validate_config(field: str, items: Mapping[str, str], *, owned: Mapping[str, str]) -> Config:
    """Return ``items`` as a :class:`Config`. ``owned`` maps keys that rmqkit sets itself to the hint of their error.

    Raises :class:`SpecError` for an owned key, for a key or value that does not fit on one line of a properties file,
    and for a value of the wrong type.
    """
    for key, value in items.items():
        if not isinstance(key, str) or not _KEY.fullmatch(key):
            raise SpecError(
                f"{field}: the key {key!r} is not a configuration key of RocketMQ",
                field=field,
                hint="keys are letters and digits only, such as fileReservedTime",
            )
        shown = HIDDEN if SECRET_NAME.search(key) else value
        if not isinstance(value, str):
            raise SpecError(
                f"{field}: the value of {key} is {shown!r}, which is not text",
                field=field,
                hint=f'write the value as a string, for example {key!r}: "{shown}"',
            )
        if not _VALUE.fullmatch(value) or value != value.strip():
            raise SpecError(
                f"{field}: the value of {key} is {shown!r}, which is not one trimmed line of printable ASCII",
                field=field,
                hint="a properties file holds one line for each key, and is read as Latin-1",
            )
        if key in owned:
            raise SpecError(
                f"{field}: {key}={value} is decided by the specification itself", field=field, hint=owned[key]
            )
    return Config((key, checked_value(field, key, items[key])) for key in sorted(items))


_HOST = re.compile(r"[A-Za-z0-9]([A-Za-z0-9._-]*[A-Za-z0-9])?")
_NUMBERS = re.compile(r"[0-9.]+")
_SIZE = r"[1-9][0-9]*[mg]"

HIGHEST_PORT = 65535
HIGHEST_UID = 2**31 - 1
MAX_TIMER_SLACK_MS = 100
DASH_SAFE_SINCE = (4, 8, 0)
"""The first RocketMQ whose DLedger (0.2.2) accepts dashes in the host of a peer."""


def _pattern_check(pattern: str, problem: str, *, hint: str) -> Callable[[str, str], None]:
    """Return a function that checks whether the text of a field matches a regular expression."""

    def check(field: str, value: str) -> None:
        if not re.fullmatch(pattern, value):
            raise SpecError(f"{field}={value!r} {problem}", field=field, hint=hint)

    return check


check_project_name = _pattern_check(
    r"[a-z0-9][a-z0-9_-]*",
    "cannot be a Compose project name",
    hint="use lower-case letters, digits, '-' and '_', beginning with a letter or digit",
)
check_rocketmq_name = _pattern_check(  # also used in file names
    r"[A-Za-z0-9_-]{1,127}",
    "cannot be a cluster or broker name",
    hint="use 1 to 127 letters, digits, '-' and '_', such as RaftNode00",
)
check_peer_id = _pattern_check(
    r"[A-Za-z](0|[1-9][0-9]{0,5})",
    "is not one letter followed by a number",
    hint="use ids such as n0, n1, n2: a follower's brokerId is the number after the letter, plus 1 "
    "(DLedgerCommitLog); anything else causes a NumberFormatException",
)
check_service_name = _pattern_check(
    r"[a-z][a-z0-9_-]*",
    "cannot be a service name",
    hint="use lower-case letters, digits, '-' and '_', such as namesrv0",
)
check_engine = _pattern_check(  # with the same rule as docker/cli
    r"(ssh|tcp)://[^\s/]+(/\S*)?|unix:///\S+|[A-Za-z0-9][A-Za-z0-9_.+-]*",
    "is neither a DOCKER_HOST nor the name of a Docker context",
    hint="write ssh://user@host, unix:///run/docker.sock, tcp://host:2376, or a name from `docker context ls`",
)
# A size needs a unit, because -Xmx512 means 512 bytes.
check_heap = _pattern_check(_SIZE, "is not a heap size", hint="write it as 512m or 8g")


def is_host(value: str) -> bool:
    """Return whether ``value`` is an IPv4 address or a host name. 10.0.0.256 is neither."""
    if _NUMBERS.fullmatch(value):
        try:
            return bool(ipaddress.IPv4Address(value))
        except ValueError:
            return False
    return _HOST.fullmatch(value) is not None


def check_host(field: str, value: str) -> None:
    """Check an IPv4 address or host name. RocketMQ does not support IPv6 here, because it splits addresses at ':'."""
    if not is_host(value):
        raise SpecError(
            f"{field}={value!r} is not an IPv4 address or host name",
            field=field,
            hint="give only the host: no port, no scheme; IPv6 cannot be used (addresses are split at ':')",
        )


def check_dash_free(field: str, value: str, *, version: str) -> None:
    """Reject a host with a dash for old versions: DLedger 0.1 splits ``n0-host:port`` at every '-' (MemberState)."""
    if "-" in value and (release(version) or ()) < DASH_SAFE_SINCE:
        raise SpecError(
            f"{field}={value!r} contains '-', which the DLedger of version {version!r} may cut off",
            field=field,
            hint="use the IP address, or RocketMQ 4.8.0 or later",
        )


def check_port(field: str, value: int, *, lowest: int = 1) -> None:
    if type(value) is not int or not lowest <= value <= HIGHEST_PORT:
        raise SpecError(f"{field}={value!r} is not a port", field=field, hint=f"use {lowest} to {HIGHEST_PORT}")


def check_uid(field: str, value: int) -> None:
    """Check a user id. Network partitions use it to tell which peer opened a Raft connection."""
    if type(value) is not int or not 0 < value <= HIGHEST_UID:
        raise SpecError(
            f"{field}={value!r} is not a valid user id",
            field=field,
            hint="use a number above 0: no process of the cluster runs as root",
        )


def check_java_opts(field: str, value: str) -> None:
    """Check JVM options. The image's entrypoint splits them at spaces, so each word must begin with a dash."""
    invalid = next((word for word in value.split() if not word.startswith("-")), None)
    if invalid is not None or "\n" in value:
        raise SpecError(
            f"{field}={value!r} are not JVM options" + (f": {invalid!r} does not begin with a dash" if invalid else ""),
            field=field,
            hint="write them as on a java command line, separated by spaces; an option must not contain a space",
        )


def check_timer_slack(field: str, value: int) -> None:
    """Check the timer slack in ms. It must be well below the shortest timeout of RocketMQ and DLedger (300 ms)."""
    if type(value) is not int or not 0 <= value <= MAX_TIMER_SLACK_MS:
        raise SpecError(
            f"{field}={value!r} is not a whole number of milliseconds from 0 to {MAX_TIMER_SLACK_MS}",
            field=field,
            hint="5 saves an idle test cluster 40 % of its processor time; 0 leaves timers as they are",
        )


def store_limit(value: str) -> str:
    """Return the size in ``limited:256m``, or "" for every other kind of store."""
    return value.removeprefix("limited:") if value.startswith("limited:") else ""


def check_since_5(version: str, feature: str) -> None:
    """Check that ``version`` has a feature that came with RocketMQ 5."""
    if version == DLEDGER_BRANCH or (release(version) or (5,)) < (5,):
        raise SpecError(
            f"RocketMQ {version} has no {feature}; 5.0.0 is the first release with it",
            hint="choose a later version (--version 5.5.1)",
        )


def check_mode(value: str, *, version: str) -> None:
    """Check that ``value`` is a replication mode that ``version`` has."""
    if mode_of(value).has_controllers:
        check_since_5(version, "Controller mode")


def check_store(field: str, value: str) -> None:
    """Check where stores are kept: ``volume``, ``limited:SIZE`` or an absolute path on the host."""
    if value.startswith("limited"):
        if not re.fullmatch(_SIZE, store_limit(value)):
            raise SpecError(
                f"{field}={value!r} has no size", field=field, hint="write it as limited:256m or limited:2g"
            )
    elif not re.fullmatch(r"volume|(/|[A-Za-z]:[/\\])[^:\r\n\0]+", value):
        raise SpecError(
            f"{field}={value!r} is neither 'volume' nor 'limited:SIZE' nor an absolute path",
            field=field,
            hint="use 'volume' (a named volume for each process) or a directory such as /srv/rocketmq",
        )
