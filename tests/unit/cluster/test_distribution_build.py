"""The local build runs the image's scripts. Tests of its folders, Maven's arguments and its errors.

These tests use a fake Maven. The cluster tests cover the result of a real build.
"""

from __future__ import annotations

import hashlib
import os
import subprocess
import sys
import threading
import zipfile
from collections.abc import Callable
from pathlib import Path

import pytest
from process_parts import fake_java

from rmqkit.cluster.backends import distribution
from rmqkit.cluster.backends.distribution import Cache, build_distribution, find_distribution
from rmqkit.cluster.backends.java import Java
from rmqkit.cluster.backends.supervisor import start_time
from rmqkit.cluster.build import BuildRequest, build_failure
from rmqkit.errors import DistributionError, JavaError, MachineError, UsageError
from rmqkit.waiting import Pending, wait_until

# ---- builds with a fake Maven ----------------------------------------------------------------------------------------

MAVEN = """#!/bin/sh
printf '%s\\n' "$*" >>"$MVN_LOG"
for word; do
    case "$word" in
        -DoutputDirectory=*) into=${word#*=} ;;
        -Dmaven.repo.local=*) repository=${word#*=} ;;
        */get.xml) wanted=$word ;;
    esac
done
case "$*" in
    *dependency:copy*)
        mkdir -p "$into"
        if grep -q zip.sha512 "$wanted"; then echo 'Could not find artifact'; exit 1; fi
        if grep -q '>dledger<' "$wanted"; then echo 'Could not find artifact'; exit 1; fi
        version=$(sed -n 's:.*>rocketmq-all</artifactId><version>\\([^<]*\\)<.*:\\1:p' "$wanted")
        cp "$SOURCES" "$into/rocketmq-all-$version-source-release.zip"
        kept=$repository/org/apache/rocketmq/rocketmq-all/$version
        mkdir -p "$kept"
        sha1sum "$SOURCES" >"$kept/rocketmq-all-$version-source-release.zip.sha1"
        ;;
    *-Prelease-all*)
        [ -z "$MVN_FAILS" ] || { echo "[ERROR] $MVN_FAILS"; exit 1; }
        [ -z "$MVN_HANGS" ] || { echo "[ERROR] hanging"; sleep 600 & echo $! >"$MVN_HANGS"; wait; }
        lib=distribution/target/rocketmq-4.9.8/rocketmq-4.9.8
        mkdir -p $lib/lib $lib/conf
        echo broker >$lib/lib/rocketmq-broker-4.9.8.jar
        echo dledger >$lib/lib/dledger-0.3.1.2.jar
        cat >$lib/conf/logback_broker.xml <<XML
<configuration>
    <root>
        <appender-ref ref="DefaultAppender"/>
    </root>
</configuration>
XML
        ;;
esac
exit 0
"""
JAR = f"""#!{sys.executable} -IS
import sys, zipfile
if sys.argv[1] == "xf":
    zipfile.ZipFile(sys.argv[2]).extractall(".")
else:
    open(sys.argv[2], "w").close()
"""


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[..., tuple[Java, Cache]]:
    """A machine with the fake Maven, a JDK with a working ``jar``, and a cache whose path contains spaces."""
    sources, tools = tmp_path / "sources.zip", tmp_path / "tools"
    with zipfile.ZipFile(sources, "w") as packed:
        packed.writestr("rocketmq-all-4.9.8/pom.xml", "<project><version>4.9.8</version></project>")
        packed.writestr("rocketmq-all-4.9.8/distribution/pom.xml", "<project/>")
        packed.writestr(
            "rocketmq-all-4.9.8/store/pom.xml",
            "<project><dependency><artifactId>dledger</artifactId><version>0.3.1.2</version></dependency></project>",
        )
    tools.mkdir()
    (tools / "mvn").write_text(MAVEN)
    (tools / "mvn").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tools}:{os.environ['PATH']}")
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.setenv("MVN_LOG", str(tmp_path / "mvn.log"))
    monkeypatch.setenv("SOURCES", str(sources))
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    for name in ("MVN_FAILS", "MVN_HANGS", "SSL_CERT_FILE", "http_proxy", "https_proxy", "HTTP_PROXY", "HTTPS_PROXY"):
        monkeypatch.setenv(name, "")

    def prepared(version: str = "17.0.15", *, cache: str = "my cache") -> tuple[Java, Cache]:
        java = fake_java(tmp_path / f"jdk {version}", version, program="#!/bin/sh\nexit 0\n")
        (java.home / "bin" / "jar").write_text(JAR)
        (java.home / "bin" / "jar").chmod(0o755)
        return java, Cache(tmp_path / cache)

    return prepared


Machine = Callable[..., tuple[Java, Cache]]
REQUEST = BuildRequest(version="4.9.8")


def test_a_build_is_stored_in_the_cache_by_version(machine: Machine, tmp_path: Path) -> None:
    java, cache = machine()
    lines: list[str] = []
    made = build_distribution(REQUEST, cache=cache, javas=[java], on_line=lines.append)
    assert find_distribution(cache, "4.9.8") == made
    assert made.info.rocketmq_version == "4.9.8"
    assert made.info.facts["source"] == "release"
    assert (made.home / "lib" / "rocketmq-broker-4.9.8.jar").is_file()
    assert "UTC" in (made.home / "conf" / "logback_broker.xml").read_text()
    assert any(line.startswith("[rmqkit] built in") for line in lines)
    assert not cache.staging.exists()
    assert not list(tmp_path.glob("rmqkit-*")), "a log or a folder was left"


def test_a_build_that_fails_says_why_and_changes_nothing(
    machine: Machine, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    java, cache = machine()
    before = build_distribution(REQUEST, cache=cache, javas=[java])
    again = BuildRequest(version="4.9.8", refresh="now")
    monkeypatch.setenv("MVN_FAILS", "COMPILATION ERROR")
    with pytest.raises(DistributionError, match=r"building RocketMQ 4\.9\.8 failed") as raised:
        build_distribution(again, cache=cache, javas=[java])
    (log,) = tmp_path.glob("rmqkit-build-*.log")
    assert f"the whole log: {log}" in str(raised.value)
    assert "COMPILATION ERROR" in str(raised.value)
    assert "COMPILATION ERROR" in log.read_text()
    assert find_distribution(cache, "4.9.8") == before
    assert not cache.staging.exists()


def test_a_version_is_only_rebuilt_on_request(machine: Machine, tmp_path: Path) -> None:
    java, cache = machine()
    calls = tmp_path / "mvn.log"

    def built(java: Java = java, *, newer_compiler: bool = True, **more: str) -> bool:
        calls.unlink(missing_ok=True)
        build_distribution(BuildRequest(version="4.9.8", **more), cache=cache, javas=[java])  # type: ignore[arg-type]
        if not calls.exists():
            return False
        for_java_8 = "-Dmaven.compiler.source=8 -Dmaven.compiler.target=8"
        assert {for_java_8 in line for line in calls.read_text().splitlines()} == {newer_compiler}
        return True

    assert built()
    assert not built()
    assert built(refresh="now")
    assert not built()
    other, _ = machine("11.0.2")
    assert built(java=other, newer_compiler=False)


def test_a_full_disk_is_reported(machine: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    java, cache = machine()

    def full(*_: object, **__: object) -> None:
        raise OSError(28, "No space left on device", "rocketmq")

    monkeypatch.setattr(distribution, "publish", full)
    with pytest.raises(MachineError, match=r"could not write to rocketmq: No space left on device") as raised:
        build_distribution(REQUEST, cache=cache, javas=[java])
    assert "free some space" in str(raised.value)
    assert not cache.staging.exists()


BUILDS = """
import sys
from pathlib import Path
from rmqkit.cluster.backends.distribution import build_distribution
from rmqkit.cluster.backends.distribution import Cache
from rmqkit.cluster.backends.docker import BuildRequest
from rmqkit.cluster.backends.java import find_javas
build_distribution(
    BuildRequest(version="4.9.8"), cache=Cache(Path(sys.argv[1])), javas=find_javas(Path(sys.argv[2]))
)
"""


def test_a_killed_build_stops_maven_and_the_next_build_cleans_up(
    machine: Machine, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    java, cache = machine()
    hanging = tmp_path / "hanging"
    monkeypatch.setenv("MVN_HANGS", str(hanging))
    with subprocess.Popen([sys.executable, "-c", BUILDS, str(cache.root), str(java.home)]) as process:
        wait_until(lambda: hanging.is_file() or Pending("not yet"), label="Maven hangs", timeout_s=60)
        wait_until(lambda: hanging.read_text().strip() or Pending("not yet"), label="its number is there", timeout_s=60)
        process.kill()
    pid = int(hanging.read_text())
    wait_until(lambda: not start_time(pid) or Pending("it runs"), label="Maven has ended", timeout_s=60)
    with pytest.raises(DistributionError, match="there is no distribution"):
        find_distribution(cache, "4.9.8")
    assert cache.staging.exists()
    monkeypatch.setenv("MVN_HANGS", "")
    build_distribution(REQUEST, cache=cache, javas=[java])
    assert not cache.staging.exists()


def test_concurrent_builds_run_one_after_the_other(machine: Machine) -> None:
    java, cache = machine()
    output: dict[str, list[str]] = {"4.9.8": [], "other": []}
    requests = [REQUEST, BuildRequest(version="other", source="release", release="4.9.8")]
    failures: list[BaseException] = []

    def build(request: BuildRequest) -> None:
        try:
            build_distribution(request, cache=cache, javas=[java], on_line=output[request.version].append)
        except BaseException as error:  # noqa: BLE001 - looked at below
            failures.append(error)

    with cache.locked():
        threads = [threading.Thread(target=build, args=(request,)) for request in requests]
        for thread in threads:
            thread.start()
        wait_until(lambda: all(output.values()) or Pending("not yet"), label="both wait", timeout_s=60)
        assert all(lines == ["[rmqkit] waiting for another process that is building"] for lines in output.values())
    for thread in threads:
        thread.join(60)
    assert not failures
    assert {find_distribution(cache, version).version for version in output} == {"4.9.8", "other"}


@pytest.mark.parametrize(
    ("version", "compiler", "note"),
    [
        ("4.9.7", 'until [ "$1" = -d ]; do shift; done; : >"$2/Launcher.class"', ""),
        ("store_with_dledger", "echo '1. ERROR in Launcher.java' >&2; exit 1", "published jars of release 4.5.1"),
    ],
    ids=["no sources", "no JDK, and the launcher does not compile"],
)
def test_a_distribution_is_made_of_published_jars_without_a_jdk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, version: str, compiler: str, note: str
) -> None:
    """All files are in the cache already, so nothing is downloaded."""
    cache, listed = Cache(tmp_path / "cache"), []
    for name in ("rocketmq-broker/4.9.7/rocketmq-broker.jar", "dledger/0.3/dledger.jar", "x/4.9.7/rocketmq-all.zip"):
        file = cache.downloads / "org" / name
        file.parent.mkdir(parents=True)
        with zipfile.ZipFile(file, "w") as packed:
            packed.writestr("x/distribution/conf/logback_tools.xml" if name.endswith(".zip") else "A.class", "%d{x}\n")
        listed.append((hashlib.sha256(file.read_bytes()).hexdigest(), f"org/{name}"))
    (tmp_path / "list").write_text("".join(f"{digest} {path}\n" for digest, path in listed))
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setattr(distribution, "jar_list", lambda _release: tmp_path / "list")
    monkeypatch.setattr(distribution, "COMPILER", listed[1])
    java = fake_java(tmp_path / "jre", "1.8.0", program=f"#!/bin/sh\n{compiler}\n", jdk=False)
    made = build_distribution(BuildRequest(version=version), cache=cache, javas=[java])
    assert sorted(file.name for file in (made.home / "lib").iterdir()) == ["dledger.jar", "rocketmq-broker.jar"]
    assert "UTC" in (made.home / "conf" / "logback_tools.xml").read_text()
    assert str(made.info).startswith(f"{version}: RocketMQ 4.9.7 from its published jars, DLedger 0.3")
    if note:
        assert note in made.info.note
        with pytest.raises(DistributionError, match=r"launcher: no: 1\. ERROR in Launcher\.java"):
            _ = made.launcher
    else:
        with zipfile.ZipFile(made.launcher) as packed:
            assert packed.namelist() == ["Launcher.class"]


# ---- bad input ---------------------------------------------------------------------------------------------------


def test_options_for_images_are_refused(machine: Machine) -> None:
    java, cache = machine()
    for name in ("build_image", "runtime_image", "network", "tag"):
        with pytest.raises(UsageError, match=f"--{name.replace('_', '-')} only applies to Docker images"):
            build_distribution(BuildRequest(version="4.9.8", **{name: "x"}), cache=cache, javas=[java])
    with pytest.raises(UsageError, match="needs Docker"):
        build_distribution(BuildRequest(version="image:apache/rocketmq:5.5.0"), cache=cache, javas=[java])


def test_a_missing_maven_git_or_jdk_is_reported_before_the_build(
    machine: Machine, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    java, cache = machine()
    with pytest.raises(JavaError, match=r"no JDK on this machine builds RocketMQ 4\.9\.8"):
        build_distribution(REQUEST, cache=cache, javas=[fake_java(tmp_path / "jre", "17", jdk=False)])
    monkeypatch.setenv("PATH", str(java.home))
    with pytest.raises(DistributionError, match="there is no `mvn` in the PATH"):
        build_distribution(REQUEST, cache=cache, javas=[java])
    monkeypatch.setenv("PATH", str(tmp_path / "tools"))
    with pytest.raises(DistributionError, match="there is no `git` in the PATH"):
        build_distribution(BuildRequest(version="develop"), cache=cache, javas=[java])
    assert not cache.root.exists()


@pytest.fixture
def no_git(machine: Machine, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> tuple[Java, Cache]:
    """A machine with all system tools except git."""
    few = tmp_path / "few"
    few.mkdir()
    for folder in ("/bin", "/usr/bin"):
        for program in Path(folder).iterdir():
            if program.name != "git" and not (few / program.name).exists():
                (few / program.name).symlink_to(program)
    monkeypatch.setenv("PATH", f"{tmp_path / 'tools'}:{few}")
    return machine(cache="cache")


def test_without_git_the_default_version_falls_back_to_a_release(no_git: tuple[Java, Cache]) -> None:
    java, cache = no_git
    lines: list[str] = []
    made = build_distribution(
        BuildRequest(version="store_with_dledger"), cache=cache, javas=[java], on_line=lines.append
    )
    note = "there is no git in the PATH; building the source release 4.5.1 instead"
    assert [line for line in lines if "git" in line] == [f"[rmqkit] NOTE: {note}"]
    assert made.info.note == note
    assert (made.info.facts["source"], made.info.facts["rocketmq_ref"]) == ("release", "4.5.1")


@pytest.mark.parametrize(
    ("last", "hint"),
    [
        ("COMPILATION ERROR", ""),
        ("x.jar: No space left on device", "RMQKIT_CACHE"),
        ("PKIX path building failed", "RMQKIT_CA_BUNDLE"),
        ("Could not transfer artifact a:b", "--maven-settings"),
    ],
)
def test_a_failure_shows_the_last_lines_and_a_matching_hint(tmp_path: Path, last: str, hint: str) -> None:
    lines = [*(f"line {number}" for number in range(100)), last]
    error = build_failure(DistributionError, "RocketMQ x", lines, log=tmp_path / "log")
    assert error.details[-1] == last
    assert len(error.details) <= 10
    assert hint in error.hint
    assert bool(error.hint) is bool(hint)
