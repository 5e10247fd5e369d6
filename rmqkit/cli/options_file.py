"""``rmqkit.toml``: the options of ``audit``, ``run`` and ``serve`` for a project.

The file may come from anybody, so it chooses no code and no path to write to, and gives no consent.
"""

import os
import re
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

import typer

from rmqkit.cli.harmless_keys import is_harmless_key
from rmqkit.cluster.options import broker_keys, declared_options, option_name
from rmqkit.cluster.spec.versions import release
from rmqkit.errors import RmqkitError, UsageError, did_you_mean
from rmqkit.fields import read_fields
from rmqkit.services.audit.plan import AuditPlan
from rmqkit.services.runner import TrialPlan
from rmqkit.services.sandbox import SandboxPlan
from rmqkit.settings import Settings, parse_duration, variable_of
from rmqkit.user_files import SETTINGS_MB, parse_toml, read_text

OPTIONS_FILE: Final = "rmqkit.toml"
_USE_OPTION: Final = "give it on the command line instead"
_LISTS_OF_NAMES: Final = ("namesrv_env", "test_group", "topic", "consumer_group", "only", "experiment")
"""As in pytest.ini, commas and spaces separate these. A file name or a key of broker.conf may contain both."""
_ADDRESS_VARIABLE: Final = re.compile(r"NAME[_.-]?SE?RV|MQ.*(ADDR|SERVER|HOST|URL|ENDPOINT)", re.IGNORECASE)
"""In another variable, such as PATH or LD_PRELOAD, an address could name a file of the project."""


def read_options_file(*, new_cluster: bool) -> dict[str, Any]:
    """Return the fields of all plans that the file in the current folder sets, if there is one. Raises UsageError.

    This leaves out those that a variable overrides, and without ``new_cluster`` those that only a new cluster has.
    """
    path = Path(OPTIONS_FILE)
    if not path.exists():
        return {}
    hint = "see the example in docs/run.md"
    try:
        table = parse_toml(read_text(path, limit_mb=SETTINGS_MB, hint=hint))
    except ValueError as error:
        raise UsageError(f"cannot read {OPTIONS_FILE}: {error}", hint=hint) from error
    fields = {}
    for key, value in table.items():
        try:
            plan, name = _find_field(key)
            checked = _read_value(plan, name, value)
        except RmqkitError as error:
            raise UsageError(f"{OPTIONS_FILE}: {key}: {error.what}", hint=error.hint) from error
        _, option = declared_options(plan)[name]
        has_variable = hasattr(Settings, name) and bool(os.getenv(variable_of(name)))
        if not has_variable and (new_cluster or not option.new_cluster):
            fields[name] = checked
    return fields


def with_file_options[Plan: (TrialPlan, AuditPlan, SandboxPlan)](
    plan: Plan, from_file: Mapping[str, Any], context: typer.Context
) -> Plan:
    """Return a plan with the fields of the file that the command line has not set."""
    fields = {}
    for name in from_file.keys() & declared_options(type(plan)):
        source = context.get_parameter_source(name)
        if source is None or source.name != "COMMANDLINE":  # the class of `source` depends on the version of typer
            fields[name] = from_file[name]
    return replace(plan, **fields)


def _find_field(key: str) -> tuple[type, str]:
    allowed = set()
    for plan in (TrialPlan, AuditPlan, SandboxPlan):
        for name, (_, option) in declared_options(plan).items():
            if option_name(name) == f"--{key}":
                if not option.in_file:
                    raise UsageError("a file cannot set this option", hint=_USE_OPTION)
                return plan, name
            if option.in_file:
                allowed.add(option_name(name).removeprefix("--"))
    hint = did_you_mean(key, allowed, cutoff=0.8) or f"the keys are {', '.join(sorted(allowed))}"
    raise UsageError("there is no such key", hint=hint)


def _read_value(plan: type, name: str, value: object) -> Any:
    kind, _ = declared_options(plan)[name]
    if isinstance(value, str) and kind == tuple[str, ...]:
        value = [value]
    if isinstance(value, list) and all(isinstance(item, str) for item in value):
        if name in _LISTS_OF_NAMES:
            value = " ".join(value).replace(",", " ").split()
        elif name == "faults":
            value = ",".join(value)
    if isinstance(value, str) and name.endswith("_s"):
        try:
            value = parse_duration(value)
        except ValueError as error:
            raise UsageError(str(error)) from error
    fields = read_fields(plan, {name: value}, owner="this file")
    _refuse_code(fields)
    plan(**fields)
    if hasattr(Settings, name):
        Settings.read(environ={}, options=fields)
    return fields[name]


def _refuse_code(fields: Mapping[str, Any]) -> None:
    version = fields.get("version")
    if version is not None and release(version) is None:
        raise UsageError(f"a file can name only a release, such as 4.9.8, not {version!r}", hint=_USE_OPTION)
    for key, value in broker_keys(fields.get("config")).items():
        if not is_harmless_key(key, value):
            raise UsageError(f"a file can set only known numbers and flags, not this value of {key}", hint=_USE_OPTION)
    for name in fields.get("namesrv_env", ()):
        if not _ADDRESS_VARIABLE.search(name):
            raise UsageError(
                f"a file can name only variables like MQ_ADDRESS or APP_NAMESRV, not {name}", hint=_USE_OPTION
            )
