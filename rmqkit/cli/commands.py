"""The table of commands, and the page that ``rmqkit --help`` prints.

To add a command, write a function whose parameters are its options (``options`` has those that several commands share),
and add a line to :data:`COMMANDS`.
"""

from collections.abc import Mapping
from typing import Final, NamedTuple

from rmqkit.cli.output import EXIT_CODES
from rmqkit.errors import installed_paths

HELP_OPTIONS: Final = ("-h", "--help")
VERSION_HELP: Final = "Print the version and exit."
DOCS_HELP: Final = installed_paths("Documentation: docs/README.md")


class Subcommand(NamedTuple):
    """A command: the ``function`` of that name in ``rmqkit.cli.<module>``.

    Its help begins with ``summary``, followed by the function's docstring.
    """

    module: str
    function: str
    summary: str


COMMANDS: Final[Mapping[str, Mapping[str, Subcommand]]] = {
    "Test your service": {
        "audit": Subcommand("audit", "audit", "Check that consumers are idempotent and sends are atomic."),
        "run": Subcommand("run", "run", "Run your tests against a cluster, and repeat them under faults."),
        "serve": Subcommand("serve", "serve", "Start a cluster with an HTTP API that injects faults."),
    },
    "Test a failover": {
        "drill": Subcommand("drills", "drill", "Start a cluster, kill its leader and check for lost messages."),
        "chaos": Subcommand("drills", "chaos", "Inject random faults and check for lost messages."),
    },
    "Run a cluster": {
        "up": Subcommand("clusters", "up", "Start a cluster on this machine."),
        "status": Subcommand("status", "status", "Show brokers, the leader and the health of a cluster."),
        "logs": Subcommand("clusters", "logs", "Print the logs of a cluster."),
        "create-topic": Subcommand("clusters", "create_topic", "Create a topic, or change its number of queues."),
        "create-consumer-group": Subcommand("clusters", "create_consumer_group", "Create a consumer group."),
        "kill-leader": Subcommand("clusters", "kill_leader", "Kill the leader of a cluster and time the failover."),
        "load": Subcommand("load", "app", "Generate load, and count acknowledged and failed sends."),
        "down": Subcommand("clusters", "down", "Stop and remove a cluster."),
        "build": Subcommand("clusters", "build", "Build a RocketMQ version."),
    },
    "Set up a client": {
        "install-librocketmq": Subcommand(
            "librocketmq", "install_librocketmq", "Install the library of rocketmq-client-python."
        ),
    },
    "Look at results": {
        "report": Subcommand("report", "report", "Print the verdict of a saved run, and create its HTML page."),
    },
    "Prepare production": {
        "render": Subcommand("render", "render", "Generate .env or Kubernetes files (experimental)."),
    },
}
"""Each command under its heading in ``rmqkit --help``."""

_INTRODUCTION = f"""\
Usage: rmqkit [OPTIONS] COMMAND [ARGS]...

Run real Apache RocketMQ clusters, break them, and check for lost messages.
Start with `rmqkit drill`.

Options:
  --version             {VERSION_HELP}
  --install-completion  Install completion for the current shell.
  --show-completion     Print the completion script for the current shell.
  -h, --help            Show this message and exit."""


def help_page() -> str:
    """Return the text of ``rmqkit --help``. This does not use typer, which is slow to import."""
    sections = []
    for title, section in COMMANDS.items():
        width = max(map(len, section))
        lines = [f"  {name:{width}}  {command.summary}" for name, command in section.items()]
        sections.append("\n".join([f"{title}:", *lines]))
    return "\n\n".join([_INTRODUCTION, *sections, EXIT_CODES, DOCS_HELP])
