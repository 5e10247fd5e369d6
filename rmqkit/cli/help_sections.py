"""Divides a long list of options in ``--help`` into sections."""

from typing import Any, Final

from typer.core import TyperCommand

_MAX_UNDIVIDED: Final = 10
_SECTIONS: Final = {
    "Findings": "--accepted --accept",
    "New cluster": "--version --backend --mode --config --timing --peers --groups --nameservers --shortcuts --proxy "
    "--fixes --acl --tls",
    "Traffic": "--workload --driver --consumers --rate --threads --acked --consume --tag --size --batch",
    "Addresses": "--port --listen-all --broker-port --namesrv-env --namesrv-port --grpc-port --advertise",
    "Sources": "--source --checkout --rocketmq-url --rocketmq-ref --dledger-url --dledger-ref --refresh",
    "Running cluster": "--cluster --namesrv --client-config --project --engine --namespace --kube-context --selector "
    "--allow-faults",
    "Output": "--report --history --markdown --wide --json --verbose",
}
"""The options under each heading. All others come first, under "Options"."""

_HEADINGS: Final = {option: heading for heading, options in _SECTIONS.items() for option in options.split()}
_OTHER_MEANING: Final = {("build", "--backend")}
"""The options of single commands that do not belong under the usual heading of their name."""


class SectionedCommand(TyperCommand):
    """A command whose help lists many options under several headings."""

    def format_options(self, ctx: Any, formatter: Any) -> None:
        """Write the arguments and the options."""
        sections: dict[str, list[tuple[str, str]]] = {heading: [] for heading in ("Arguments", "Options", *_SECTIONS)}
        for parameter in self.get_params(ctx):
            record = parameter.get_help_record(ctx)
            if record is not None:
                sections[self.heading_of(parameter)].append(record)
        for heading, records in sections.items():
            if records:
                with formatter.section(heading):
                    formatter.write_dl(records)

    def heading_of(self, parameter: Any) -> str:
        """Return the section of an argument or an option."""
        if parameter.param_type_name == "argument":
            return "Arguments"
        option = parameter.opts[0]
        if len(self.params) <= _MAX_UNDIVIDED or (self.name, option) in _OTHER_MEANING:
            return "Options"
        return _HEADINGS.get(option, "Options")
