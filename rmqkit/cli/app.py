"""The typer application. The module of a command is imported only to run the command or show its help."""

import inspect
from importlib import import_module
from typing import Annotated, Any, Final

import typer
from typer.core import TyperGroup

from rmqkit import __version__
from rmqkit.cli.commands import COMMANDS, DOCS_HELP, HELP_OPTIONS, VERSION_HELP, Subcommand, help_page
from rmqkit.cli.help_sections import SectionedCommand
from rmqkit.cli.options import with_option_groups
from rmqkit.cli.output import EXIT_INTERRUPTED, EXIT_OK, EXIT_USAGE, wrap_lines
from rmqkit.system.signals import signals_deferred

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

    def get_help(self, ctx: Any) -> str:  # noqa: ARG002 - click's signature
        """Return the help page, for example if no command was given."""
        return "\n".join(wrap_lines([help_page()]))


def _load_command(name: str, command: Subcommand) -> Any:
    """Import a command's function, and turn it into a click command."""
    # The callbacks of importlib and some extension modules ignore KeyboardInterrupt.
    with signals_deferred():
        function = getattr(import_module(f"rmqkit.cli.{command.module}"), command.function)
    if isinstance(function, typer.Typer):
        application = function
    else:
        application = typer.Typer(add_completion=False, rich_markup_mode=None)
        help_text = "\n\n".join(filter(None, (command.summary, inspect.getdoc(function))))
        application.command(name, help=help_text)(with_option_groups(function))
    for each in application.registered_commands:
        each.cls = SectionedCommand
        each.epilog = f"\b\n{DOCS_HELP}"  # \b keeps click from breaking the path
    return typer.main.get_command(application)


app = typer.Typer(
    cls=LazyGroup,
    name="rmqkit",
    no_args_is_help=True,
    context_settings={"help_option_names": list(HELP_OPTIONS)},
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
    version: Annotated[bool, typer.Option("--version", callback=_version, is_eager=True, help=VERSION_HELP)] = False,
) -> None:
    """Declare the options that come before the command."""


def run(argv: list[str]) -> int:
    """Parse and run a command. On misuse, raises UsageError, or prints click's message and returns 2."""
    try:
        result = app(argv, standalone_mode=False, obj=["rmqkit", *argv])  # saved runs record `context.obj`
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
