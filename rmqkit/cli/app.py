"""The table of commands. The module of a command is imported only to run the command or show its help.

To add a command, write a function whose parameters are its options (``options`` has those that several commands share),
and add a line to :data:`COMMANDS`.
"""

from __future__ import annotations

import inspect
from collections.abc import Mapping
from importlib import import_module
from typing import Annotated, Any, Final, NamedTuple

import typer
from typer.core import TyperGroup

from rmqkit import __version__
from rmqkit.cli.options import with_option_groups
from rmqkit.cli.output import EXIT_CODES, EXIT_INTERRUPTED, EXIT_OK, EXIT_USAGE


class Subcommand(NamedTuple):
    """A command: the ``function`` of that name in ``rmqkit.cli.<module>``.

    Its help begins with ``summary``, followed by the function's docstring.
    """

    module: str
    function: str
    summary: str


COMMANDS: Final[Mapping[str, Mapping[str, Subcommand]]] = {
    "Test a failover": {
        "drill": Subcommand("runs", "drill", "Start a cluster, kill its leader and check for lost messages."),
        "chaos": Subcommand("runs", "chaos", "Inject random faults and check for lost messages."),
        "matrix": Subcommand("matrix", "matrix", "Compare versions or replication modes under the same faults."),
    },
    "Run a cluster": {
        "up": Subcommand("clusters", "up", "Start a cluster on this machine."),
        "status": Subcommand("status", "status", "Show brokers, the leader and the health of a cluster."),
        "logs": Subcommand("clusters", "logs", "Print the logs of a cluster."),
        "create-topic": Subcommand("clusters", "create_topic", "Create a topic, or change its number of queues."),
        "kill-leader": Subcommand("clusters", "kill_leader", "Kill the leader of a cluster and time the failover."),
        "load": Subcommand("load", "app", "Generate load, and count acknowledged and failed sends."),
        "down": Subcommand("clusters", "down", "Stop and remove a cluster."),
        "build": Subcommand("clusters", "build", "Build a RocketMQ version."),
    },
    "Look at results": {
        "check": Subcommand("saved_runs", "check", "Check a saved run again."),
        "report": Subcommand("saved_runs", "report", "Create the HTML report of a saved run."),
        "sql": Subcommand("saved_runs", "sql", "Query the history of a saved run."),
        "replay": Subcommand("runs", "replay", "Repeat a saved run on a new cluster."),
        "shrink": Subcommand("shrink", "shrink", "Reduce a failed run to the fewest faults that reproduce it."),
        "locate": Subcommand("saved_runs", "locate", "Find out where missing messages are."),
    },
    "Deploy to hosts": {
        "doctor": Subcommand("deployments", "doctor", "Check configuration files and suggest fixes."),
        "deploy": Subcommand("deployments", "deploy", "Deploy a cluster to several hosts."),
        "upgrade": Subcommand("deployments", "upgrade", "Upgrade a deployed cluster, one host at a time."),
        "render": Subcommand("deployments", "render", "Generate Compose files or Kubernetes manifests."),
    },
}
"""Each command under its heading in ``rmqkit --help``."""
_BY_NAME: Final = {name: command for section in COMMANDS.values() for name, command in section.items()}


class LazyGroup(TyperGroup):
    """A group that imports each command of :data:`COMMANDS` when it is needed."""

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        # The names alone: typer lists them, and suggests one for a mistyped command.
        self.commands.update(dict.fromkeys(_BY_NAME))  # type: ignore[arg-type]

    def get_command(self, ctx: Any, cmd_name: str) -> Any:  # noqa: ARG002 - click's signature
        """Import the command of this name. Returns None if there is none."""
        if self.commands.get(cmd_name) is None and cmd_name in self.commands:
            self.commands[cmd_name] = _load_command(cmd_name, _BY_NAME[cmd_name])
        return self.commands.get(cmd_name)

    def format_commands(self, ctx: Any, formatter: Any) -> None:  # noqa: ARG002 - click's signature
        """Write the list of commands for the help, grouped by heading."""
        width = max(map(len, self.commands))
        for title, section in COMMANDS.items():
            with formatter.section(title):
                formatter.write_dl([(name.ljust(width), command.summary) for name, command in section.items()])


def _load_command(name: str, command: Subcommand) -> Any:
    """Import a command's function, and turn it into a click command."""
    try:
        function = getattr(import_module(f"rmqkit.cli.{command.module}"), command.function)
    except ImportError:
        from rmqkit.artifacts.run_folder import require_report_libraries  # noqa: PLC0415 - only to explain the error

        require_report_libraries()
        raise
    if isinstance(function, typer.Typer):
        return typer.main.get_command(function)
    single = typer.Typer(add_completion=False, rich_markup_mode=None)
    help_text = "\n\n".join(filter(None, (command.summary, inspect.getdoc(function))))
    single.command(name, help=help_text)(with_option_groups(function))
    return typer.main.get_command(single)


app = typer.Typer(
    cls=LazyGroup,
    name="rmqkit",
    help="Run real Apache RocketMQ clusters, break them, and find out whether messages are lost.\n\n"
    "Start with `rmqkit drill`.",
    epilog=EXIT_CODES,
    no_args_is_help=True,
    context_settings={"help_option_names": ["-h", "--help"]},
    rich_markup_mode=None,
    pretty_exceptions_enable=False,
)


def _version(value: bool) -> None:  # noqa: FBT001 - typer's callback form
    if value:
        typer.echo(f"rmqkit {__version__}")
        raise typer.Exit


@app.callback()
def root(
    *,
    version: Annotated[
        bool, typer.Option("--version", callback=_version, is_eager=True, help="Print the version and exit.")
    ] = False,
) -> None:
    """Declare the options that come before the command."""


def run(argv: list[str]) -> int:
    """Parse and run a command. On misuse, raises UsageError, or prints click's message and returns 2."""
    try:
        result = app(argv, standalone_mode=False)
    except typer.Exit as end:
        return int(end.exit_code)
    except typer.Abort as abort:
        raise KeyboardInterrupt from abort
    except Exception as error:
        # Only click's parsing errors have a method `show`. Their class depends on the version of typer.
        show = getattr(error, "show", None)
        if show is None:
            raise
        show()
        return EXIT_USAGE
    if result == EXIT_INTERRUPTED:
        # Typer turns Ctrl-C into an exit code, but main() prints a message for it.
        raise KeyboardInterrupt
    return result if isinstance(result, int) else EXIT_OK
