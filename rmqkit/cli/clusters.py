"""The commands that build, start and stop clusters, and ``kill-leader`` and ``logs``."""

import logging
import time
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Annotated

import typer

from rmqkit.cli.attach import announce, choose_cluster, chosen_name, confirm, started_here
from rmqkit.cli.options import (
    AsJson,
    BackendName,
    ClusterName,
    ClusterOptions,
    Engines,
    Group,
    Project,
    Timeout,
    Yes,
    read_settings,
)
from rmqkit.cli.output import EXIT_OK, show, show_json, show_unwrapped
from rmqkit.cli.progress import showing_details
from rmqkit.cluster import topics
from rmqkit.cluster.backends import features
from rmqkit.cluster.backends.choice import (
    connect_backend,
    open_backends,
)
from rmqkit.cluster.build import BuildRequest
from rmqkit.cluster.consumer_groups import MESSAGE_TYPE, Inspector
from rmqkit.cluster.options import ALLOW_FAULTS, CONFIG, FIXES, NamespaceFaultOptions, NamespaceOptions, broker_keys
from rmqkit.cluster.ownership import OwnedCluster
from rmqkit.cluster.replication import MODES, mode_of
from rmqkit.cluster.spec.spec import NET_SERVICE, AclSpec, TlsSpec
from rmqkit.cluster.start import start_cluster
from rmqkit.deployments.attach import attach
from rmqkit.deployments.cluster_yaml import read_deployment
from rmqkit.deployments.engine import parse_engines
from rmqkit.drills.checks import timelines
from rmqkit.errors import NotFoundError, UsageError, plural
from rmqkit.faults import kill_leader as kill_leader_of
from rmqkit.history import History
from rmqkit.settings import DEFAULT_VERSION, MODE_NAMES
from rmqkit.system.signals import signals_deferred, sigterm_as_exception

logger = logging.getLogger(__name__)


_DEFAULT_PEERS = ", ".join(f"{mode.default_peers} for {name}" for name, mode in MODES.items())


def build(
    version: Annotated[
        str | None,
        typer.Argument(help="release, git ref, image:NAME, or a name for --checkout (default store_with_dledger)"),
    ] = None,
    *,
    source: Annotated[
        str | None, typer.Option(help="git, release, path or auto (default: chosen by the version)")
    ] = None,
    checkout: Annotated[Path | None, typer.Option(help="build this checkout of RocketMQ")] = None,
    rocketmq_url: Annotated[str | None, typer.Option(help="git repository of RocketMQ")] = None,
    rocketmq_ref: Annotated[str | None, typer.Option(help="branch, tag or commit in that repository")] = None,
    dledger_url: Annotated[str | None, typer.Option(help="git repository of DLedger")] = None,
    dledger_ref: Annotated[str | None, typer.Option(help="branch, tag or commit in that repository")] = None,
    build_image: Annotated[str | None, typer.Option(help="image with a JDK and Maven, for the build")] = None,
    runtime_image: Annotated[str | None, typer.Option(help="image with a Java runtime, for the brokers")] = None,
    ca_bundle: Annotated[Path | None, typer.Option(help="PEM file with your proxy's CA, for the build")] = None,
    maven_settings: Annotated[Path | None, typer.Option(help="Maven settings.xml, for the build")] = None,
    network: Annotated[str | None, typer.Option(help="network of the build, as in docker build --network")] = None,
    refresh: Annotated[
        bool, typer.Option("--refresh", help="download the sources again, for example if a branch has moved")
    ] = False,
    backend: BackendName = None,
    verbose: Annotated[bool, typer.Option("--verbose", "-v", help="print the whole output of the build")] = False,
) -> int:
    """Builds a Docker image. With --backend process, builds a distribution for plain Java processes instead. The
    commands drill, chaos and up build a missing version automatically.
    """
    settings = read_settings(
        version=version,
        backend=backend,
        build_image=build_image,
        runtime_image=runtime_image,
        ca_bundle=ca_bundle,
        maven_settings=maven_settings,
    )
    request = BuildRequest(
        version=settings.version or DEFAULT_VERSION,
        source=source,
        checkout=checkout,
        rocketmq_url=rocketmq_url,
        rocketmq_ref=rocketmq_ref,
        dledger_url=dledger_url,
        dledger_ref=dledger_ref,
        build_image=settings.build_image,
        runtime_image=settings.runtime_image,
        ca_bundle=settings.ca_bundle,
        maven_settings=settings.maven_settings,
        network=network,
        fallback=settings.fallback,
        refresh=str(time.time_ns()) if refresh else None,
    )
    with sigterm_as_exception(), connect_backend(settings, request.version) as selected_backend:
        without_docker = bool(selected_backend.unsupported_reason(features.CONTAINERS))
        artifact = f"RocketMQ {request.version} for plain processes" if without_docker else request.image
        logger.info("building %s; a first build takes a few minutes", artifact)
        started = time.monotonic()
        if without_docker:
            # Images that the environment names are for Docker builds. Only options that were given are refused.
            request = replace(request, build_image=build_image, runtime_image=runtime_image)
        with showing_details("rmqkit.cluster.build", enabled=verbose):
            info = selected_backend.build(request)
    # The note is read from the image, because a build from the cache prints nothing.
    note = [f"note: {info.note}"] if info.note else []
    show([f"{artifact}: {info}", *note, f"built in {time.monotonic() - started:.1f} s"])
    return EXIT_OK


def up(
    *,
    version: Annotated[
        str | None, typer.Option(help=f"RocketMQ version: 4.9.8, a git ref, or image:NAME (default {DEFAULT_VERSION})")
    ] = None,
    mode: Annotated[str | None, typer.Option(help=f"replication mode: {MODE_NAMES}")] = None,
    config: Annotated[list[str] | None, typer.Option(metavar=CONFIG.metavar, help=CONFIG.help)] = None,
    peers: Annotated[int | None, typer.Option(help=f"brokers in each group (default: {_DEFAULT_PEERS})")] = None,
    groups: Annotated[int, typer.Option(help="number of broker groups (RaftNode00, RaftNode01, …)")] = 1,
    nameservers: Annotated[int, typer.Option(help="number of NameServers")] = 1,
    backend: BackendName = None,
    acl: Annotated[
        Path | None, typer.Option(help="plain_acl.yml with accounts; turns access control on (up to 5.3.2)")
    ] = None,
    tls: Annotated[bool, typer.Option("--tls", help="turn TLS on, with self-signed certificates")] = False,
    proxy: Annotated[
        bool, typer.Option("--proxy", help="also start RocketMQ's proxy, for gRPC clients (RocketMQ 5)")
    ] = False,
    timing: Annotated[
        str | None,
        typer.Option(
            help="failover speed: fast (default, about 1 s), stock (6 s or more), or a heartbeat such as 500ms"
        ),
    ] = None,
    fixes: Annotated[bool | None, typer.Option("--fixes", help=FIXES.help)] = None,
    timeout: Timeout = None,
    as_json: AsJson = False,
) -> int:
    """The cluster uses free ports, by default on 127.0.0.1, and runs until `rmqkit down`."""
    settings = read_settings(version=version, backend=backend, mode=mode, timing=timing, fixes=fixes, timeout_s=timeout)
    with start_cluster(
        settings=settings,
        keep=True,
        config=broker_keys(config, version=settings.version),
        peers=peers,
        groups=groups,
        nameservers=nameservers,
        acl=None if acl is None else AclSpec(file=str(acl.absolute())),
        tls=TlsSpec() if tls else None,
        proxy=proxy,
    ) as cluster:
        status = cluster.status(metrics=as_json)
        build = str(cluster.build_info())
    assert cluster.ready_after_s is not None
    if as_json:
        ready_s = round(cluster.ready_after_s, 3)
        answer = {"name": cluster.name, "namesrv": cluster.namesrv_addr, "ready_s": ready_s, "build": build}
        if proxy:
            answer["grpc_endpoint"] = cluster.grpc_endpoint
        show_json({**answer, "timing": cluster.timing, "status": status.as_dict()})
        return EXIT_OK
    lines = [
        *(group.summary for group in status.groups),
        build,
        f"timing: {mode_of(settings.mode).describe_timing(cluster.timing)}",
        f"ready in {cluster.ready_after_s:.1f} s",
        f"NameServer: {cluster.namesrv_addr}",
        *([f"proxy for gRPC clients: {cluster.grpc_endpoint}"] if proxy else []),
        f"to run tests on it: pytest --rmq-cluster {cluster.name}",
        f"to stop it: rmqkit down {cluster.name}",
    ]
    show(lines)
    return EXIT_OK


def create_topic(
    topic: Annotated[
        str,
        typer.Argument(
            metavar="NAME[:TYPE]", help="TYPE is NORMAL, DELAY, FIFO, TRANSACTION, PRIORITY or LITE (RocketMQ 5)"
        ),
    ],
    *,
    cluster: ClusterOptions,
    queues: Annotated[
        int | None, typer.Option(help="queues in each broker group (default: 8 for a new topic, otherwise unchanged)")
    ] = None,
    force: Annotated[
        bool, typer.Option("--force", help="change the type, or remove queues with unread messages")
    ] = False,
    timeout: Timeout = None,
) -> int:
    """Creates the topic in every broker group, and waits until every NameServer and follower knows it."""
    name, _ = topics.parse_topic(topic)
    settings = cluster.settings(timeout_s=timeout)
    with attach(settings, cluster, name=chosen_name(cluster, settings)) as target:
        topics.create_topic(target, topic, queues=queues, force=force)
        shapes: dict[str, list[str]] = {}
        for group in target.peer_set.groups:
            config = target.broker(target.leader(group)).topic_configs()[name]
            read = config.read_queues
            write = config.write_queues
            shape = plural(read, "queue") if read == write else f"{read} read and {write} write queues"
            shapes.setdefault(shape, []).append(group)
        for shape, groups in shapes.items():
            logger.warning("topic %s: %s in %s", name, shape, " and ".join(groups))
        for problem in Inspector(target.pool, target.nameservers).topic_problems([name]):
            if problem.kind != MESSAGE_TYPE:
                logger.warning("\n".join(problem.lines()))
    return EXIT_OK


def create_consumer_group(
    name: Annotated[str, typer.Argument(help="name of the consumer group")],
    *,
    cluster: ClusterOptions,
    timeout: Timeout = None,
) -> int:
    """Brokers with autoCreateSubscriptionGroup=false serve only groups that were created. Creates the group in every
    broker group, and waits until the followers have copied it. An existing group keeps its settings.
    """
    settings = cluster.settings(timeout_s=timeout)
    with attach(settings, cluster, name=chosen_name(cluster, settings)) as target:
        state = "created" if topics.create_consumer_group(target, name) else "already exists"
        logger.warning("consumer group %s: %s in %s", name, state, " and ".join(target.peer_set.groups))
    return EXIT_OK


def kill_leader(
    spec: Annotated[
        Path | None,
        typer.Argument(metavar="[SPEC]", help="cluster.yaml of a deployment with `environment: staging`"),
    ] = None,
    *,
    cluster: ClusterOptions,
    allow_faults: Annotated[bool, typer.Option("--allow-faults", help=ALLOW_FAULTS.help)] = False,
    project: Project = None,
    engine: Engines = None,
    group: Group = None,
    timeout: Timeout = None,
    yes: Yes = False,
    as_json: AsJson = False,
) -> int:
    """Sends SIGKILL to the leader, waits until a new leader accepts messages, and restarts the killed broker. With
    --namesrv, you must also pass --project.
    """
    if spec is not None and (cluster.given or project is not None):
        raise UsageError(
            "cluster.yaml and --namesrv, --namespace, --project or --cluster name two clusters", hint="give one of them"
        )
    if engine and spec is None:
        raise UsageError("--engine needs a cluster.yaml", hint="rmqkit kill-leader cluster.yaml --engine …")
    settings = cluster.settings(timeout_s=timeout)
    if project is not None and settings.namesrv is None:
        raise UsageError("--project needs --namesrv", hint="give the NameServers of that project, too")
    NamespaceFaultOptions(namespace=cluster.namespace, allow_faults=allow_faults).require_consent()
    attaching = attach(
        settings,
        cluster,
        deployment=read_deployment(spec) if spec else None,
        engines=parse_engines(engine),
        name=None if spec else chosen_name(cluster, settings, question="" if yes else "Kill its leader?"),
        project=project,
        allow_faults=True,
        revert_faults=True,
    )
    with sigterm_as_exception(), attaching as target:
        history = History()
        with kill_leader_of(target, group=group, history=history) as failover:
            logger.info("%s is dead, %s leads; starting %s again", failover.victim, failover.successor, failover.victim)
        timing = target.timing
        mode = target.peer_set.replication
    (timeline,) = timelines(history)
    if as_json:
        answer = {
            "timing": timing,
            "group": failover.victim.group,
            "victim": failover.victim.id,
            "successor": failover.successor.id,
            "elections": failover.elections,
            "timeline": timeline.as_dict()["events"],
        }
        show_json(answer)
    else:
        show([*timeline.lines(), f"timing: {mode.describe_timing(timing)}"])
    return EXIT_OK


def logs(
    target: Annotated[
        str | None, typer.Argument(help="broker or NameServer, such as n0 or namesrv0 (default: all)")
    ] = None,
    *,
    cluster_name: ClusterName = None,
    kubernetes: NamespaceOptions,
    tail: Annotated[int, typer.Option(help="number of lines from the end of each log")] = 50,
) -> int:
    """Works for clusters that rmqkit started, and on Kubernetes."""
    if tail < 0:
        raise UsageError(f"--tail {tail} is negative", hint="for example --tail 50")
    settings = ClusterOptions(cluster_name=cluster_name, namespace=kubernetes.namespace).settings()
    chosen = None if kubernetes.namespace else choose_cluster(cluster_name, settings).name
    with attach(settings, kubernetes, name=chosen, for_logs=True) as cluster:
        services = cluster.services
        peers = [peer.service for peer in cluster.peers if target in (peer.id, f"{peer.group}/{peer.id}")]
        selected = peers or [name for name in services if name == target or (target is None and name != NET_SERVICE)]
        if target is not None and not selected:
            raise NotFoundError(f"there is no process {target!r}", hint=f"processes: {', '.join(services)}")
        for service in selected:
            lines = cluster.logs(service, tail=tail)
            show_unwrapped([*([f"==> {service}"] if len(selected) > 1 else []), *lines])
    return EXIT_OK


def down(
    cluster_name: Annotated[
        str | None,
        typer.Argument(
            metavar="[NAME]",
            help="name of the cluster (default: the cluster you started from this folder)",
        ),
    ] = None,
    *,
    everything: Annotated[
        bool, typer.Option("--all", help="remove all rmqkit clusters, including other users'")
    ] = False,
    stale: Annotated[
        bool, typer.Option("--stale", help="remove only the leftovers of killed tests and drills")
    ] = False,
    yes: Yes = False,
) -> int:
    """The messages of the cluster are deleted with it."""
    if sum((everything, stale, cluster_name is not None)) > 1:
        raise UsageError("give one of NAME, --all and --stale", hint="rmqkit down --help")
    with open_backends(read_settings()) as backends:
        if stale:
            with signals_deferred():
                removed = [name for backend in backends for name in backend.remove_stale(kept=True)]
            listing = f": {', '.join(removed)}" if removed else ""
            show([f"removed the leftovers of {plural(len(removed), 'cluster')}{listing}"])
            return EXIT_OK
        found = [(cluster, backend) for backend in backends for cluster in backend.owned_clusters()]
        clusters = {cluster.name: cluster for cluster, _ in found}
        backend_of = {cluster.name: backend for cluster, backend in found}
        names = _choose_for_removal(cluster_name, clusters, everything=everything, yes=yes)
        with signals_deferred():
            for name in names:
                backend_of[name].remove_cluster(name)
    show([f"removed {', '.join(names)}" if names else "nothing to remove: no rmqkit cluster was found"])
    return EXIT_OK


def _choose_for_removal(
    cluster_name: str | None, clusters: Mapping[str, OwnedCluster], *, everything: bool, yes: bool
) -> list[str]:
    """Return the names of the clusters to remove.

    Clusters that the user did not name are printed first, and must be confirmed on a terminal.
    """
    if everything:
        for name, owned_cluster in clusters.items():
            logger.warning("%s  %s", name, owned_cluster.owner.started_from)
        if clusters and not yes:
            confirm("Remove all of them?", default=False)
        return list(clusters)
    if cluster_name is None:
        if not clusters:
            return []
        question = "" if yes else "Remove it?"
        candidates = started_here((name, owned.owner.started_from, owned.kept) for name, owned in clusters.items())
        if len(candidates) != 1:
            # Choose the only running cluster, or raise an error that lists the clusters.
            return [choose_cluster(None, question=question).name]
        announce(candidates[0], question=question)
        return candidates
    if cluster_name not in clusters:
        raise NotFoundError(f"there is no cluster {cluster_name!r}", hint=f"clusters: {', '.join(clusters) or 'none'}")
    return [cluster_name]
