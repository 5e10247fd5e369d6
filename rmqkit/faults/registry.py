"""All faults by name, and the parser of lists such as ``all,busy:times=5,kill``."""

import inspect
import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, is_dataclass
from difflib import get_close_matches
from functools import cache
from importlib.metadata import entry_points
from random import Random
from typing import Any, Final, Self

from rmqkit.errors import UsageError
from rmqkit.faults import disk_clock, network, pods, process
from rmqkit.faults.fault import ROLES, Fault, PeerFault
from rmqkit.faults.fault import UnderTest as UnderTest  # noqa: PLC0414 - a parameter of parse_faults
from rmqkit.fields import changed_fields, model_of, read_fields
from rmqkit.history.traffic import Traffic

ALL_FAULTS: Final = "all"
ENTRY_POINT_GROUP: Final = "rmqkit.faults"
ALIASES: Final = {"partition": network.Isolate.kind}
_RESERVED: Final = (ALL_FAULTS, "none", *ALIASES)
_EXAMPLE: Final = "for example busy:times=5:topic=orders"


# -- The registry


@cache
def _registry() -> dict[str, type[Fault]]:
    """Return the faults by their kind. At first, these are the built-in ones."""
    from rmqkit.services import message_faults  # noqa: PLC0415 - the core needs it only when a fault is named

    found = {}
    for module in (message_faults, process, network, disk_clock, pods):
        for item in vars(module).values():
            if isinstance(item, type) and issubclass(item, Fault) and "kind" in vars(item):
                found[item.kind] = item
    return found


def register_fault[FaultClass: type[Fault]](fault: FaultClass) -> FaultClass:
    """Make a fault class available by its ``kind``, wherever faults are named. Use this as a decorator.

    Raises UsageError if the class is no dataclass, or if its ``kind`` is invalid or taken.
    """
    kind = getattr(fault, "kind", "")
    is_valid = issubclass(fault, Fault) and is_dataclass(fault) and re.fullmatch(r"[a-z][a-z0-9-]*", kind)
    if not is_valid:
        hint = 'a fault is a frozen dataclass that extends Fault, with a kind such as "slow-delivery"'
        raise UsageError(f"{fault.__name__} cannot be registered as a fault", hint=hint)
    if kind in _RESERVED or _registry().get(kind, fault) is not fault:
        raise UsageError(f"the kind {kind!r} of {fault.__name__} is taken", hint="choose another kind")
    _registry()[kind] = fault
    return fault


@cache
def _register_installed_faults() -> None:
    """Only installed packages bring code. A name in an option or a file is never imported."""
    for entry_point in entry_points(group=ENTRY_POINT_GROUP):
        try:
            register_fault(entry_point.load())
        except (ImportError, AttributeError, TypeError) as error:
            hint = f"correct this entry point of the group {ENTRY_POINT_GROUP}, or uninstall its package"
            raise UsageError(f"the fault {entry_point.value} cannot be loaded: {error}", hint=hint) from error


def registered_faults(base: type = Fault) -> dict[str, type[Fault]]:
    """Return the subclasses of ``base`` that can be injected by name, by their kind."""
    _register_installed_faults()
    return {kind: fault for kind, fault in _registry().items() if issubclass(fault, base)}


def all_faults(under_test: UnderTest) -> dict[str, type[Fault]]:
    """Return the faults that ``all`` stands for, by their kind."""
    return {kind: fault for kind, fault in registered_faults().items() if under_test in fault.in_all}


def parse_kind(name: str) -> type[Fault]:
    """Return the class of a fault. Raises UsageError, which suggests the most similar name."""
    names = sorted([*registered_faults(), *ALIASES])
    if name in names:
        return _registry()[ALIASES.get(name, name)]
    matches = get_close_matches(name, names, n=1, cutoff=0.8)
    suggestion = f"did you mean {matches[0]}? " if matches else ""
    raise UsageError(f"there is no fault {name!r}", hint=f"{suggestion}faults: {', '.join(names)}")


def create_fault(kind: str | type[Fault], /, **values: object) -> Fault:
    """Create a fault from plain values, as JSON has them. Raises UsageError for an invalid kind, field or value."""
    fault = parse_kind(kind) if isinstance(kind, str) else kind
    return _with_possible_targets(fault(**read_fields(fault, values, owner=f"fault {fault.kind!r}")))


def _with_possible_targets(fault: Fault) -> Fault:
    """Raise UsageError for a word that is no role, before a cluster is started. The id of a peer has a digit."""
    if not isinstance(fault, PeerFault) or not fault.__module__.startswith("rmqkit."):  # others may add roles
        return fault
    for target in (fault.target, getattr(fault, "to", "leader")):
        if re.fullmatch(r"[A-Za-z]+", word := target.rpartition("/")[2]) and word not in ROLES:
            hint = f"write a peer such as n1, or a role: {', '.join(ROLES)}; the master is the leader"
            raise UsageError(f"there is no peer or role {word!r} for fault {fault.kind!r}", hint=hint)
    return fault


def fault_schemas() -> list[dict[str, Any]]:
    """Return a JSON schema for each fault. It describes an object with the fields, and with the kind in ``fault``."""
    schemas = []
    for kind, fault in registered_faults().items():
        properties = model_of(fault).model_json_schema()["properties"]
        summary = inspect.cleandoc(fault.__doc__ or "").partition("\n\n")[0]
        schemas.append({"title": kind, "description": summary, "properties": {"fault": {"const": kind}, **properties}})
    return schemas


# -- Lists of faults


@dataclass(frozen=True, slots=True)
class FaultChoice:
    """An item of a list of faults: its text in ``name``, its class, and the fields that the user has set."""

    name: str = field(compare=False)
    kind: type[Fault]
    values: Mapping[str, Any] = field(default_factory=dict, hash=False)
    nth: int = 0
    """The send of a service at which a cluster fault begins; 0 if the user has not chosen one."""
    hold_s: float | None = None
    """How long a cluster fault lasts; None if the user has not chosen that."""
    is_optional: bool = False
    """Whether ``all`` has chosen it. It is then left out where it does not apply."""

    @classmethod
    def parse(cls, text: str) -> Self:
        """Read a text such as ``busy:times=5:topic=orders``. Raises UsageError."""
        if not re.fullmatch(r"[^\s:]+(:\w+=(host:)?[^\s:]+)*", text):
            raise UsageError(f"{text!r} is not a fault with fields", hint=_EXAMPLE)
        name, *pairs = re.split(r":(?=\w+=)", text)
        kind = parse_kind(name)
        owner = f"fault {kind.kind!r}"
        texts = dict(pair.split("=", 1) for pair in pairs)
        if len(texts) < len(pairs):
            raise UsageError(f"{text} sets a field twice", hint="name the fault once for each value")
        timing_keys = () if kind.needs_interceptor else ("nth", "hold_s")

        timing_texts = {key: value for key, value in texts.items() if key in timing_keys}
        timing = read_fields(cls, timing_texts, owner=owner, exclude=("name", "kind", "values"), from_text=True)
        if not all(0 < value < 10**6 for value in timing.values()):
            what = f"{text}: nth and hold_s must be positive, and less than 1000000"
            raise UsageError(what, hint="for example kill:hold_s=5")

        field_texts = {key: value for key, value in texts.items() if key not in timing_keys}
        choice = cls(text, kind, read_fields(kind, field_texts, owner=owner, from_text=True), **timing)
        _with_possible_targets(choice.create())  # the fault checks its own limits
        return choice

    @classmethod
    def of(cls, fault: Fault) -> Self:
        """Return the choice of this fault. Its class need not be registered."""
        values = changed_fields(fault)
        pairs = [f"{key}={value}" for key, value in values.items()]
        return cls(":".join([fault.kind, *pairs]), type(fault), values)

    def create(self) -> Fault:
        """Return the fault, with defaults for the fields that the user has not set."""
        return self.kind(**self.values)

    def random(self, rng: Random) -> Fault:
        """Return the fault for a random schedule."""
        return self._with_values(self.kind.random(rng))

    def for_traffic(self, traffic: Traffic) -> Fault | None:
        """Return the fault for a service with this traffic. None if it is optional and could not hit the service."""
        fitted = self.kind.for_traffic(traffic)
        if fitted is not None:
            return self._with_values(fitted)
        if self.is_optional:
            return None
        return self.create()

    def _with_values(self, fault: Fault) -> Fault:
        return self.kind(**{**changed_fields(fault), **self.values})


def parse_faults(items: str | Iterable[str | Fault], under_test: UnderTest) -> list[FaultChoice]:
    """Read a list such as ``all,busy:times=5,kill``, or several such lists and faults. Duplicates are dropped.

    The faults of ``all`` come first, and a named fault replaces the one of its kind. The name of a round stands for
    that part of ``all``. Raises UsageError.
    """
    if isinstance(items, str):
        items = [items]
    optional = all_faults(under_test)
    rounds = {kind.round for kind in optional.values()} - registered_faults().keys()
    sets = {ALL_FAULTS, *rounds}
    chosen_sets: set[str] = set()
    named: list[FaultChoice] = []
    for item in items:
        if isinstance(item, Fault):
            named.append(FaultChoice.of(item))
            continue
        texts = [text.strip() for text in str(item).split(",") if text.strip()]
        if not texts:
            raise UsageError("no fault is named", hint=f"faults: {', '.join(sorted(registered_faults()))}; or all")
        chosen_sets |= sets.intersection(texts)
        named += [FaultChoice.parse(text) for text in texts if text not in sets]

    choices = []
    replaced = {choice.kind for choice in named}
    for name, kind in optional.items():
        if kind not in replaced and chosen_sets & {ALL_FAULTS, kind.round}:
            choices.append(FaultChoice(name, kind, is_optional=True))
    for choice in named:
        if choice not in choices:
            choices.append(choice)
    return choices
