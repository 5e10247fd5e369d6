"""Options that several commands share, and their conversion to settings.

A group of options that belong together is a dataclass. A command that has a parameter of such a type has all of its
options, and gets them as one value.
"""

import functools
import inspect
import os
from collections.abc import Callable, Iterator
from dataclasses import dataclass, fields, is_dataclass, replace
from pathlib import Path
from typing import Annotated, Any, get_args, get_type_hints

import typer

from rmqkit.cluster.options import (
    BACKEND,
    GROUP,
    NamespaceOptions,
    declared_options,
    option_name,
)
from rmqkit.errors import UsageError
from rmqkit.settings import Settings, parse_duration
from rmqkit.timing import heartbeat_ms


def duration(text: str | float) -> float:
    """Parse the value of an option into seconds. Typer passes default values through it, too."""
    try:
        return parse_duration(str(text))
    except ValueError as error:
        raise typer.BadParameter(str(error)) from None


def timeout_option(default_s: float) -> Any:
    """Declare ``--timeout``. Its default is longer for deployments."""
    text = f"longest wait for each step (default {default_s:g} s)"
    return typer.Option("--timeout", parser=duration, show_default=False, help=text)


# ---- single options --------------------------------------------------------------------------------------------------

BackendName = Annotated[str | None, typer.Option("--backend", help=BACKEND.help)]
Namesrv = Annotated[
    str | None, typer.Option("--namesrv", "-n", help="NameServers of a running cluster: host:port;host:port")
]
Project = Annotated[
    str | None, typer.Option("--project", help="with --namesrv: the local Compose project that runs this cluster")
]
ClusterName = Annotated[
    str | None,
    typer.Option("--cluster", help="name of a running rmqkit cluster (default: the one you started from this folder)"),
]
ClientConfig = Annotated[
    Path | None,
    typer.Option("--client-config", help="file with credentials and TLS settings for this cluster (docs/security.md)"),
]
Engines = Annotated[
    list[str] | None,
    typer.Option(
        "--engine", metavar="HOST=ENGINE", help="a host's Docker engine (ssh://…, unix://… or a context); repeatable"
    ),
]
Group = Annotated[str | None, typer.Option("--group", GROUP.short, help=GROUP.help)]
Timeout = Annotated[float | None, timeout_option(Settings().timeout_s)]
Yes = Annotated[bool, typer.Option("--yes", "-y", help="do not ask for confirmation")]
ReportFolder = Annotated[Path | None, typer.Option(help="write an HTML report and all data to this new folder")]
MarkdownFile = Annotated[
    Path | None, typer.Option(help="append the result to this Markdown file, such as $GITHUB_STEP_SUMMARY")
]
AsJson = Annotated[bool, typer.Option("--json", help="print JSON")]
Verbose = Annotated[bool, typer.Option("--verbose", "-v", help="print all details")]


# ---- groups of options -----------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterOptions(NamespaceOptions):
    """The options that select a running cluster and connect to it."""

    namesrv: Namesrv = None
    cluster_name: ClusterName = None
    client_config: ClientConfig = None

    @property
    def given(self) -> list[str]:
        """The options that were used to name a cluster."""
        values = {"--namesrv": self.namesrv, "--cluster": self.cluster_name, "--namespace": self.namespace}
        return [option for option, value in values.items() if value is not None]

    def settings(self, **others: object) -> Settings:
        """Return the settings of this command. Their ``namesrv`` is None if the cluster is named otherwise."""
        if len(self.given) > 1:
            raise UsageError(f"{' and '.join(self.given[:2])} name two clusters", hint="give one of them")
        settings = read_settings(namesrv=self.namesrv, client_config=self.client_config, **others)
        return replace(settings, namesrv=self.namesrv) if self.given else settings


@dataclass(frozen=True, slots=True, kw_only=True)
class OutputOptions:
    """Where the results of a run go. They are checked first, because it may take an hour."""

    context: typer.Context
    history: Annotated[Path | None, typer.Option(help="write the history to this new folder (Parquet files)")] = None
    report: Annotated[
        Path | None, typer.Option(help="write an HTML report and all data to this new folder; needs the extra report")
    ] = None
    as_json: AsJson = False

    def __post_init__(self) -> None:
        from rmqkit.report import prepare_report  # noqa: PLC0415 - most commands need none of it

        if (path := self.history) is not None:
            if path.exists():
                raise UsageError(f"{path} already exists", hint="choose a new path")
            if not os.access(path.parent, os.W_OK):
                raise UsageError(f"{path.parent} is not a folder that you can write to", hint="choose another folder")
            if self.report is not None and path.resolve().is_relative_to(self.report.resolve()):
                raise UsageError("--history is inside --report", hint="leave it out: a report includes the history")
        if self.report is not None:
            prepare_report(self.report)


class Without(frozenset[str]):
    """The fields of a group that a command does not offer: ``plan: Annotated[SandboxPlan, Without(["mode"])]``."""


def with_option_groups(command: Callable[..., int]) -> Callable[..., int]:
    """Wrap ``command`` so that each of its dataclass parameters is replaced by that dataclass's options.

    If the command has a parameter with the name of such an option, the dataclass keeps its default for it.
    """
    signature = inspect.signature(command, eval_str=True)
    groups: dict[str, tuple[Any, list[str]]] = {}
    parameters: list[inspect.Parameter] = []
    for parameter in signature.parameters.values():
        group = parameter.annotation
        left_out = set(signature.parameters)
        match get_args(group):
            case (kind, Without() as names):
                group = kind
                left_out.update(names)
        if not is_dataclass(group):
            parameters.append(parameter.replace(kind=inspect.Parameter.KEYWORD_ONLY))
            continue
        options = [option for option in _parameters(group) if option.name not in left_out]
        groups[parameter.name] = group, [option.name for option in options]
        parameters += options

    @functools.wraps(command)
    def wrapper(**arguments: Any) -> int:
        for name, (group, names) in groups.items():
            given = {}
            for key in names:
                value = arguments.pop(key)
                if value is not None:
                    given[key] = tuple(value) if isinstance(value, list) else value
            arguments[name] = group(**given)
        return command(**arguments)

    wrapper.__signature__ = signature.replace(parameters=parameters)  # type: ignore[attr-defined]
    wrapper.__annotations__ = {parameter.name: parameter.annotation for parameter in parameters}
    return wrapper


def _parameters(group: Any) -> Iterator[inspect.Parameter]:
    """Yield a parameter for each field of a dataclass, and translate each :class:`Option` for typer."""
    hints = get_type_hints(group, include_extras=True)
    declared = declared_options(group)
    for item in fields(group):
        annotation = hints[item.name]
        default = item.default
        if item.name in declared:
            kind, option = declared[item.name]
            name = option_name(item.name)
            if default is True or kind == bool | None:
                name += "/" + option_name(f"no_{item.name}")
            if isinstance(default, tuple):
                kind = list[str] | None
                default = None
            more: Any = {"parser": duration, "show_default": False} if item.name.endswith("_s") else {}
            names = filter(None, (name, option.short))
            annotation = Annotated[kind, typer.Option(*names, help=option.help, metavar=option.metavar, **more)]
        yield inspect.Parameter(item.name, inspect.Parameter.KEYWORD_ONLY, default=default, annotation=annotation)


def read_settings(**options: object) -> Settings:
    """Read the settings from a command's options and the environment."""
    settings = Settings.read(environ=os.environ, options=options)
    if settings.timing is not None:
        heartbeat_ms(settings.timing)  # fail early, before a build that takes minutes
    return settings
