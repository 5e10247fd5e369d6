"""RocketMQ built on this machine for clusters of plain processes: the cache, the build, and the result.

A distribution is a folder with ``rocketmq/`` (``lib`` and ``conf``) and ``BUILD-INFO.json``. The build runs the scripts
of the image's build (``images/rocketmq/build``) with this machine's Maven and JDK, so both produce the same files. That
needs Linux; published jars need only Java. rmqkit's own Java programs are compiled on first use.
"""

from __future__ import annotations

import base64
import errno
import hashlib
import json
import logging
import os
import re
import shlex
import shutil
import ssl
import subprocess
import sys
import tempfile
import threading
import urllib.error
import urllib.request
import zipfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from http.client import HTTPException
from pathlib import Path
from queue import Empty, SimpleQueue
from typing import Final
from urllib.parse import unquote, urlsplit
from xml.etree import ElementTree as ET

from rmqkit.clock import unix_s
from rmqkit.cluster.backends.java import LISTEN_ON, Java, jvm_locale, pick_java, required_java, without_jdk
from rmqkit.cluster.backends.logback import edit_log_configuration
from rmqkit.cluster.build import (
    DISK_FULL,
    NO_REPOSITORY,
    BuildInfo,
    BuildLog,
    BuildRequest,
    Sources,
    SparseProgress,
    build_failure,
    check_git_ref,
    checksum_of,
    dockerfile_defaults,
    failure_hint,
    own_files,
    stage_checkout,
    tag_of,
)
from rmqkit.cluster.locks import try_file_lock, wait_for_lock
from rmqkit.cluster.spec.versions import NO_SOURCE_RELEASE, vulnerabilities
from rmqkit.errors import DistributionError, ImageError, MachineError, UsageError
from rmqkit.resources import images_dir, replacing, temp_prefix
from rmqkit.settings import Settings
from rmqkit.system.signals import signals_deferred

logger = logging.getLogger(__name__)


FORMAT: Final = "v1"
"""The version of the cache's layout."""


@dataclass(frozen=True, slots=True)
class Cache:
    """rmqkit's cache folder: RMQKIT_CACHE, or ``rmqkit`` in XDG_CACHE_HOME or ``~/.cache``."""

    root: Path

    @classmethod
    def at(cls, root: Path | None) -> Cache:
        """Return the cache in ``root``, by default the user's. Raises MachineError if the user has no home folder."""
        if root is not None:
            return cls(root)
        base = os.environ.get("XDG_CACHE_HOME", "")
        # The XDG specification says to ignore relative paths.
        if Path(base).is_absolute():
            return cls(Path(base) / "rmqkit")
        try:
            return cls(Path.home() / ".cache" / "rmqkit")
        except RuntimeError as error:
            raise MachineError(
                "this user has no home folder for rmqkit's builds",
                hint="set RMQKIT_CACHE to a folder",
            ) from error

    @property
    def distributions(self) -> Path:
        """The folders of distributions. Their names have the version and the time of the build."""
        return self.root / FORMAT / "distributions"

    @property
    def downloads(self) -> Path:
        """The local Maven repository. It is not the user's, because builds install and remove artifacts."""
        return self.root / FORMAT / "maven"

    @property
    def clusters(self) -> Path:
        """The folders of clusters of plain processes."""
        return self.root / FORMAT / "runs"

    @property
    def listen_on(self) -> Path:
        """The folder of the class ``ListenOn``, compiled from its current source."""
        return self.root / FORMAT / "classes" / checksum_of(_listen_on_sources())

    @property
    def staging(self) -> Path:
        """The folder of the current build."""
        return self.root / FORMAT / "building"

    @contextmanager
    def locked(self) -> Iterator[None]:
        """Exclude the builds of other processes of this user."""
        (self.root / FORMAT).mkdir(parents=True, exist_ok=True)
        with wait_for_lock(lambda: try_file_lock(self.root / FORMAT / "build.lock"), label=f"build in {self.root}"):
            yield


@contextmanager
def disk_errors(folder: Path) -> Iterator[None]:
    """Turn errors of the file system, such as a full disk, into a MachineError."""
    try:
        yield
    except OSError as error:
        full = error.errno in (errno.ENOSPC, errno.EDQUOT)
        raise MachineError(
            f"could not write to {error.filename or folder}: {error.strerror}",
            hint=DISK_FULL if full else "check its owner, or set RMQKIT_CACHE to another folder",
        ) from error


INFO_FILE: Final = "BUILD-INFO.json"
IN_USE_LOCK: Final = "in-use.lock"
"""Clusters hold a shared lock on this file, so that a new build does not remove their distribution."""


@dataclass(frozen=True, slots=True)
class Distribution:
    """A complete distribution: its version, its folder, and what it was built from."""

    version: str
    folder: Path
    info: BuildInfo

    @property
    def home(self) -> Path:
        """RocketMQ's ROCKETMQ_HOME, with ``lib`` and ``conf``."""
        return self.folder / "rocketmq"

    @property
    def is_vulnerable(self) -> bool:
        """Whether its servers need the agent that refuses dangerous changes of their configuration."""
        return bool(vulnerabilities(self.info.rocketmq_version.partition("-")[0]))


def find_distribution(cache: Cache, version: str) -> Distribution:
    """Return the newest distribution of a version. Raises DistributionError if it was not built yet."""
    folders = folders_of(cache, version)
    if not folders:
        raise DistributionError(
            f"there is no distribution of version {version} for processes",
            hint=f"build it from source: {_build_command(version)}",
        )
    try:
        info = BuildInfo.parse((folders[-1] / INFO_FILE).read_bytes())
    except (OSError, ImageError) as error:
        raise DistributionError(f"{folders[-1]}: {error}", hint=f"build it again: {_build_command(version)}") from error
    return Distribution(version, folders[-1], info)


def folders_of(cache: Cache, version: str) -> list[Path]:
    """Return the folders of a version's distributions, the newest last."""
    return sorted(cache.distributions.glob(f"{tag_of(version)}@*"))


def _build_command(version: str) -> str:
    return f"rmqkit build --backend process {version}"


def publish(cache: Cache, version: str, folder: Path) -> Distribution:
    """Make a finished folder the distribution of a version. Remove older ones, unless a cluster runs from them."""
    now = datetime.fromtimestamp(unix_s(), tz=UTC).strftime("%Y%m%dT%H%M%S%fZ")
    cache.distributions.mkdir(parents=True, exist_ok=True)
    folder.rename(cache.distributions / f"{tag_of(version)}@{now}")
    for older in folders_of(cache, version)[:-1]:
        with suppress(OSError), try_file_lock(older / IN_USE_LOCK):
            shutil.rmtree(older, ignore_errors=True)
    return find_distribution(cache, version)


BUILT_FROM_FILE: Final = "BUILT-FROM"
MIN_FREE_BYTES: Final = 32 << 20
"""If a build fails with less free space than this, the full disk is reported as the reason."""


def build_distribution(
    request: BuildRequest,
    *,
    cache: Cache,
    javas: Sequence[Java],
    only_if_missing: bool = False,
) -> Distribution:
    """Build a version from source with this machine's Maven and JDK, or from published jars, and put it into the cache.

    If another process is building, this waits for it. ``only_if_missing`` is for a cluster that waits to start: it uses
    an existing distribution, whatever that was built from, and otherwise prefers published jars to compiling.

    Raises UsageError for options that only images have, JavaError if no JDK is suitable, and DistributionError if Maven
    or git is missing or the build fails. A failed build changes nothing, and the error names a file with its whole
    output.
    """
    _refuse_image_options(request)
    sources = request.sources()
    published, note = _release_from_jars(sources, javas, prefer_jars=only_if_missing)
    if not published and not _builds_from_source():
        raise DistributionError(
            f"version {request.version} must be built from source, which needs Linux",
            hint=f"use a version with published jars ({', '.join(without_jdk())}), or Docker (--backend docker)",
        )
    required = required_java(request.version, published or (sources.release if sources.kind == "release" else ""))
    java = pick_java(javas, required, build=not published)
    maven = "" if published else _find_program("mvn", "apt-get install maven")
    if sources.kind == "git" and not sources.fallback:
        _find_program("git", "apt-get install git")
    key = _cache_key(request, {**request.arguments(), "JARS": published}, java)
    with disk_errors(cache.root), cache.locked():
        _remove(cache.staging)  # left by a killed build
        if only_if_missing and folders_of(cache, request.version):
            return find_distribution(cache, request.version)
        existing = _built_before(cache, request, key)
        if existing is not None:
            logger.info("nothing has changed since %s was built", existing.folder.name)
            return existing
        check_git_ref(request)
        cache.downloads.mkdir(exist_ok=True)
        try:
            if not published:
                try:
                    folder = _from_source(request, cache=cache, java=java, maven=maven)
                except DistributionError as error:
                    if not sources.fallback:
                        raise
                    # The release has failed too, so this machine's JDK or Maven is probably the cause.
                    published = sources.fallback
                    note = _jars_note(sources, error.what)
            if published:
                folder = _from_jars(published, request, note=note, cache=cache, java=java)
            (folder / BUILT_FROM_FILE).write_text(f"{key}\n", encoding="ascii")
            return publish(cache, request.version, folder)
        finally:
            _remove(cache.staging)


def _refuse_image_options(request: BuildRequest) -> None:
    for name in ("build_image", "runtime_image", "network", "tag"):
        if getattr(request, name):
            raise UsageError(
                f"--{name.replace('_', '-')} only applies to Docker images",
                hint="leave it out, or use --backend docker",
            )
    if request.from_image:
        raise UsageError(f"version {request.version} needs Docker", hint="use --backend docker")


def _builds_from_source() -> bool:
    return sys.platform == "linux"


def _release_from_jars(sources: Sources, javas: Sequence[Java], *, prefer_jars: bool) -> tuple[str, str]:
    """Return the release whose published jars are used instead of its sources, or "", and a note if it needs one.

    Some releases have no sources. Others are used as jars with ``prefer_jars``, or if this machine cannot build them.
    """
    release = sources.release if sources.kind == "release" else sources.fallback
    has_jdk = any(not required_java(release).unsupported_reason(java, build=True) for java in javas)
    can_build = _builds_from_source() and has_jdk and shutil.which("mvn") is not None
    compiles = can_build and not prefer_jars and release not in NO_SOURCE_RELEASE
    if compiles or not jar_list(release).is_file():
        return "", ""
    if not sources.fallback:
        return release, ""
    if can_build:
        return release, _jars_note(sources, f"to compile it, run `{_build_command(sources.ref)}`")
    needs = "Maven and a suitable JDK" if _builds_from_source() else "Linux"
    return release, _jars_note(sources, f"building it needs {needs}")


def _jars_note(sources: Sources, reason: str) -> str:
    return f"using the published jars of release {sources.fallback} instead of the branch {sources.ref}: {reason}"


def _from_jars(release: str, request: BuildRequest, *, note: str, cache: Cache, java: Java) -> Path:
    folder = cache.staging / "distribution"
    home = folder / "rocketmq"
    jvm_locale(cache.root, java.home)  # refuse unusable folders before the download
    facts = unpack_jars(release, home, request=request, downloads=cache.downloads)
    for file in (home / "conf").iterdir():
        edit_log_configuration(file)
    notes = "; ".join(filter(None, (note, facts.get("note"))))
    info = {"version": request.version, **facts, "note": notes}
    (folder / INFO_FILE).write_text(json.dumps(info, indent=2), encoding="utf-8")
    return folder


def _maven_settings(options: BuildRequest | Settings) -> Path:
    own = os.path.expanduser("~/.m2/settings.xml")  # noqa: PTH111 - pathlib raises where there is no home
    return options.maven_settings or Path(own)


def _run_script(name: str, *arguments: Path, environment: Mapping[str, str]) -> str:
    command: list[str | Path] = ["sh", images_dir() / "rocketmq" / "build" / name, *arguments]
    result = subprocess.run(command, capture_output=True, encoding="utf-8", env=environment, timeout=60, check=False)
    if result.returncode != 0:
        raise DistributionError(f"{name} failed", details=result.stderr.splitlines()[-10:], hint="is the disk full?")
    return result.stdout


def _cache_key(request: BuildRequest, arguments: Mapping[str, str], java: Java) -> str:
    """Return a checksum of the build's inputs: the arguments, the version of Java and the build's scripts.

    As with Docker's cache, changes in remote repositories are not detected. Returns "" for a local checkout, whose
    files are not checked.
    """
    if request.checkout is not None:
        return ""
    inputs = {**arguments, "JAVA": java.version, "REFRESH": ""}
    files = own_files("build") | own_files("jars")
    del files["java.sh"]  # it compiles rmqkit's programs, not RocketMQ
    return checksum_of(files | {name: value.encode() for name, value in inputs.items()})


def _built_before(cache: Cache, request: BuildRequest, key: str) -> Distribution | None:
    """Return the result of an earlier build with the same key, if it is complete."""
    if request.refresh or not key:
        return None
    try:
        distribution = find_distribution(cache, request.version)
    except DistributionError:
        return None
    built_from = distribution.folder / BUILT_FROM_FILE
    return distribution if built_from.is_file() and built_from.read_text(encoding="ascii").strip() == key else None


def _find_program(name: str, fix: str) -> str:
    path = shutil.which(name)
    if path is None:
        raise DistributionError(
            f"there is no `{name}` in the PATH, which the build needs",
            hint=f"install it (Debian and Ubuntu: {fix}), use a version that does not need it "
            f"({', '.join(without_jdk())}), or build an image (--backend docker)",
        )
    return path


def _remove(folder: Path) -> None:
    with signals_deferred():
        shutil.rmtree(folder, ignore_errors=True)


def _from_source(request: BuildRequest, *, cache: Cache, java: Java, maven: str) -> Path:
    """Make the folder of a distribution from source, below a folder with the same layout as the image's build."""
    staging = cache.staging
    staging.mkdir(mode=0o700)  # Maven's settings may contain the password of a proxy
    for name in ("bin", "checkout", "meta", "out", "run/rmqkit", "run/secrets", "src", "var/cache"):
        (staging / name).mkdir(parents=True)
    links = {
        "rmqkit": images_dir() / "rocketmq",
        "run/secrets/ca_bundle": request.ca_bundle.absolute() if request.ca_bundle else None,
        "run/secrets/maven_settings": _maven_settings(request).absolute(),
        "var/cache/rmqkit-m2": cache.downloads,
    }
    for name, target in links.items():
        if target is not None:
            (staging / name).symlink_to(target)
    # javac cannot compile for Java 6 since version 12, nor for Java 7 since 20, but old poms of DLedger ask for them. A
    # property on the command line overrides the pom.
    options = "" if java.major < 12 else "-Dmaven.compiler.source=8 -Dmaven.compiler.target=8 "
    wrapper = staging / "bin" / "mvn"
    wrapper.write_text(f'#!/bin/sh\nexec {shlex.quote(maven)} {options}"$@"\n', encoding="utf-8")
    wrapper.chmod(0o755)
    if request.checkout is not None:
        stage_checkout(request.checkout, staging / "checkout")
    with tempfile.TemporaryDirectory(prefix=temp_prefix()) as link_folder, BuildLog() as log:
        # The scripts reach the folder through a link, because they need a path without spaces.
        root = Path(link_folder) / "work"
        root.symlink_to(staging, target_is_directory=True)
        environment = {
            **os.environ,
            **jvm_locale(cache.root, java.home, images_dir(), root),
            **dockerfile_defaults(),
            **request.arguments(),
            "JAVA_HOME": str(java.home),
            "PATH": os.pathsep.join([f"{root}/bin", str(java.home / "bin"), os.environ.get("PATH", os.defpath)]),
            "RMQKIT_ROOT": str(root),
        }
        for stage in ("fetch", "compile"):
            if _run_stage(stage, root, log, environment=environment) != 0:
                if shutil.disk_usage(staging).free < MIN_FREE_BYTES:  # Maven cannot write this to its log
                    log.add("[ERROR] No space left on device")
                raise build_failure(DistributionError, f"RocketMQ {request.version}", log.last_lines, log=log.keep())
    return _collect(staging, request.version, environment=environment)


def _run_stage(name: str, root: Path, log: BuildLog, *, environment: Mapping[str, str]) -> int:
    temporary = root / "run" / "rmqkit"
    shutil.rmtree(temporary)
    temporary.mkdir()
    return log.run(["sh", f"{root}/rmqkit/build/{name}.sh"], cwd=root, env=environment)


def _collect(staging: Path, version: str, *, environment: Mapping[str, str]) -> Path:
    """Collect the files of the distribution in one folder, write its build information, and return the folder."""
    out = staging / "out"
    folder = staging / "distribution"
    folder.mkdir()
    (out / "rocketmq").rename(folder / "rocketmq")
    own = staging / "meta" / "own.env"
    own.write_text(f"version={version}\n", encoding="utf-8")
    notes = [staging / "meta" / "source.env", out / "build.env", own]
    text = _run_script("build-info.sh", *notes, environment=environment)
    (folder / INFO_FILE).write_text(text, encoding="utf-8")
    return folder


# ---- published jars: for a quick first run, for releases without sources, and for machines without Maven or a JDK

MAVEN_CENTRAL: Final = "https://repo.maven.apache.org/maven2"
COMPILER: Final = (
    "ac0ba5876eaf7ebb47749a0d1be179c51f194b9dd0b875d1c09e1b530f5a2db5",
    "org/eclipse/jdt/ecj/3.26.0/ecj-3.26.0.jar",
)
"""The checksum and path of Eclipse's compiler, which compiles the launcher where there is no javac. Later releases
need Java 11."""
_PARALLEL_DOWNLOADS: Final = 8
_DOWNLOAD_ATTEMPTS: Final = 3
_DOWNLOAD_TIMEOUT_S: Final = 30.0


def jar_list(release: str) -> Path:
    """Return the path of a release's list, which exists only for some releases.

    Each line is a SHA-256 checksum and a path in a Maven repository. ``scripts/pin-jars`` writes these lists.
    """
    return images_dir() / "rocketmq" / "jars" / release


@dataclass(frozen=True, slots=True)
class Repository:
    """A Maven repository that has the content of Maven Central. ``login`` is ``user:password``; ``url`` has none."""

    url: str = MAVEN_CENTRAL
    login: str = field(default="", repr=False)

    @classmethod
    def configured(cls, settings: Path) -> Repository:
        """Return the mirror of Maven Central in Maven's ``settings.xml``, with its user and password, if it has one.

        Raises DistributionError if the file is not valid.
        """
        try:
            content = settings.read_bytes()
            declared = re.match(rb"<\?xml[^>]*encoding=.([\w-]+)", content)  # the parser itself cannot read GBK
            root = ET.fromstring(content.decode(declared[1].decode()) if declared else content)  # noqa: S314 - own file
        except FileNotFoundError:
            return cls()
        except (OSError, ET.ParseError, ValueError, LookupError) as error:
            raise DistributionError(f"{settings} cannot be read: {error}", hint="fix or remove the file") from error
        for mirror in root.iterfind("{*}mirrors/{*}mirror"):
            names = [name.strip() for name in _text(mirror, "mirrorOf").split(",")]
            if {"*", "external:*", "central"} & set(names) and "!central" not in names:
                url, login = _split_login(_text(mirror, "url"))
                if _origin(url) is None or not re.fullmatch(r"[!-~]+", url):
                    raise DistributionError(  # without the URL, which may contain a password anywhere
                        f"{settings}: the mirror {_text(mirror, 'id')!r} has no valid URL",
                        hint="write it as https://host/path, with special characters percent-encoded, and set each "
                        "variable that it uses as ${env.NAME}",
                    )
                for server in root.iterfind("{*}servers/{*}server"):
                    if _text(server, "id") == _text(mirror, "id"):
                        return cls(url, f"{_text(server, 'username')}:{_text(server, 'password')}")
                return cls(url, login)
        return cls()


def _split_login(url: str) -> tuple[str, str]:
    """Return a mirror's URL without its login, and the login. Both are empty if the URL is invalid."""
    if url.startswith("file:/"):
        return url, ""
    parts = re.fullmatch(r"(?P<scheme>https?://)(?:(?P<login>[^/]*)@)?(?P<rest>[^/@]+[^@]*)", url)
    if parts is None:
        return "", ""
    return parts["scheme"] + parts["rest"], unquote(parts["login"] or "")


def _origin(url: str) -> tuple[str, str | None, int] | None:
    """Return the scheme, host and port of a URL; None if it is invalid."""
    with suppress(ValueError):
        parts = urlsplit(url)
        return parts.scheme, parts.hostname, parts.port or (443 if parts.scheme == "https" else 80)
    return None


class _Login(urllib.request.BaseHandler):
    """Adds the login to requests for the repository's own host, but not to those that it redirects elsewhere.

    Downloads use urllib, because requests ignores the system's certificates, cannot read ``file:`` mirrors, and
    replaces the login with that of ``~/.netrc`` after a redirect.
    """

    def __init__(self, repository: Repository) -> None:
        self._repository = repository

    def http_request(self, request: urllib.request.Request) -> urllib.request.Request:
        if self._repository.login and _origin(request.full_url) == _origin(self._repository.url):
            login = base64.b64encode(os.fsencode(self._repository.login)).decode()
            request.add_unredirected_header("Authorization", f"Basic {login}")
        return request

    https_request = http_request


def _text(element: ET.Element, name: str) -> str:
    text = (element.findtext(f"{{*}}{name}") or "").strip()
    return re.sub(r"\$\{env\.(\w+)\}", lambda match: os.environ.get(match[1], ""), text)


def download(
    files: Mapping[str, str],
    *,
    into: Path,
    repository: Repository,
    ca_bundle: Path | None,
) -> None:
    """Download files of a Maven repository, several at once, unless they are there already.

    ``files`` has the SHA-256 checksum of each path. Raises DistributionError.
    """
    context = _tls_context(ca_bundle)
    opener = urllib.request.build_opener(urllib.request.HTTPSHandler(context=context), _Login(repository))
    missing = [path for path, digest in files.items() if not _has_checksum(into / path, digest)]
    waiting: SimpleQueue[str] = SimpleQueue()
    results: SimpleQueue[tuple[str, bytes] | Exception] = SimpleQueue()
    stopped = threading.Event()
    progress = SparseProgress()

    def work() -> None:
        try:
            while not stopped.is_set():
                path = waiting.get_nowait()
                results.put((path, _download(opener, f"{repository.url.rstrip('/')}/{path}", files[path], stopped)))
        except Empty:
            pass
        except Exception as error:  # noqa: BLE001 - the caller's thread raises it
            results.put(error)

    for path in missing:
        waiting.put(path)
    try:
        # A blocked download cannot be cancelled, so nothing waits for these threads, and they write no files.
        # The list keeps them alive: Python ignores a Ctrl-C that arrives while it disposes of a thread.
        threads = [
            threading.Thread(target=work, name="rmqkit-download", daemon=True) for _ in range(_PARALLEL_DOWNLOADS)
        ]
        for thread in threads:
            thread.start()
        for number in range(len(files) - len(missing) + 1, len(files) + 1):
            result = _next_result(results)
            if isinstance(result, Exception):
                raise result
            path, content = result
            file = into / path
            file.parent.mkdir(parents=True, exist_ok=True)
            with replacing(file) as unfinished:
                unfinished.write_bytes(content)
            progress.log(f"file {number} of {len(files)}: {file.name}")
    finally:
        stopped.set()


def _next_result(results: SimpleQueue[tuple[str, bytes] | Exception]) -> tuple[str, bytes] | Exception:
    while True:
        with suppress(Empty):  # a signal that another thread receives would not end a wait without a timeout
            return results.get(timeout=0.2)


def _tls_context(ca_bundle: Path | None) -> ssl.SSLContext:
    context = ssl.create_default_context()
    if ca_bundle is not None:
        try:
            context.load_verify_locations(ca_bundle)
        except OSError as error:
            reason = "it contains no valid certificate" if isinstance(error, ssl.SSLError) else error.strerror
            raise UsageError(
                f"the CA bundle {ca_bundle} cannot be used: {reason}",
                hint="name a PEM file with certificates in --ca-bundle or RMQKIT_CA_BUNDLE",
            ) from error
    return context


def _has_checksum(file: Path, digest: str) -> bool:
    return file.is_file() and hashlib.sha256(file.read_bytes()).hexdigest() == digest


def _download(opener: urllib.request.OpenerDirector, url: str, digest: str, stopped: threading.Event) -> bytes:
    for attempt in range(1, _DOWNLOAD_ATTEMPTS + 1):
        try:
            with opener.open(url, timeout=_DOWNLOAD_TIMEOUT_S) as answer:
                content: bytes = answer.read()
            break
        except (OSError, HTTPException, ValueError) as error:
            refused = isinstance(error, urllib.error.HTTPError) and error.code < 500
            if refused or attempt == _DOWNLOAD_ATTEMPTS or stopped.is_set():
                hint = failure_hint(str(error)) or NO_REPOSITORY
                raise DistributionError(f"{url} cannot be downloaded: {error}", hint=hint) from error
    received = hashlib.sha256(content).hexdigest()
    if received != digest:
        raise DistributionError(
            f"{url} does not have the expected checksum",
            details=[f"expected: sha256:{digest}", f"received: sha256:{received}"],
            hint="does the mirror answer with a login page, or serve modified files?",
        )
    return content


def unpack_jars(release: str, home: Path, *, request: BuildRequest, downloads: Path) -> Mapping[str, str]:
    """Put the jars of a release into ``home/lib`` and its log configuration into ``home/conf``.

    Returns their entries for the build information.
    """
    repository = Repository.configured(_maven_settings(request))
    text = jar_list(release).read_bytes()
    files = {path: digest for digest, path in (line.split() for line in text.decode().splitlines())}
    logger.info("downloading the published files of RocketMQ %s", release)
    download(
        {**files, COMPILER[1]: COMPILER[0]},
        into=downloads,
        repository=repository,
        ca_bundle=request.ca_bundle,
    )
    (home / "lib").mkdir(parents=True)
    (home / "conf").mkdir()
    for path in files:
        if path.endswith(".jar"):
            # Windows cannot remove any link to a file that a running broker has open.
            place = shutil.copyfile if sys.platform == "win32" else os.link
            place(downloads / path, home / "lib" / Path(path).name)
        for name, content in _log_configuration(downloads / path):
            (home / "conf" / name).write_bytes(content)
    versions = {artifact: version for *_, artifact, version, _ in (path.split("/") for path in files)}
    line = release.rpartition(".")[0]
    others = {
        name.removeprefix("rocketmq-"): version
        for name, version in versions.items()
        if name.startswith("rocketmq-") and name != "rocketmq-all" and version != release and version.startswith(line)
    }
    note = f"{release} was not published completely; from {', '.join(sorted(set(others.values())))}: {' '.join(others)}"
    return {
        "source": "jars",
        "rocketmq_version": versions["rocketmq-broker"],
        "rocketmq_ref": release,
        "rocketmq_checksum": f"sha256:{hashlib.sha256(text).hexdigest()}",
        "dledger_version": versions["dledger"],
        "dledger_source": "central",
        "note": note if others else "",
    }


def _log_configuration(archive: Path) -> Iterator[tuple[str, bytes]]:
    """Yield the name and content of each Logback file: 5.x has them in its jars, 4.x only in the source release."""
    if archive.name.startswith("rocketmq-"):
        with zipfile.ZipFile(archive) as packed:
            for name in packed.namelist():
                if re.search(r"^rmq\.\w+\.logback\.xml$|/distribution/conf/logback_\w+\.xml$", name):
                    yield Path(name).name, packed.read(name)


# ---- rmqkit's Java programs: each result is named after the checksum of its sources, so none is ever outdated


def fetch_compiler(cache: Cache) -> Path:
    """Return the compiler's jar, which is downloaded on first use."""
    return _fetch_jar(cache, *COMPILER)


def _fetch_jar(cache: Cache, digest: str, path: str) -> Path:
    """Return a published jar. If it is missing, download it with the environment's CA bundle and Maven settings."""
    jar = cache.downloads / path
    if not _has_checksum(jar, digest):
        names = ("_CA_BUNDLE", "SSL_CERT_FILE", "_MAVEN_SETTINGS")  # options may have replaced other, invalid variables
        settings = Settings.read(environ={name: value for name, value in os.environ.items() if name.endswith(names)})
        download(
            {path: digest},
            into=cache.downloads,
            repository=Repository.configured(_maven_settings(settings)),
            ca_bundle=settings.ca_bundle,
        )
    return jar.absolute()


def _listen_on_sources() -> dict[str, bytes]:
    files = own_files("java/listen_on")
    if sys.platform != "linux":
        del files["BindHook.java"]
    return files


def compile_listen_on(cache: Cache, java: Java) -> Path:
    """Return the folder of the class ``ListenOn``, which is compiled on first use. Raises DistributionError.

    One class serves all distributions and all Javas.
    """
    if not cache.listen_on.is_dir():
        hint = "select another Java with RMQKIT_JAVA, or use Docker (--backend docker)"
        files = _listen_on_sources()
        with _compiled(LISTEN_ON, files, cache=cache, java=java, hint=hint) as classes, suppress(OSError):
            classes.rename(cache.listen_on)  # fails if another process was faster
    return cache.listen_on


def compile_fixes(distribution: Distribution, *, cache: Cache, java: Java) -> Path:
    """Return the Java agent with the fixes. Raises DistributionError."""
    return compile_agent("fixes", distribution, cache=cache, java=java)


def compile_agent(name: str, distribution: Distribution, *, cache: Cache, java: Java) -> Path:
    """Return the jar of a Java agent, and add Byte Buddy to the distribution. Raises DistributionError."""
    digest, path = own_files("java/fixes")["byte-buddy.sha256"].decode().split()
    library = distribution.home / "lib" / "byte-buddy.jar"
    if not _has_checksum(library, digest):
        with replacing(library) as unfinished:
            shutil.copy(_fetch_jar(cache, digest, path), unfinished)
    return compile_program(name, distribution, cache=cache, java=java)


def compile_program(name: str, distribution: Distribution, *, cache: Cache, java: Java, hint: str = "") -> Path:
    """Return the jar of the folder ``images/rocketmq/java/NAME``, compiled against a distribution on first use.

    The jar also has the modules common and launcher. Raises DistributionError with the ``hint``.
    """
    files = own_files("java/common") | own_files("java/launcher") | own_files(f"java/{name}")
    jar = distribution.folder / f"{name}-{checksum_of(files)}.jar"
    if not jar.is_file():
        libraries = os.pathsep.join(map(str, sorted(distribution.home.absolute().glob("lib/*.jar"))))
        with _compiled(name, files, "-cp", libraries, cache=cache, java=java, hint=hint) as classes:
            if (classes / "rmqkit/fixes/Weaver.class").is_file():
                weave = [str(java.executable), "-cp", f".{os.pathsep}{libraries}", "rmqkit.fixes.Weaver", "."]
                _run_build_step(weave, name, classes, java=java, hint=hint)
            packed = Path(shutil.make_archive(str(classes), "zip", classes))
            with suppress(FileExistsError):  # another process was faster
                packed.rename(jar)
    return jar


@contextmanager
def _compiled(
    name: str, files: Mapping[str, bytes], *options: str, cache: Cache, java: Java, hint: str
) -> Iterator[Path]:
    """Yield a temporary folder in the cache with the ``files`` and their classes.

    The image's ``java.sh`` cannot do this, because it needs a shell and a JDK.
    """
    if java.jdk:
        compiler = [str(java.compiler), "-J-XX:TieredStopAtLevel=1", "-XDignore.symbol.file"]
    else:
        compiler = [str(java.executable), "-XX:TieredStopAtLevel=1", "-jar", str(fetch_compiler(cache))]
    compiler += ["-source", "8", "-target", "8", "-nowarn", "-proc:none", "-encoding", "UTF-8", "-d", "."]
    cache.listen_on.parent.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(dir=cache.listen_on.parent) as folder:
        classes = Path(folder, "classes")
        for path, content in files.items():
            (classes / path).parent.mkdir(parents=True, exist_ok=True)
            (classes / path).write_bytes(content)
        sources = [path for path in files if path.endswith(".java")]
        _run_build_step([*compiler, *options, *sources], name, classes, java=java, hint=hint)
        yield classes


def _run_build_step(command: Sequence[str], name: str, classes: Path, *, java: Java, hint: str) -> None:
    environment = os.environ | jvm_locale(str(classes.parent), java.home)
    result = subprocess.run(command, cwd=classes, env=environment, capture_output=True, errors="replace", check=False)
    if result.returncode != 0:
        lines = (result.stdout + result.stderr).splitlines()
        raise DistributionError(f"{java} cannot compile rmqkit's {name}", details=lines[:10], hint=hint)
