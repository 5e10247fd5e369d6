"""All exceptions of rmqkit."""

import os
import re
from collections.abc import Iterable, Sequence
from difflib import get_close_matches
from pathlib import Path

_CONTROL = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f]")
_BUNDLED_PATH = re.compile(r"(?<![\w/.-])(docs/[\w-]+\.md|compose/\.env\.example|scripts/make-base-image)")
_URL_LOGIN = re.compile(r"(?<=://)[^\s/:@]*:[^\s/]*@|(?:(?<=http://)|(?<=https://))[^\s/]*@")
_JVM_PASSWORD = re.compile(
    r"((?<![\w-])-(?:D|XX:|javaagent:|agent)\S{0,200}?"
    r"(?i:passw|pwd|passphrase|secret|token|credential|access[._-]?key)[\w.-]*=)\S+"
)
_WHEEL_DATA = Path(__file__).resolve().parent / "data"


def printable(text: str) -> str:
    """Return text from a server or a file with its control characters escaped, so that none reaches the terminal.

    Line breaks and tabs stay. The escapes are those of JSON.
    """
    return _CONTROL.sub(lambda match: f"\\u{ord(match[0]):04x}", text)


def marked_breaks(text: str) -> str:
    """Mark the further lines of text from a saved run, so that none can pass for a line of the result."""
    return text.replace("\n", "\n  | ")


def without_secrets(text: str, *, login: str = "") -> str:
    """Replace the logins of URLs with ``login``, and passwords in JVM options with ``***``."""
    return _JVM_PASSWORD.sub(r"\1***", _URL_LOGIN.sub(login, text))


def installed_paths(text: str) -> str:
    """Replace paths such as ``docs/chaos.md`` with the files that the wheel installed. In a checkout, they stay."""

    def installed(match: re.Match[str]) -> str:
        path = _WHEEL_DATA / match[0]
        return str(path) if path.exists() else match[0]

    return _BUNDLED_PATH.sub(installed, text)


def portable_paths(text: str) -> str:
    """Undo :func:`installed_paths` for pages of the manual, in text that is read on other machines."""
    return text.replace(f"{_WHEEL_DATA / 'docs'}{os.sep}", "docs/")


def first_few(names: list[str]) -> str:
    """Return the first five names, and how many more there are."""
    return ", ".join(names[:5]) + (f" and {len(names) - 5} more" if len(names) > 5 else "")


def did_you_mean(name: str, known: Iterable[str], *, cutoff: float = 0.6) -> str:
    """Return a hint with the known name that is nearest to ``name`` in any letter case; "" if none is near."""
    spellings = {each.lower(): each for each in known}
    matches = get_close_matches(name.lower(), spellings, n=1, cutoff=cutoff)
    return f"did you mean {spellings[matches[0]]}?" if matches else ""


def plural(count: int, noun: str) -> str:
    """Return a count with its noun, such as "1 error" or "2 errors"."""
    return f"{count} {noun}{'' if count == 1 else 's'}"


class RmqkitError(Exception):
    """Base class of all errors that rmqkit raises on purpose.

    ``what`` describes the problem and ``hint`` suggests a fix. ``details`` are further lines, such as the last log
    lines of a broker or the view of each peer.
    """

    exit_code = 5
    """The exit code of a command that ends with this error. It depends on who is at fault; by default the cluster."""

    def __init__(self, what: str, *, hint: str = "", details: Sequence[str] = ()) -> None:
        self.what = without_secrets(what)
        self.hint = without_secrets(hint)
        self.details = tuple(map(without_secrets, details))
        super().__init__(self.what)

    def __str__(self) -> str:
        lines = [self.what]
        lines += [f"  {line}" for line in self.details]
        if self.hint:
            lines.append(f"What to do: {installed_paths(self.hint)}")
        return printable("\n".join(lines))


class UsageError(RmqkitError):
    """The request is invalid: a bad option, an unknown name or an operation that is not allowed."""

    exit_code = 2


class FieldError(UsageError):
    """A field of a fault, a schedule or a saved file is missing, unknown or of the wrong type."""


class SpecError(UsageError):
    """A cluster specification is invalid. ``field`` is the name of the invalid field, if it is a single one."""

    def __init__(self, what: str, *, field: str = "", hint: str = "", details: Sequence[str] = ()) -> None:
        super().__init__(what, hint=hint, details=details)
        self.field = field


class NotFoundError(UsageError):
    """No group, peer, topic or NameServer has this name; the message lists those that exist."""


class NotSupportedError(UsageError):
    """The cluster does not support a request or a fault, for example because of its version, mode or backend."""


class OtherSubscriptionError(UsageError):
    """The consumer group has online members with a different subscription; ``details`` list the differences."""


class ReadOnlyClusterError(UsageError):
    """The operation needs access to the engine that runs the cluster, and this cluster is attached read-only."""


class ServiceError(UsageError):
    """The audited service has exited, or does not finish a message or a request."""


class DatabaseError(UsageError):
    """A database of an audit cannot be reached, read or written."""


class LockBusyError(DatabaseError):
    """A table could not be locked, usually because a transaction stays open."""


class MachineError(RmqkitError):
    """This machine lacks something that is needed, such as a Docker engine, Compose, an image or a free port."""

    exit_code = 4


class EngineError(MachineError):
    """The Docker engine does not answer, or it rejected a request."""


class EngineTimeoutError(EngineError):
    """A ``docker`` command did not finish in time."""


class BackendError(MachineError):
    """Neither Docker nor plain processes can run a cluster here; ``details`` say why."""


class JavaError(MachineError):
    """No installed Java can run this version of RocketMQ; ``details`` list each Java found and why it is unsuitable."""


class DistributionError(MachineError):
    """A RocketMQ distribution for plain processes is missing or damaged, or its build failed.

    ``details`` are the last lines of the build.
    """


class ComposeError(MachineError):
    """Compose v2 is missing, or a Compose command failed; ``details`` are the last lines of its output."""


class ImageError(MachineError):
    """An image is missing, or its build failed; ``details`` are the last lines of Maven's output."""


class PortInUseError(MachineError):
    """A port that the cluster needs is already in use."""


LIBROCKETMQ_NOT_FOUND = "rocketmq dynamic library not found"
"""The text of the ImportError of rocketmq-client-python."""
LIBROCKETMQ_HINT = "run `rmqkit install-librocketmq`, because pip installs this client without its C++ library"


class DriverMissingError(MachineError):
    """A driver's client (package, library or image) is not installed; ``details`` list the places searched."""


class DriverError(RmqkitError):
    """A driver's client exited, hung or gave an invalid answer."""


class WireError(RmqkitError):
    """A frame, header, body or message violates the protocol."""


class DamagedMessageError(WireError):
    """The bytes of a stored message cannot be decoded."""


class FrameTooLargeError(WireError):
    """A frame is larger than the protocol's limit (16 MiB)."""


class StoreError(RmqkitError):
    """A broker's store files are missing or cannot be read. Damaged content is reported as a value instead."""


class TransportError(RmqkitError):
    """The connection to a peer failed.

    ``request_sent`` is True if the request may have reached the peer, so that its effect is unknown.
    ``tls_related`` is True if ``hint`` is about TLS settings.
    """

    def __init__(
        self, what: str, *, address: str, request_sent: bool, tls_related: bool = False, hint: str = ""
    ) -> None:
        super().__init__(what, hint=hint)
        self.address = address
        self.request_sent = request_sent
        self.tls_related = tls_related


class ConnectFailedError(TransportError):
    """The connection could not be established; nothing was sent."""


class ConnectionLostError(TransportError):
    """The connection was lost before the response arrived."""


class RequestTimeoutError(TransportError):
    """No response arrived in time. Some peers ignore request codes that they do not know (rocketmq #3109)."""


class RemoteError(RmqkitError):
    """The peer rejected the request; ``code`` and ``remark`` are those of its response."""

    def __init__(self, what: str, *, address: str, code: int, remark: str, hint: str = "") -> None:
        super().__init__(what, hint=hint)
        self.address = address
        self.code = code
        self.remark = remark


def blocked_loop_hint(remedy: str = "`await asyncio.to_thread(function, ...)`") -> str:
    """Return advice for a failed wait if this thread runs an event loop, else ""."""
    import asyncio  # noqa: PLC0415 - slow, and only needed for an error

    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return ""
    return f"use {remedy}: this wait blocked the event loop, so none of its other tasks could run"


class WaitTimeoutError(RmqkitError):
    """A condition was not met in time; ``label`` names it, ``last_seen`` is the result of the last probe."""

    def __init__(
        self, label: str, *, waited_s: float, last_seen: str, hint: str = "", details: Sequence[str] = ()
    ) -> None:
        hint = ". If that does not help: ".join(filter(None, [blocked_loop_hint(), hint]))
        super().__init__(f"waited {waited_s:.1f} s for: {label}; last seen: {last_seen}", hint=hint, details=details)
        self.label = label
        self.waited_s = waited_s
        self.last_seen = last_seen


class ClusterError(RmqkitError):
    """The cluster failed, for example because a broker exited or a group has no leader."""


class UnusableBrokersError(ClusterError):
    """Brokers are registered, but each of them is unreachable or refuses this client."""


class NotReadyError(ClusterError):
    """The cluster was not ready in time; ``details`` are the failing condition and each peer's view."""


class BrokerExitedError(ClusterError):
    """A broker or NameServer exited unexpectedly; ``details`` are its last log lines."""


class NoLeaderError(ClusterError):
    """A group has no leader, or the views of its leader disagree."""


class StoppedError(RmqkitError):
    """The user stopped a command (Ctrl-C, SIGTERM or "no" at a prompt); the message says what is still running."""

    exit_code = 130


class FaultError(RmqkitError):
    """A supported fault could not be injected, had no effect, or could not be reverted."""


def cannot_here(action: object, reason: str) -> NotSupportedError:
    """Return the error for an action or a fault that has an ``unsupported_reason``."""
    return NotSupportedError(f"cannot {action} here: {reason}")


def error_summary(error: BaseException) -> str:
    """Return the first line of an error, without details and hint. An error without a message is named by its type."""
    return (str(error) or repr(error)).splitlines()[0]
