"""Users' files give the same result however they were saved, and are refused beyond their limits."""

from __future__ import annotations

import json
from collections.abc import Callable
from contextlib import chdir
from dataclasses import dataclass
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from rmqkit.cli.options_file import read_options_file
from rmqkit.client.access import read_client_config
from rmqkit.client.transport.connect import TlsVerification
from rmqkit.cluster.security import _acl_file
from rmqkit.deployments.cluster_yaml import read_deployment
from rmqkit.drills.artifacts import run_folder
from rmqkit.errors import UsageError
from rmqkit.faults.schedule import read_schedule
from rmqkit.history import load_history
from rmqkit.history.history import FORMAT
from rmqkit.services.accepted import read_accepted
from rmqkit.services.audit.messages import read_messages
from rmqkit.user_files import MAX_DEPTH, parse_json, parse_toml, read_bytes

seeded = settings(derandomize=True, suppress_health_check=[HealthCheck.function_scoped_fixture])
SECRET = "MadeUpValue123"
CLUSTER = """\
name: orders
version: 4.9.8
environment: production
groups: 1
hosts:
  - {name: a, address: 10.0.0.1, cores: 4, memory: 8g}
  - {name: b, address: 10.0.0.2, cores: 4, memory: 8g}
  - {name: c, address: 10.0.0.3, cores: 4, memory: 8g}
"""
HISTORY = f"""\
{{"type": "run", "format": {FORMAT}, "wall_start": 1.0, "start_ns": 5, "id_prefixes": []}}
{{"type": "peer", "address": "10.0.0.1:30911", "group": "a"}}
{{"type": "end", "lines": 2}}
"""
REPORT = json.dumps(
    {
        "format": 1,
        "title": "t",
        "command": [],
        "written_at": "",
        "environment": {},
        "thresholds": None,
        "verdict": None,
    },
    indent=1,
)


def read_options(path: Path) -> object:
    with chdir(path.parent):
        return read_options_file(new_cluster=True)


def read_run(path: Path) -> object:
    path.with_name("summary.json").write_text('{"format": 1, "command": "run", "service_results": {}}')
    return run_folder.load(path.parent).title


@dataclass(frozen=True)
class Kind:
    name: str
    read: Callable[[Path], object]
    limit_mb: int
    sample: str


KINDS = [
    Kind("cluster.yaml", read_deployment, 1, CLUSTER),
    Kind("rmqkit.toml", read_options, 1, 'faults = "all"\ntime-limit = "10m"\n'),
    Kind("client.properties", read_client_config, 1, f"accessKey=orders\nsecretKey={SECRET}\ntls.enable=true\n"),
    Kind("steps.json", read_schedule, 64, '{"steps": [\n{"fault": "kill", "hold_s": 2.5}\n]}\n'),
    Kind(
        "messages.jsonl",
        lambda path: [(each.topic, each.body) for each in read_messages(path)],
        64,
        '{"topic": "a", "body": {"n": 1.50}}\n{"topic": "b", "body": "é"}\n',
    ),
    Kind("accepted.txt", lambda path: read_accepted(path, missing_ok=False), 64, "redeliver Billing.once\n"),
    Kind(
        "plain_acl.yml",
        lambda path: _acl_file(str(path)),
        64,
        f"accounts:\n- accessKey: orders-app\n  secretKey: {SECRET}\n",
    ),
    Kind("report.json", read_run, 256, REPORT),
    Kind("history.jsonl", lambda path: load_history(path).peers, 1536, HISTORY),
]
each_kind = pytest.mark.parametrize("kind", KINDS, ids=lambda kind: kind.name)


def write(path: Path, content: str | bytes) -> Path:
    path.write_bytes(content.encode() if isinstance(content, str) else content)
    return path


@each_kind
@seeded
@given(
    bom=st.sampled_from(["", "\ufeff"]),
    line_end=st.sampled_from(["\n", "\r\n", "  \n", "\n\n", " \r\n \r\n"]),
    ends_line=st.booleans(),
)
def test_the_way_a_file_was_saved_changes_nothing(
    tmp_path: Path, kind: Kind, *, bom: str, line_end: str, ends_line: bool
) -> None:
    clean = kind.read(write(tmp_path / kind.name, kind.sample))
    assert clean
    text = bom + line_end.join(kind.sample.splitlines()) + (line_end if ends_line else "")
    assert kind.read(write(tmp_path / kind.name, text)) == clean


@each_kind
@seeded
@given(data=st.data())
def test_a_damaged_file_is_read_or_refused_without_its_secret(tmp_path: Path, kind: Kind, data: st.DataObject) -> None:
    content = kind.sample.encode()
    start = data.draw(st.integers(0, len(content)))
    end = start + data.draw(st.integers(0, 12))
    pieces = st.binary(max_size=4) | st.text("\n\r\t :=#\"'[]{},*&!-.0e\\", max_size=4).map(str.encode)
    message = ""
    try:
        kind.read(write(tmp_path / kind.name, content[:start] + data.draw(pieces) + content[end:]))
    except UsageError as error:
        message = str(error)
        assert kind.name in message
    assert SECRET not in message


@each_kind
def test_a_file_beyond_its_limit_is_refused_in_one_line(tmp_path: Path, kind: Kind) -> None:
    with (tmp_path / kind.name).open("wb") as file:
        file.truncate((kind.limit_mb << 20) + 1)
    with pytest.raises(UsageError, match=f"{kind.name} is larger than the limit of {kind.limit_mb} MiB") as raised:
        kind.read(tmp_path / kind.name)
    assert not raised.value.details


def test_the_limit_is_exact_and_also_holds_for_a_file_without_a_size(tmp_path: Path) -> None:
    assert len(read_bytes(write(tmp_path / "full", b"x" * 2**20), limit_mb=1, hint="")) == 2**20
    with pytest.raises(UsageError, match="larger than the limit"):
        read_bytes(Path("/dev/zero"), limit_mb=1, hint="")


@pytest.mark.parametrize("kind", KINDS[:6], ids=lambda kind: kind.name)
def test_another_encoding_is_named(tmp_path: Path, kind: Kind) -> None:
    line = kind.sample.count("\n") + 1
    with pytest.raises(UsageError, match=rf"(?s)(:|line ){line}\b.*save the file as UTF-8"):
        kind.read(write(tmp_path / kind.name, kind.sample.encode() + "# 订单\n".encode("gbk")))


def test_a_cluster_yaml_may_be_utf_16(tmp_path: Path) -> None:
    clean = read_deployment(write(tmp_path / "a.yaml", CLUSTER))
    assert read_deployment(write(tmp_path / "b.yaml", CLUSTER.encode("utf-16"))) == clean


@pytest.mark.parametrize("depth", [MAX_DEPTH + 1, 2000, 100_000])
@pytest.mark.parametrize(
    ("kind", "template"),
    [(KINDS[0], "name: @"), (KINDS[1], "topic = @"), (KINDS[3], "@"), (KINDS[4], '{"body": @}'), (KINDS[7], "@")],
)
def test_deep_nesting_is_refused(tmp_path: Path, kind: Kind, template: str, depth: int) -> None:
    with pytest.raises(UsageError, match=r"more than 50 levels deep|exceeded maximum"):  # libyaml has its own limit
        kind.read(write(tmp_path / kind.name, template.replace("@", "[" * depth + "]" * depth)))


def test_the_limit_of_nesting_is_exact_and_counts_dotted_keys() -> None:
    assert parse_json("[" * MAX_DEPTH + "]" * MAX_DEPTH)
    assert parse_toml(f"# {'.' * 100}\na.b = 1") == {"a": {"b": 1}}
    with pytest.raises(ValueError, match="levels deep"):
        parse_toml("a" + ".a" * 100_000 + " = 1")
    with pytest.raises(ValueError, match="levels deep"):
        parse_toml("b = 'it \"is'\n" + '"#".' * 100_000 + "a = 1")


@pytest.mark.parametrize("template", ['a = "@"', "a = '@'", 'a = """\n"@"\n"""', "a = 1 # @"])
def test_dots_in_strings_and_comments_are_no_nesting(template: str) -> None:
    assert parse_toml(template.replace("@", " ".join(["10.0.0.1"] * 100)))


@pytest.mark.parametrize(
    ("kind", "template", "clean", "typed"),
    [
        (KINDS[0], CLUSTER.replace("8g", "@"), "8g", ["8Gi", "8G", "8GB", "8 GiB"]),
        (KINDS[0], CLUSTER + "brokers: {heap: @, memory_limit: 4Gi}", "512m", ["512Mi", "512M"]),
        (KINDS[0], CLUSTER + "client_networks: @", "[10.0.1.0/24]", ["10.0.1.0/24"]),
        (KINDS[0], CLUSTER + "nameservers:\n  on: @", "[a, c]", ["a, c", "a c"]),
        (KINDS[0], CLUSTER + "brokers: {config: {deleteWhen: @}}", "04;16", ["04; 16"]),
        (
            KINDS[1],
            "namesrv-env = @",
            '["MQ_ADDR", "APP_NAMESRV"]',
            ['"MQ_ADDR,APP_NAMESRV"', '["MQ_ADDR, APP_NAMESRV"]'],
        ),
        (KINDS[1], "test-group = @", '["a", "b*"]', ['"a b*"']),
        (KINDS[1], "faults = @", '"busy,kill"', ['["busy", "kill"]']),
        (KINDS[3], '{"steps": [{"fault": "slow-ack", "hold_s": @, "delay_s": @}]}', "0.5", ['"0.5s"', '"500ms"']),
    ],
    ids=lambda value: value.name if isinstance(value, Kind) else "",
)
def test_other_usual_spellings_mean_the_same(
    tmp_path: Path, *, kind: Kind, template: str, clean: str, typed: list[str]
) -> None:
    expected = kind.read(write(tmp_path / kind.name, template.replace("@", clean)))
    for text in typed:
        assert kind.read(write(tmp_path / kind.name, template.replace("@", text))) == expected


@pytest.mark.parametrize(
    ("kind", "text", "cause"),
    [
        (KINDS[0], CLUSTER.replace("4.9.8", "4.98"), ":2: version: there is no RocketMQ 4.98"),
        (KINDS[0], CLUSTER.replace("4.9.8", "4.9.9"), "there is no RocketMQ 4.9.9"),
        (KINDS[0], CLUSTER.replace("4.9.8", "v4.9.8"), "such as 4.9.8"),
        (KINDS[0], CLUSTER + "brokers: {config: {maxMessageSize: 4194305}}", "maxMessageSize: DLedger stores at most"),
        (KINDS[0], CLUSTER + "brokers: {timezone: GMT+8}", "Asia/Shanghai, not an offset"),
        (KINDS[0], CLUSTER + "brokers: {timezone: Asia/Beijing}", "write a name like Asia/Shanghai"),
        (KINDS[0], CLUSTER + "client_networks: 10.0.1.5/24", ":9: client_networks.* is not the first address"),
        (KINDS[1], 'faults = "kill:target=slave"', "no peer or role 'slave'"),
        (KINDS[3], '{"steps": [{"fault": "kill", "target": "master"}]}', "step 1: there is no peer or role 'master'"),
        (KINDS[3], '{"steps": [{"fault": "cut-link", "to": "a/Leader"}]}', "no peer or role 'Leader'"),
        (KINDS[3], '{"steps": [{"fault": "kill", "hold_s": "10 weeks"}]}', "hold_s='10 weeks'"),
    ],
    ids=lambda value: value.name if isinstance(value, Kind) else "",
)
def test_what_would_fail_later_is_refused_with_its_cause(tmp_path: Path, kind: Kind, text: str, cause: str) -> None:
    with pytest.raises(UsageError, match=cause):
        kind.read(write(tmp_path / kind.name, text))


def test_aliases_may_repeat_a_section_but_not_explode(tmp_path: Path) -> None:
    assert read_deployment(write(tmp_path / "a.yaml", CLUSTER + "brokers: &jvm {heap: 1g}\nnameservers: *jvm\n"))
    lines = ["a0: &a0 [x,x,x,x,x,x,x,x,x]", *(f"a{n}: &a{n} [{f'*a{n - 1},' * 9}]" for n in range(1, 6))]
    with pytest.raises(UsageError, match="aliases expand to more than 100,000"):
        read_deployment(write(tmp_path / "b.yaml", "\n".join(lines)))


@pytest.mark.parametrize(
    ("kind", "text"), [(KINDS[1], 'namesrv-port = "9876"'), (KINDS[3], '{"steps": [{"fault": "kill", "hold_s": "2"}]}')]
)
def test_a_number_in_quotes_is_refused_with_its_remedy(tmp_path: Path, kind: Kind, text: str) -> None:
    with pytest.raises(UsageError, match="without quotes"):
        kind.read(write(tmp_path / kind.name, text))


def test_a_repeated_key_of_a_schedule_is_refused(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match="'hold_s' occurs twice"):
        read_schedule(write(tmp_path / "s.json", '{"steps": [{"fault": "kill", "hold_s": 1, "hold_s": 2}]}'))


NUMBERS = st.from_regex(r"-?(0|[1-9][0-9]{0,30})(\.[0-9]{1,30})?([eE][+-]?[0-9]{1,3})?", fullmatch=True)


@seeded
@given(number=NUMBERS, text=st.text(st.characters(codec="utf-8")), space=st.text(" \t", max_size=2))
def test_numbers_and_text_of_a_message_arrive_as_typed(tmp_path: Path, number: str, text: str, space: str) -> None:
    body = f'{{"body":{space}[{number},10.50],"note":{json.dumps(text, ensure_ascii=False)}}}'
    line = (
        f'{{"properties": {{"body": {number}}}, "topic": "body",{space}"body"{space}:{space}{body}{space}, "tag": 1.0}}'
    )
    (message,) = read_messages(write(tmp_path / "m.jsonl", line))
    assert message.body == body.encode()
    assert message.properties == {"body": number, "TAGS": "1.0"}


@pytest.mark.parametrize("separator", ["=", " = ", ": ", " ", "\t"])
def test_a_client_configuration_has_the_separators_of_java(tmp_path: Path, separator: str) -> None:
    access = read_client_config(write(tmp_path / "a", f"accessKey=orders\nsecretKey{separator}{SECRET}==\n"))
    assert access == read_client_config(write(tmp_path / "b", f"accessKey=orders\nsecretKey={SECRET}==\n"))
    assert access != read_client_config(write(tmp_path / "c", f"accessKey=orders\nsecretKey={SECRET}\n"))


@pytest.mark.parametrize("line", ["secretKye {}==", "{}==", "secretKey{}=", "tls.enable=true secretKey={}"])
def test_an_error_in_a_client_configuration_shows_nothing_of_its_line(tmp_path: Path, line: str) -> None:
    with pytest.raises(UsageError, match=":1: ") as raised:
        read_client_config(write(tmp_path / "client.properties", line.format(SECRET)))
    assert SECRET not in str(raised.value)


@pytest.mark.parametrize(
    ("text", "mode"), [("full", "full"), ("CA", "ca"), ("true", "ca"), ("none", "none"), ("False", "none")]
)
def test_every_documented_verification_is_accepted(tmp_path: Path, text: str, mode: str) -> None:
    tls = read_client_config(write(tmp_path / "client.properties", f"tls.client.authServer={text}\n")).tls
    assert tls is not None
    assert tls.verify is TlsVerification(mode)


@pytest.mark.parametrize("text", ["", "# accessKey=orders\n", "accessKey=\nsecretKey=\n", "tls.server.mode=enforcing"])
def test_a_client_configuration_without_a_setting_is_refused(tmp_path: Path, text: str) -> None:
    with pytest.raises(UsageError, match="has no setting for a client"):
        read_client_config(write(tmp_path / "a", text))
    assert read_client_config(write(tmp_path / "a", f"{text}\ntls.enable=false")).tls is None


def test_markdown_shows_entities_and_tildes_as_they_are() -> None:
    assert run_folder.escape_markdown("a &lt; b ~~c~~") == r"a &amp;lt; b \~\~c\~\~"
