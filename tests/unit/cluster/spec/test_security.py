"""Access control and TLS in a specification: validation, JVM options and rendered files."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest
import yaml

from rmqkit.cluster.spec.compose import local_compose_file
from rmqkit.cluster.spec.security import AclFile
from rmqkit.cluster.spec.spec import AclSpec, ClusterSpec, TlsSpec
from rmqkit.errors import SpecError

PLAIN = ClusterSpec.local(base_port=20_000)
ACL = AclSpec(file="/etc/rocketmq/plain_acl.yml")
TLS = TlsSpec(certificate="/tls/server.pem", key="/tls/server.key", ca="/tls/ca.pem")
MUTUAL = TlsSpec(
    certificate="/tls/server.pem",
    key="/tls/server.key",
    ca="/tls/ca.pem",
    client_auth=True,
    client_certificate="/tls/me.pem",
    client_key="/tls/me.key",
    nameserver_mode="enforcing",
)


@pytest.mark.parametrize(
    ("make", "text"),
    [
        (lambda: AclSpec(file="plain_acl.yml"), "acl.file='plain_acl.yml' is not the absolute path"),
        (lambda: AclSpec(file="/a:b"), "acl.file"),
        (lambda: AclSpec(file="/a$b"), "acl.file"),
        (lambda: TlsSpec(certificate="/a"), "tls.certificate and tls.key go together"),
        (lambda: TlsSpec(client_key="/a"), "tls.client_certificate and tls.client_key go together"),
        (lambda: TlsSpec(mode="disabled"), "tls.mode='disabled'"),  # type: ignore[arg-type]
        (lambda: TlsSpec(nameserver_mode="maybe"), "tls.nameserver_mode='maybe'"),
        (lambda: TlsSpec(client_auth=True), "tls.client_auth without"),
        (lambda: PLAIN.replace(acl=ACL, config={"aclEnable": "true"}), "aclEnable is in config although acl is set"),
        (lambda: PLAIN.replace(tls=TlsSpec(mode="enforcing")), "no leader is ever elected"),  # type: ignore[arg-type]
        (
            lambda: PLAIN.replace(tls=TlsSpec(mode="enforcing"), version="4.9.8"),  # type: ignore[arg-type]
            "no leader is ever elected",
        ),
    ],
)
def test_invalid_combinations_are_refused(make: Any, text: str) -> None:
    with pytest.raises(SpecError) as error:
        make()
    assert text in str(error.value)


@pytest.mark.parametrize(
    "accounts", [{"acl": ACL}, {"config": {"aclEnable": "true"}}, {"config": {"aclEnable": "TRUE"}}]
)
def test_releases_that_ignore_accounts_are_refused(accounts: dict[str, Any]) -> None:
    for version in ("5.3.3", "5.4.0", "5.5.1", "6.0.0"):
        with pytest.raises(SpecError, match=f"RocketMQ {version} ignores aclEnable and plain_acl.yml"):
            PLAIN.replace(version=version, **accounts)
    for version in ("4.9.8", "5.3.2", "develop"):
        PLAIN.replace(version=version, **accounts)


def test_acl_2_can_be_configured_with_or_without_the_old_key() -> None:
    for old_key in ("true", "false"):
        PLAIN.replace(version="5.5.1", config={"aclEnable": old_key, "authenticationEnabled": "true"})


def test_the_config_of_one_peer_cannot_open_it() -> None:
    def with_peer_config(spec: ClusterSpec, config: dict[str, str]) -> ClusterSpec:
        (group,) = spec.groups
        return spec.replace(groups=[replace(group, peers=(*group.peers[:-1], replace(group.peers[-1], config=config)))])

    with pytest.raises(SpecError, match="aclEnable is in config although acl is set"):
        with_peer_config(PLAIN.replace(acl=ACL), {"aclEnable": "false"})
    with pytest.raises(SpecError, match="ignores aclEnable"):
        with_peer_config(PLAIN.replace(version="5.5.1"), {"aclEnable": "true"})


def test_the_compose_file_of_a_local_cluster_contains_no_path_of_a_secret() -> None:
    text = local_compose_file(PLAIN.replace(acl=ACL, tls=MUTUAL), labels={})
    assert "/tls/server" not in text.replace("/etc/rocketmq/tls/server", "")
    assert ACL.file not in text
    services = yaml.safe_load(text)["services"]
    broker, nameserver = (services[name]["environment"]["RMQ_JAVA_OPTS"].split() for name in ("n0", "namesrv0"))
    assert services["n0"]["environment"]["RMQ_CONF_aclEnable"] == "true"
    assert "RMQ_CONF_aclEnable" not in services["namesrv0"]["environment"]
    assert "-Dtls.server.mode=permissive" in broker
    assert "-Dtls.server.mode=enforcing" in nameserver
    for options in (broker, nameserver):
        assert "-Dtls.test.mode.enable=false" in options
        assert "-Dtls.server.need.client.auth=require" in options
    assert {"-Dtls.enable=true", "-Dtls.client.authServer=true"} <= set(broker)
    assert "-Dtls.client.certPath=/etc/rocketmq/tls/server.pem" in nameserver  # for its controller


# ---- plain_acl.yml

STOCK = """\
globalWhiteRemoteAddresses:
- 10.10.103.*
- 192.168.0.*

accounts:
- accessKey: RocketMQ
  secretKey: 12345678
  whiteRemoteAddress:
  admin: false
  topicPerms:
  - topicA=DENY
- accessKey: rocketmq2
  secretKey: 12345678
  whiteRemoteAddress: 192.168.1.*
  admin: true
"""


def test_the_acl_file_of_rocketmq_is_read() -> None:
    acl = AclFile.parse(STOCK, where="plain_acl.yml")
    assert [(account.access_key, account.secret_key, account.admin) for account in acl.accounts] == [
        ("RocketMQ", "12345678", False),
        ("rocketmq2", "12345678", True),
    ]
    first, named = acl.account(""), acl.account("RocketMQ")
    assert first is not None
    assert first.access_key == "rocketmq2"
    assert named is not None
    assert acl.account("nobody") is None
    assert "12345678" not in repr(acl)
    assert acl.unlisted(["192.168.0.7", "192.168.1.7", "10.10.103.255"]) == ("192.168.1.7",)


@pytest.mark.parametrize(
    ("pattern", "inside", "outside"),
    [
        ("*", "1.2.3.4", ""),
        ("*.*.*.*", "1.2.3.4", ""),
        ("127.0.0.1", "127.0.0.1", "127.0.0.2"),
        ("10.0.0.{1,2,5}", "10.0.0.5", "10.0.0.3"),
        ("10.0.0.1,10.0.0.2", "10.0.0.2", "10.0.0.3"),
        ("10.0.0.*", "10.0.0.200", "10.0.1.1"),
        ("10.0.*.*", "10.0.9.1", "10.1.0.1"),
        ("10.0.0.5-9", "10.0.0.9", "10.0.0.10"),
        ("", "", "127.0.0.1"),
    ],
)
def test_address_patterns_match_as_in_rocketmq(pattern: str, inside: str, outside: str) -> None:
    acl = AclFile((), (pattern,))
    assert not inside or acl.allows(inside)
    assert not outside or not acl.allows(outside)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("", "has no settings"),
        ("- a", "has no settings"),
        ("accounts: {", " is not YAML"),
        ("accounts: a", "accounts is not a list"),
        ("accounts:\n- hunter2hunter2", "accounts[0] is not an account"),
        ("accounts:\n- accessKey: rocketmq\n", "accounts[0]: its secretKey is missing"),
        ("accounts:\n- accessKey: rocketmq\n  secretKey: hunter\n", "accounts[0]: its secretKey is too short"),
        ("accounts:\n- accessKey: rmq\n  secretKey: hunter2hunter2\n", "accounts[0]: its accessKey is too short"),
        ("accounts:\n- {accessKey: rocketmq, secretKey: hunter2hunter2, topicPerms: [a]}", "is not NAME=PERMISSION"),
    ],
)
def test_an_invalid_acl_file_is_refused_without_showing_it(text: str, expected: str) -> None:
    with pytest.raises(SpecError) as error:
        AclFile.parse(text, where="plain_acl.yml")
    assert expected in str(error.value)
    assert "hunter" not in str(error.value)


def test_a_specification_with_acl_and_tls_survives_json() -> None:
    for spec in (PLAIN, PLAIN.replace(acl=ACL), PLAIN.replace(tls=MUTUAL), PLAIN.replace(acl=ACL, tls=TLS)):
        assert ClusterSpec.from_json(spec.to_json()) == spec
