"""Checks of single keys of broker.conf."""

from __future__ import annotations

import difflib
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from itertools import islice
from typing import Final

from rmqkit.bugs.catalog import known_bugs
from rmqkit.ops.doctor.model import (
    Checks,
    ConfigSnapshot,
    Occurrence,
    ProcessConfig,
    character_name,
    is_invisible,
    split_list,
    wrong_value,
)
from rmqkit.resources import broker_keys
from rmqkit.spec.versions import DLEDGER_BRANCH

RELEASES: Final[tuple[str, ...]] = ("4.5.1", "4.9.8", "5.3.2", "5.5.0")


VALUE_PATTERNS: Final[Mapping[str, str]] = {
    "whole number": r"[+-]?[0-9]{1,19}",
    "number": r"[+-]?[0-9]*\.?[0-9]+",
    "true or false": r"(?i:true|false)",
    "text": r"(?s:.*)",
}
"""For each type of value, the texts that RocketMQ can parse."""


@dataclass(frozen=True, slots=True)
class KeyInfo:
    """The type of a key's value (see :data:`VALUE_PATTERNS`), and which of :data:`RELEASES` know the key."""

    kind: str
    releases: tuple[str, ...]


def nearest_release(version: str) -> str | None:
    """Return the release in :data:`RELEASES` that has the same keys as ``version``; None if it is unknown.

    Major and minor version must be equal, because keys are added in minor versions.
    """
    if version == DLEDGER_BRANCH:
        return "4.5.1"
    line = version.split(".")[:2]
    return next((release for release in RELEASES if release.split(".")[:2] == line), None)


def _read_known_keys() -> Iterator[tuple[str, KeyInfo]]:
    for line in broker_keys().splitlines()[1:]:
        if line[0] != " ":
            kind, _, releases = line.partition(": ")
            key = KeyInfo(kind, tuple(releases.split()))
        else:
            yield from ((name, key) for name in line.split())


KEYS: Final[Mapping[str, KeyInfo]] = dict(_read_known_keys())


checks: Final = Checks()
_KEYS_BY_LOWER_CASE: Final = {name.lower(): name for name in KEYS}
_RECHECK_KEY: Final = "recheckReputOffsetFromCq"
"""rmqkit sets this key for every version. Releases that do not know it do not need it."""
_IMAGE_PLACEHOLDERS: Final = {("sendMessageThreadPoolNums", "auto")}
"""Values that the image's entrypoint replaces before RocketMQ reads them."""
_CHOICES: Final = {
    "brokerRole": ("ASYNC_MASTER", "SYNC_MASTER", "SLAVE"),
    "flushDiskType": ("ASYNC_FLUSH", "SYNC_FLUSH"),
}
_FULL_WIDTH: Final = "\uff1d\uff1a\uff1b\uff0c\uff0e\u3002\uff0d\uff0f"
"""The full-width forms of ``= : ; , . . - /``."""
_NON_BROKER_KEYS: Final = frozenset({"rocketmqHome", "configStorePath", "productEnvName"})


def suggest_key(key: str) -> str | None:
    """Return the key that a misspelt one probably means. RocketMQ writes DLeger, people often write DLedger."""
    lowered = key.lower()
    for candidate in (lowered, lowered.replace("dledger", "dleger")):
        if candidate in _KEYS_BY_LOWER_CASE:
            return _KEYS_BY_LOWER_CASE[candidate]
    matches = difflib.get_close_matches(key, KEYS, n=1, cutoff=0.85)
    return matches[0] if matches else None


def _unknown_keys(broker: ProcessConfig) -> list[str]:
    """Return the unknown keys of a broker; limited, because a file that is not a broker.conf may have many."""
    known = _NON_BROKER_KEYS | KEYS.keys()
    unknown = (key for key in broker.settings if key not in known and not key.startswith("tls."))
    return list(islice((key for key in unknown if not _stray_characters(key)), 100))


def _stray_characters(text: str) -> list[str]:
    """Return the invisible characters of a text, and the full-width punctuation of Chinese input methods."""
    return [each for each in dict.fromkeys(text) if is_invisible(each) or each in _FULL_WIDTH]


@checks.error(
    "invisible-character",
    what="a key or a value has an invisible character, or full-width punctuation",
    why="Java takes it as part of the text: such a key is ignored, and such a value is another name, address or path "
    "(java.util.Properties)",
    fix="type the line again in ASCII; for a byte order mark, save the file as UTF-8 without BOM",
)
def _invisible_character(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for process in snapshot.processes:
        for key, setting in process.settings.items():
            for part, text in (("key", key), ("value of", setting.value)):
                if stray := _stray_characters(text):
                    yield setting.where, f"{', '.join(map(character_name, stray[:3]))} in the {part} {key[:60]}"


checks.warning(
    "not-ascii",
    what="a value with characters that are not ASCII",
    why="Java reads the file as Latin-1, so RocketMQ gets other characters than an editor shows (java.util.Properties)",
    fix="use ASCII, or write each character as \\uXXXX; a comment needs a line of its own",
)


@checks.warning(
    "misspelt-key",
    what="an unknown key that is similar to a key of RocketMQ",
    why="RocketMQ silently ignores unknown keys (MixAll.properties2Object)",
    fix="write the key as RocketMQ spells it; DLeger has one d",
)
def _misspelt_key(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for broker in snapshot.brokers:
        for key in _unknown_keys(broker):
            suggestion = suggest_key(key)
            if suggestion:
                yield broker.where(key), f"{key}: did you mean {suggestion}?"


@checks.warning(
    "unknown-key",
    what="keys that no known release of RocketMQ has",
    why="RocketMQ silently ignores them (MixAll.properties2Object)",
    fix="remove them, or look up the right names in BrokerConfig and MessageStoreConfig of your release",
)
def _unknown_key(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for broker in snapshot.brokers:
        if unknown := [key for key in _unknown_keys(broker) if not suggest_key(key)]:
            yield broker.where(unknown[0]), ", ".join(key or "a line without a key" for key in unknown)


@checks.warning(
    "key-of-another-release",
    what="a key that this version does not have",
    why="the key is ignored: the release lacks the feature, or has another name for it (mapedFileSizeCommitLog "
    "became mappedFileSizeCommitLog)",
    fix="use the name that this version knows, or a version that has the key",
)
def _key_of_another_release(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for broker in snapshot.brokers:
        release = nearest_release(broker.version) if broker.version else None
        for key in broker.settings:
            if release and key in KEYS and release not in KEYS[key].releases and key != _RECHECK_KEY:
                releases = ", ".join(KEYS[key].releases)
                yield broker.where(key), f"{key} exists in {releases}, but not in {broker.version}"


checks.warning(
    "backslashes-lost",
    what="a Windows path with single backslashes",
    why="java.util.Properties removes them: D:\\rmq\\store becomes D:rmqstore, a folder below the current directory",
    fix="double each backslash, or write D:/rmq/store",
)

checks.warning(
    "key-twice",
    what="a key occurs twice",
    why="the last one is used without a warning (java.util.Properties)",
    fix="keep one",
)


@checks.warning(
    "value-unreadable",
    what="a value that RocketMQ cannot parse",
    why="RocketMQ keeps the default (MixAll.properties2Object): with «listenPort=30911 # mine», the port is 10911",
    fix="write nothing after the value; a comment needs a line of its own",
)
def _value_unreadable(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for broker in snapshot.brokers:
        for key, setting in broker.settings.items():
            parsed = key not in KEYS or re.fullmatch(VALUE_PATTERNS[KEYS[key].kind], setting.value)
            if not parsed and (key, setting.value) not in _IMAGE_PLACEHOLDERS:
                yield setting.where, f"{key}={setting.value!r} is not a {KEYS[key].kind}"
            elif key in _CHOICES and setting.value.strip() not in _CHOICES[key]:
                yield setting.where, f"{key}={setting.value!r} is not one of {', '.join(_CHOICES[key])}"


@checks.warning(
    "trailing-blank",
    what="a text value ends with a space",
    why="releases before 5.3 keep the space: «n0 » is not n0, and a path with a space is a different directory",
    fix="remove the space",
)
def _trailing_blank(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for broker in snapshot.brokers:
        for key, setting in broker.settings.items():
            text = key in KEYS and KEYS[key].kind == "text" and not broker.trims_values
            if text and setting.value.endswith((" ", "\t", "\f")):
                yield setting.where, f"{key}={setting.value!r}"


@checks.warning(
    "quoted-value",
    what="a text value is in quotation marks",
    why="the quotation marks become part of the name, address or path (java.util.Properties)",
    fix="remove the quotation marks",
)
def _quoted_value(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for broker in snapshot.brokers:
        for key, setting in broker.settings.items():
            text = key not in KEYS or KEYS[key].kind == "text"
            if text and re.fullmatch(r"""(["']).*\1\s*""", setting.value, re.DOTALL):
                yield setting.where, f"{key}={setting.value}"


@checks.error(
    "delete-when",
    what="deleteWhen is not a number",
    why="nothing is ever deleted, and a disk that is 90 % full accepts no messages (DLedgerUtils.isItTimeToDo)",
    fix="write 04, or several hours, such as 04;16",
)
@wrong_value("deleteWhen")
def _delete_when(broker: ProcessConfig) -> bool:
    text = broker.get("deleteWhen")
    return bool(text) and not all(hour.strip().isdecimal() for hour in split_list(text))


@checks.warning(
    "sync-flush-ignored",
    what="flushDiskType=SYNC_FLUSH together with DLedger",
    why="the key is ignored: DLedger always flushes every 10 ms. An acknowledged message is in the page cache of a "
    "majority, not on a disk (DLedgerMmapFileStore)",
    fix="remove the key, and run the replicas on hosts with separate power supplies",
)
@wrong_value("flushDiskType")
def _sync_flush_ignored(broker: ProcessConfig) -> bool:
    return broker.get("flushDiskType") == "SYNC_FLUSH" and broker.flag("enableDLegerCommitLog")


@checks.error(
    "transient-store-pool",
    what="transientStorePoolEnable=true together with DLedger and brokerRole=SLAVE",
    why="such a broker refuses every send when it is the leader (SendMessageProcessor.rejectRequest, #2457)",
    fix="remove the key",
)
@wrong_value("transientStorePoolEnable")
def _transient_store_pool(broker: ProcessConfig) -> bool:
    slave = broker.get("brokerRole") == "SLAVE" and broker.get("flushDiskType") != "SYNC_FLUSH"
    return slave and broker.flag("transientStorePoolEnable") and broker.flag("enableDLegerCommitLog")


@checks.error(
    "controller-and-dledger",
    what="enableControllerMode and enableDLegerCommitLog are both true",
    why="the broker exits when it starts, with exit code 252 (BrokerStartup: -4, since 5.1.1)",
    fix="remove one of them",
)
@wrong_value("enableControllerMode")
def _controller_and_dledger(broker: ProcessConfig) -> bool:
    both = broker.flag("enableControllerMode") and broker.flag("enableDLegerCommitLog")
    return both and not (broker.release and broker.release < (5, 1, 1))


@checks.warning(
    "acknowledged-by-one",
    what="a master acknowledges messages that no other broker has",
    why="inSyncReplicas is 1 by default, which is the master itself, even with SYNC_MASTER (since 5.0). In controller "
    "mode, a failover then loses these messages",
    fix="in Controller mode, set allAckInSyncStateSet=true, and with three brokers also minInSyncReplicas=2 (our runs "
    "still lost some messages: docs/guarantees.md); for SYNC_MASTER with a slave, set inSyncReplicas=2",
)
def _acknowledged_by_one(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for broker in snapshot.brokers:
        if broker.flag("enableDLegerCommitLog") or _waits_for_others(broker):
            continue
        if broker.flag("enableControllerMode"):
            yield broker.where("enableControllerMode"), "Controller mode without allAckInSyncStateSet=true"
        elif broker.get("brokerRole") == "SYNC_MASTER":
            yield broker.where("brokerRole"), "SYNC_MASTER without inSyncReplicas=2"


def _waits_for_others(broker: ProcessConfig) -> bool:
    """Return whether a master without DLedger acknowledges a message only when another broker has it."""
    if broker.flag("enableControllerMode"):
        return broker.flag("allAckInSyncStateSet")
    before_5 = (broker.release or (0,)) < (5,)
    return broker.get("brokerRole") == "SYNC_MASTER" and (before_5 or broker.number("inSyncReplicas", 1) > 1)


@checks.advice(
    "lost-at-power-failure",
    what="a broker acknowledges messages that are neither on its disk nor on another broker",
    why="with ASYNC_FLUSH, the default, a broker flushes to disk every 500 ms, or every 10 s if there are few messages "
    "(CommitLog.FlushRealTimeService). A power failure loses all messages since then",
    fix="to prevent this, set flushDiskType=SYNC_FLUSH; see docs/replication-modes.md",
)
@wrong_value("flushDiskType")
def _lost_at_power_failure(broker: ProcessConfig) -> bool:
    slave = broker.get("brokerRole") == "SLAVE" and not broker.flag("enableControllerMode")
    flushes = broker.flag("enableDLegerCommitLog") or broker.get("flushDiskType") == "SYNC_FLUSH"
    return not slave and not flushes and not _waits_for_others(broker)


@checks.error(
    "epoch-file-is-folder",
    what="storePathEpochFile is a folder of the store, not a file",
    why="the broker cannot save its epochs there. A master that was killed then keeps messages that the others lack, "
    "and cannot deliver the ones after them, but counts as in sync (tried on 5.5.0; AutoSwitchHAClient.doTruncate)",
    fix="remove the key: the default is the file epochFileCheckpoint in storePathRootDir",
)
@wrong_value("storePathEpochFile")
def _epoch_file_is_folder(broker: ProcessConfig) -> bool:
    path = broker.get("storePathEpochFile").rstrip("/")
    others = [broker.get(key) for key in broker.settings if key.startswith("storePath") and key != "storePathEpochFile"]
    inside = any(f"{other}/".startswith(f"{path}/") for other in others)
    return bool(path) and inside and broker.flag("enableControllerMode")


@checks.warning(
    "unclean-election",
    what="enableElectUncleanMaster=true",
    why="if no replica with all messages is left, the controllers choose one that lacks some (DefaultElectPolicy)",
    fix="remove the key: the default is false",
)
def _unclean_election(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for controller in snapshot.controllers:
        if controller.flag("enableElectUncleanMaster"):
            yield controller.where("enableElectUncleanMaster"), "enableElectUncleanMaster=true"


@checks.warning(
    "preferred-leader",
    what="preferredLeaderId is set",
    why="after a failover, leadership moves back: a second outage. This transfer has known bugs (dledger #85, #106, "
    "#247, #248)",
    fix="remove the key, unless one host must lead",
)
@wrong_value("preferredLeaderId")
def _preferred_leader(broker: ProcessConfig) -> bool:
    return bool(broker.get("preferredLeaderId"))


def _because_of(*ids: str) -> dict[str, str]:
    """Return ``why`` and ``fix`` of a check for known bugs that have the same workaround."""
    bugs = [known_bugs()[name] for name in ids]
    texts = {"why": f"{'. '.join(map(str, bugs))}; see {bugs[0].link}", "fix": bugs[0].workaround.rstrip(".")}
    return {name: text[0].lower() + text[1:].replace("`", "") for name, text in texts.items()}


@checks.error(
    "role-not-registered",
    what="forceRegister=false together with DLedger",
    **_because_of("leader-not-registered"),
)
@wrong_value("forceRegister")
def _role_not_registered(broker: ProcessConfig) -> bool:
    ignored = broker.release is not None and not known_bugs()["leader-not-registered"].affects(broker.release)
    return broker.get("forceRegister").lower() == "false" and broker.flag("enableDLegerCommitLog") and not ignored


@checks.warning(
    "queue-ends-cut",
    what="DLedger on 5.2.0 or later without recheckReputOffsetFromCq=true",
    **_because_of("queue-ends-cut"),
)
@wrong_value("enableDLegerCommitLog")
def _queue_ends_cut(broker: ProcessConfig) -> bool:
    affected = broker.flag("enableDLegerCommitLog") and known_bugs()["queue-ends-cut"].affects(broker.release)
    return affected and not broker.flag(_RECHECK_KEY)


@checks.warning(
    "master-at-start",
    what="DLedger without brokerRole=SLAVE",
    **_because_of("offsets-given-twice", "broker-zero-stolen"),
)
@wrong_value("brokerRole")
def _master_at_start(broker: ProcessConfig) -> bool:
    return broker.flag("enableDLegerCommitLog") and broker.get("brokerRole") != "SLAVE"


@checks.error(
    "slave-without-id",
    what="brokerRole=SLAVE without a brokerId of 1 or more",
    why="the broker exits when it starts, with exit code 253 (BrokerStartup: -3)",
    fix="set brokerId to 1 or more; with DLedger, to the number of dLegerSelfId plus one",
)
@wrong_value("brokerRole")
def _slave_without_id(broker: ProcessConfig) -> bool:
    slave = broker.get("brokerRole") == "SLAVE" and not broker.flag("enableControllerMode")
    return slave and broker.number("brokerId", 0) < 1


@checks.warning(
    "tls-in-broker-conf",
    what="tls.* keys in broker.conf",
    why="RocketMQ ignores them there, and uses plain text (TlsSystemConfig)",
    fix="put them into a file and name it with -Dtls.config.file=… in RMQ_BROKER_JAVA_OPTS or JAVA_OPT_EXT",
)
def _tls_in_broker_conf(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for broker in snapshot.brokers:
        yield from (broker.occurrence(key) for key in broker.settings if key.startswith("tls."))


@checks.warning(
    "few-send-threads",
    what="sendMessageThreadPoolNums is missing or 1, with DLedger",
    why="4.5.x has one such thread by default, which waits for the quorum of every message; later releases have at most"
    " 4 (BrokerConfig)",
    fix="set it to the number of cores",
)
@wrong_value("sendMessageThreadPoolNums")
def _few_send_threads(broker: ProcessConfig) -> bool:
    return broker.get("sendMessageThreadPoolNums") in ("", "1", "0") and broker.flag("enableDLegerCommitLog")
