"""Sets up accounts and TLS on three hosts with the commands of docs/security.md, and checks access and secrecy."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace

import pytest
import yaml
from commands import write_spec
from doc_runner import RENDER, START, STATUS, DocRunner, blocks, commands
from hosts import Host
from loads import under_load

from rmqkit.client.access import read_client_config
from rmqkit.client.outcomes import Acknowledged, Refused
from rmqkit.cluster import Cluster
from rmqkit.cluster.topics import create_topic
from rmqkit.faults import kill_leader
from rmqkit.fixtures.helpers import RmqProducer
from rmqkit.ops.attach import attach_deployment
from rmqkit.ops.cluster_yaml import load_deployment
from rmqkit.protocol.frames import Credentials, Secret
from rmqkit.spec.broker_conf import DATA_DIR
from rmqkit.spec.security import AclFile
from rmqkit.transport.connect import ClientSecurity, Tls

pytestmark = [pytest.mark.cluster, pytest.mark.long]

DOCUMENT, HEADING = "security.md", "Deployments"


@dataclass(frozen=True, slots=True)
class Secured:
    """A healthy deployment, its accounts, and the output of the commands that created it."""

    doc_runner: DocRunner
    operator: ClientSecurity
    service: ClientSecurity
    output: str

    @property
    def secrets(self) -> list[str]:
        """The secret keys of all accounts."""
        return [
            account.credentials.secret_key.reveal() for account in (self.operator, self.service) if account.credentials
        ]


@pytest.fixture(scope="module")
def doc_runner(three_hosts: tuple[Host, ...], tmp_path_factory: pytest.TempPathFactory) -> Iterator[DocRunner]:
    with DocRunner.at(tmp_path_factory.mktemp("secured"), three_hosts) as runner:
        yield runner


@pytest.fixture(scope="module")
def secured(doc_runner: DocRunner, three_hosts: tuple[Host, ...]) -> Secured:
    """The deployment and the accounts of the document, created step by step."""
    accounts, named = (doc_runner.localize(text) for text in blocks(HEADING, "yaml", of=DOCUMENT))
    (client_config,) = blocks(HEADING, "properties", of=DOCUMENT)
    certificate, files, use_account = commands(HEADING, of=DOCUMENT)
    (doc_runner.folder / "plain_acl.yml").write_text(accounts, encoding="utf-8")
    (doc_runner.folder / "client.properties").write_text(client_config, encoding="utf-8")
    write_spec(doc_runner.spec, three_hosts, **yaml.safe_load(named))
    doc_runner.check_output(certificate)
    doc_runner.check_output(files)
    doc_runner.copy_image()
    result = doc_runner.run(use_account + RENDER + START)
    assert result.code == 0, str(result)
    seen = doc_runner.retry_until_ok(use_account + STATUS)
    service = AclFile.parse(accounts, where="plain_acl.yml").account("orders-service")
    assert service is not None
    tls = Tls(ca=doc_runner.folder / "ca.pem")
    return Secured(
        doc_runner,
        read_client_config(doc_runner.folder / "client.properties"),
        ClientSecurity(credentials=Credentials(service.access_key, Secret(service.secret_key)), tls=tls),
        f"{result}{seen}",
    )


@pytest.fixture
def cluster(secured: Secured) -> Iterator[Cluster]:
    """The healthy deployment, attached as the operator."""
    plan = load_deployment(secured.doc_runner.spec.read_text(encoding="utf-8"), source="cluster.yaml")
    with attach_deployment(plan, timeout_s=180, security=secured.operator) as found:
        found.wait_ready()
        yield found


def test_acknowledged_messages_survive_a_killed_leader_with_acl_and_tls(secured: Secured, cluster: Cluster) -> None:
    """Followers copy topics from the leader with unsigned requests, and each host's certificate is verified."""
    with under_load(cluster, "secured", security=secured.service) as load:
        (group,) = load.groups
        with kill_leader(cluster, history=group.history) as failover:
            assert failover.successor != failover.victim
            load.wait_acknowledged(100)
    assert load.outage_s(group.group) > 1, "nothing was interrupted: was the leader really killed?"


def test_bad_credentials_and_plaintext_are_rejected(secured: Secured, cluster: Cluster) -> None:
    create_topic(cluster, "refused", queues=4)
    service = secured.service
    assert service.credentials is not None
    wrong = replace(service.credentials, secret_key=Secret("not-the-secret-of-this-one"))
    for security, output in (
        (replace(service, credentials=None), "the broker requires a signature, and the request has none"),
        (replace(service, credentials=wrong), "the secret key is not the one that the broker has"),
        (replace(service, tls=None), "does it accept only TLS, or other TLS settings?"),
    ):
        with RmqProducer(cluster.nameservers, security=security) as producer:
            outcome = producer.send("refused", b"Test")
        assert isinstance(outcome, Refused), str(outcome)
        assert output in outcome.reason
    with RmqProducer(cluster.nameservers, security=service) as producer:
        assert isinstance(producer.send("refused", b"Test"), Acknowledged)
    cluster.wait_caught_up()
    stats = cluster.broker(cluster.leader()).topic_stats("refused")
    assert sum(queue.max_offset for queue in stats.values()) == 1


def test_no_secret_appears_in_rendered_files_logs_or_docker_inspect(secured: Secured) -> None:
    doc_runner = secured.doc_runner
    doc_runner.check_output("rmqkit render cluster.yaml -o deploy/")
    shown = {"what the commands said": secured.output}
    shown |= {
        str(path): path.read_text(encoding="utf-8") for path in doc_runner.folder.glob("deploy/**/*") if path.is_file()
    }
    written = {}
    for host in doc_runner.hosts:
        for name in host.docker("ps", "--all", "--format", "{{.Names}}").split():
            shown[f"inspect {name}"] = host.docker("inspect", name)
            shown[f"logs {name}"] = doc_runner.check_output(f"docker --host ssh://{host.address} logs {name} 2>&1")
            if "namesrv" not in name:
                find = ("find", f"{DATA_DIR}/logs", "-name", "broker.log", "-exec", "cat", "{}", "+")
                written[f"broker.log of {name}"] = host.docker("exec", name, *find)
    assert len(written) == len(doc_runner.hosts)
    assert any("plain acl conf data is : ***" in text for text in written.values()), "where do brokers write it?"
    found = [where for where, text in (shown | written).items() if any(secret in text for secret in secured.secrets)]
    assert not found, f"secret keys are in {', '.join(found)}"
    for name in ("plain_acl.yml", "server.key"):
        assert (doc_runner.folder / "etc" / "rocketmq" / name).stat().st_mode & 0o007 == 0, f"everybody can read {name}"
