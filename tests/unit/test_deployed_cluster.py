"""``--rmq-deployment``: what it reads, and how its cluster still differs from the Compose default."""

import re

import pytest

from rmqkit.cluster.spec.broker_conf import broker_config
from rmqkit.errors import UsageError
from rmqkit.fixtures.clusters import default_spec
from rmqkit.fixtures.deployed import read_deployed
from rmqkit.fixtures.options import settings_for, versions
from rmqkit.resources import compose_dir

ADDRESS = "a name or an address; a service asks the NameServer for it"
STORE = "the size of a store file, which is far above the limit of a message"
ONLY_5 = "RocketMQ 4 ignores it"
DIFFERENCES = {
    "brokerIP1": ADDRESS,
    "listenPort": ADDRESS,
    "namesrvAddr": ADDRESS,
    "dLegerPeers": ADDRESS,
    "mapedFileSizeCommitLog": STORE,
    "mappedFileSizeCommitLog": STORE,
    "maxHashSlotNum": "the size of an index file; brokers add files as needed",
    "maxIndexNum": "the size of an index file; brokers add files as needed",
    "registerNameServerPeriod": "it only repeats a lost registration sooner, and the fixtures set the outage's length",
    "slaveReadEnable": "on RocketMQ 4, it only sends a consumer to a follower if its backlog exceeds 40% of the memory",
    "timerFlushIntervalMs": ONLY_5,
    "transactionMetricFlushInterval": ONLY_5,
    "enableSplitMetadata": ONLY_5,
    "enableMixedMessageType": ONLY_5,
}
"""Each key of broker.conf that differs, with the reason why it cannot turn a red test green."""


def compose_default():
    """Return the variables of the broker n0 when no ``.env`` exists."""
    text = (compose_dir() / "docker-compose.dledger.yml").read_text("utf-8")
    while (shorter := re.sub(r"\$\{\w+:-([^${}]*)\}", r"\1", text)) != text:
        text = shorter
    shared = text.partition("x-broker-environment:")[2].partition("\nservices:")[0]
    own = text.partition("\n  n0:")[2].partition("\n  n1:")[0]
    return dict(re.findall(r"""(?m)^ +(RMQ_\w+|rmqkit.version): "?(.*?)"?$""", shared + own))


def spec_of(pytester, *options):
    config = pytester.parseconfig(*options)
    return default_spec(config, version=versions(config)[0], timing="fast", base_port=20_000, proxy=False)


def differences(spec):
    deployed = {name[9:]: value for name, value in compose_default().items() if name.startswith("RMQ_CONF_")}
    tested = broker_config(spec, *spec.all_peers()[0])
    return {key for key, _ in deployed.items() ^ tested.items()}


@pytest.fixture(autouse=True)
def without_variables(monkeypatch):
    for name in ("VERSION", "FIXES", "MODE", "AUTO_CREATE"):
        monkeypatch.delenv(f"RMQKIT_{name}", raising=False)


def test_each_difference_from_the_compose_default_has_a_reason(pytester):
    spec = spec_of(pytester, "--rmq-deployment=default")
    assert (spec.version, str(spec.fixes).lower()) == (
        compose_default()["rmqkit.version"],
        compose_default()["RMQ_FIXES"],
    )
    assert differences(spec) <= DIFFERENCES.keys()
    assert DIFFERENCES.keys() - differences(spec) <= {"brokerIP1"}
    assert compose_default()["RMQ_CONF_enablePropertyFilter"] == "true"


def test_without_the_option_more_differs(pytester):
    assert differences(spec_of(pytester)) - DIFFERENCES.keys() >= {"flushDiskType", "cleanFileForciblyEnable"}


ENV = """
# RMQ_VERSION=4.5.1
export RMQ_VERSION = 4.9.7 # with published jars
RMQ_AUTO_CREATE_TOPICS="false"
RMQ_RETENTION_HOURS=
RMQ_BROKER_CONFIG='maxMessageSize=65536;messageDelayLevel=1s 5s; '
"""


def test_the_env_file_chooses_the_cluster_and_no_topic_is_created(pytester):
    (pytester.path / "production.env").write_text(ENV, "utf-8")
    pytester.makeini("[pytest]\nrmq_deployment = production.env")
    spec = spec_of(pytester)
    assert (spec.version, spec.fixes) == ("4.9.7", True)
    keys = ("autoCreateTopicEnable", "fileReservedTime", "maxMessageSize", "messageDelayLevel")
    assert [spec.config[key] for key in keys] == ["false", "72", "65536", "1s 5s"]
    assert not settings_for(pytester.parseconfig(), "4.9.7").auto_create
    assert settings_for(pytester.parseconfig("--rmq-auto-create=true"), "4.9.7").auto_create


@pytest.mark.parametrize("line", ["RMQ_FIXES=false", "RMQ_FIXES=False", "RMQ_VERSION=store_with_dledger"])
def test_the_fixes_apply_only_where_compose_applies_them(pytester, line):
    (pytester.path / ".env").write_text(line, "utf-8")
    assert not spec_of(pytester, "--rmq-deployment=.env").fixes


def test_the_brokers_create_no_topic_if_the_tests_turn_that_off(pytester):
    assert spec_of(pytester, "--rmq-deployment=default").config["autoCreateTopicEnable"] == "true"
    spec = spec_of(pytester, "--rmq-deployment=default", "--rmq-auto-create=false")
    assert spec.config["autoCreateTopicEnable"] == "false"


def test_a_file_that_it_cannot_follow_is_refused(tmp_path):
    with pytest.raises(UsageError, match="cannot be read"):
        read_deployed(tmp_path / ".env")
    (tmp_path / ".env").write_text("RMQ_CONTROLLER_ADDR=10.0.0.1:9877", "utf-8")
    with pytest.raises(UsageError, match="Controller mode"):
        read_deployed(tmp_path / ".env")
