"""RocketMQ builds: requests, build information and progress output."""

import difflib
import hashlib
import json
import logging
import os
import re
import shutil
import subprocess
import tempfile
import time
from collections import deque
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import takewhile
from pathlib import Path
from typing import Any, Final, NamedTuple

from rmqkit.cluster.spec.versions import unavailable_reason
from rmqkit.errors import ImageError, RmqkitError, UsageError, without_secrets
from rmqkit.resources import Closing, images_dir, keep_log, temp_prefix
from rmqkit.settings import DEFAULT_VERSION
from rmqkit.system.processes import GuardedProcess

logger = logging.getLogger(__name__)


BUILD_INFO_PATH = "/opt/rocketmq/BUILD-INFO.json"


@dataclass(frozen=True, slots=True)
class BuildInfo:
    """The sources of an image or a distribution, as recorded in its ``BUILD-INFO.json``."""

    version: str
    source: str
    rocketmq_version: str
    dledger_version: str
    facts: dict[str, Any]

    @classmethod
    def parse(cls, raw: bytes) -> BuildInfo:
        """Parse the file. Raises ImageError if it is invalid."""
        names = ("version", "source", "rocketmq_version", "dledger_version")
        try:
            facts = json.loads(raw)
            return cls(**{name: str(facts[name]) for name in names}, facts=facts)
        except (ValueError, KeyError, TypeError) as error:
            raise ImageError(
                f"{BUILD_INFO_PATH} of the image is not readable: {error!r}", hint="build it again: rmqkit build"
            ) from error

    @property
    def short(self) -> str:
        """A short name for test ids: the version, the release number if it differs, and the commit of a git build."""
        release = "" if self.version == self.rocketmq_version else f"={self.rocketmq_version}"
        commit = "" if self.source == "release" else str(self.facts.get("rocketmq_commit") or "")
        return f"{self.version}{release}{'+' if commit else ''}{commit[:7]}"

    @property
    def note(self) -> str:
        """Why the build differs from the version that was asked for, such as a fallback to a release; else ""."""
        return str(self.facts.get("note") or "")

    def __str__(self) -> str:
        content = str(self.facts.get("rocketmq_commit") or self.facts.get("rocketmq_checksum") or "")
        ref = str(self.facts.get("rocketmq_ref") or "")
        # Leave the ref out if it repeats the version, the release number or the commit.
        known = ref in (self.version, self.rocketmq_version) or content.startswith(ref)
        sources = f"{self.source} {content[:19]}" if known else f"{self.source} {ref} {content[:19]}"
        if self.source == "jars":
            sources = "its published jars"
        jdk = self.facts.get("runtime_jdk") or self.facts.get("build_jdk")
        return (
            f"{self.version}: RocketMQ {self.rocketmq_version} from {sources}, "
            f"DLedger {self.dledger_version} ({self.facts.get('dledger_source', '?')}){f', JDK {jdk}' if jdk else ''}"
        )


REPOSITORY = "rmqkit/rocketmq"
KNOWN_VERSIONS = (DEFAULT_VERSION, "4.9.8", "5.3.2", "5.5.1")
IMAGE_PREFIX: Final = "image:"
_DEFAULT_RELEASE: Final = "4.5.1"
_ROCKETMQ_URL: Final = "https://github.com/apache/rocketmq.git"
_REF = re.compile(r"^[A-Za-z0-9][A-Za-z0-9._/-]*$")


class Sources(NamedTuple):
    """The sources of a build. ``fallback`` is the release that replaces ``ref`` if that cannot be built, or ""."""

    kind: str
    release: str
    url: str
    ref: str
    fallback: str


@dataclass(frozen=True, slots=True, kw_only=True)
class BuildRequest:
    """The version and sources to build.

    Without ``source``, a number is a release and any other name is a git ref; see :meth:`sources`. The version
    ``image:apache/rocketmq:5.5.0`` takes RocketMQ and Java from that image. ``checkout`` is a local checkout of
    RocketMQ (source ``path``). A new value of ``refresh`` fetches the sources again, even if Docker has cached them.
    """

    version: str
    source: str | None = None
    release: str | None = None
    rocketmq_url: str | None = None
    rocketmq_ref: str | None = None
    dledger_url: str | None = None
    dledger_ref: str | None = None
    checkout: Path | None = None
    build_image: str | None = None
    runtime_image: str | None = None
    ca_bundle: Path | None = None
    maven_settings: Path | None = None
    tag: str | None = None
    network: str | None = None
    refresh: str | None = None
    fallback: bool = True

    def __post_init__(self) -> None:
        if not self.from_image and not _REF.match(self.version):
            raise UsageError(
                f"version {self.version!r} is neither a release number nor a git ref",
                hint=f"for example {', '.join(KNOWN_VERSIONS)}, any other release, or a git ref",
            )
        if self.source not in (None, "auto", "git", "release", "path"):
            raise UsageError(f"source {self.source!r} is unknown", hint="one of auto, git, release, path")
        if self.source == "path" and self.checkout is None:
            raise UsageError("source path needs a checkout", hint="rmqkit build NAME --checkout DIR")
        if self.checkout is not None and not (self.checkout / "pom.xml").is_file():
            raise UsageError(
                f"{self.checkout} is not a checkout of RocketMQ: it has no pom.xml",
                hint="specify the folder that contains RocketMQ's top-level pom.xml",
            )
        reason = unavailable_reason(self.version)
        if reason and not self.source and self.sources().kind == "release":
            raise UsageError(reason, hint=f"to try anyway: rmqkit build {self.version} --source release")

    @property
    def from_image(self) -> str:
        """The image from which RocketMQ is taken; "" if it is built."""
        return self.version.removeprefix(IMAGE_PREFIX) if self.version.startswith(IMAGE_PREFIX) else ""

    @property
    def image(self) -> str:
        """The tag of the built image."""
        return self.tag or image_name(self.version)

    def arguments(self) -> dict[str, str]:
        """Return the build arguments for the Dockerfile."""
        names = ["version", "source", "release", "refresh", "build_image", "runtime_image"]
        names += ["rocketmq_url", "rocketmq_ref", "dledger_url", "dledger_ref"]
        args = {name.upper(): getattr(self, name) for name in names if getattr(self, name)}
        if image := self.from_image:
            return {"RUNTIME_IMAGE": image, **args, "SOURCE": "image", "IMAGE": image, "ROCKETMQ_REF": image}
        if self.checkout:
            args["SOURCE"] = "path"
        if not self.fallback:
            args["FALLBACK"] = "false"
        return args

    def sources(self) -> Sources:
        """Return what the build uses. A test compares this with ``choose-source.sh``, which images are built with."""
        is_default = self.version == "store_with_dledger"
        release = self.release or (_DEFAULT_RELEASE if is_default else self.version)
        kind = self.arguments().get("SOURCE", "auto")
        fallback = ""
        if kind == "auto":
            kind = "git"
            named = any((self.rocketmq_url, self.rocketmq_ref, self.dledger_url, self.dledger_ref))
            if not named and re.fullmatch(r"\d+\.\d+\.\d+", self.version):
                kind = "release"
            elif not named and is_default and self.fallback:
                fallback = release
        ref = self.from_image or self.rocketmq_ref or self.version
        return Sources(kind, release, self.rocketmq_url or _ROCKETMQ_URL, ref, fallback)


def dockerfile_defaults() -> dict[str, str]:
    """Read the default values of build arguments from the Dockerfile."""
    text = (images_dir() / "rocketmq" / "Dockerfile").read_text(encoding="utf-8")
    return dict(re.findall(r"^ARG (\w+)=(\S*)$", text, re.MULTILINE))


def own_files(folder: str = "") -> dict[str, bytes]:
    """Read the files that builds use from ``images/rocketmq``, or from one of its folders, by their relative paths."""
    root = images_dir() / "rocketmq" / folder
    files = {path.relative_to(root).as_posix(): path for path in root.rglob("*") if path.is_file()}
    unused = re.compile(r"^(checkout/|README)|(^|/)(target|src/test)/")
    return {name: path.read_bytes() for name, path in files.items() if not unused.search(name)}


def checksum_of(files: Mapping[str, bytes]) -> str:
    """Return a short checksum of the names and contents of files."""
    return hashlib.sha256(repr(sorted(files.items())).encode()).hexdigest()[:16]


def check_git_ref(request: BuildRequest) -> None:
    """Raise UsageError if a version is neither a release nor a branch or tag of RocketMQ's repository.

    Otherwise a mistyped version would only be found after the images for the build were downloaded. Nothing is checked
    without git, or if the user has named a source or a repository, which the build may reach in another way.
    """
    kind, _, url, ref, fallback = request.sources()
    if kind != "git" or fallback or request.source or request.rocketmq_url or re.fullmatch("[0-9a-f]{7,40}", ref):
        return
    environment = os.environ | {"GIT_TERMINAL_PROMPT": "0", "LC_ALL": "C"}
    command = ["git", "ls-remote", "--heads", "--tags", url]
    try:
        result = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=20, check=False)
    except FileNotFoundError, subprocess.TimeoutExpired:
        return
    if result.returncode != 0:
        first_line = (result.stderr.strip() or "no answer").splitlines()[0]
        reason = re.sub(r"^fatal: (unable to access '.*': )?", "", first_line)
        raise UsageError(
            f"{ref} is not a release number, and branches cannot be built, because git cannot read {url}: {reason}",
            hint=f"use a release, such as 4.9.8, or a checkout: rmqkit build {ref} --checkout DIR. To try "
            f"anyway: rmqkit build {ref} --source git",
        )
    names = re.findall(r"refs/(?:heads|tags)/(\S+?)(?:\^\{\})?$", result.stdout, re.MULTILINE)
    if ref not in names:
        similar = difflib.get_close_matches(ref, names, n=1)
        hint = (
            f"did you mean {similar[0]}?" if similar else "use a release, such as 4.9.8, or a branch, such as develop"
        )
        raise UsageError(f"{ref} is neither a release number nor a branch or tag of {url}", hint=hint)


def tag_of(version: str) -> str:
    """Return a version as an image tag. Characters of a git ref that a tag cannot have are replaced."""
    return re.sub(r"[^A-Za-z0-9_.-]", "-", version)[:120]


def image_name(version: str) -> str:
    """Return the name of rmqkit's image of a version."""
    return f"{REPOSITORY}:{tag_of(version)}"


def stage_checkout(checkout: Path, folder: Path) -> None:
    """Copy a local source tree into the build's context, without the output of Maven and IDEs.

    ``.git`` is copied too, because BUILD-INFO.json contains the commit. Links are kept as links. Raises ImageError with
    the files that could not be copied.
    """
    ignored = shutil.ignore_patterns("target", ".idea")
    try:
        shutil.copytree(checkout, folder, dirs_exist_ok=True, symlinks=True, ignore=ignored)
    except OSError as error:
        failures = error.args[0] if isinstance(error, shutil.Error) else []
        raise ImageError(
            f"the checkout {checkout} could not be copied into the build",
            details=[f"{source}: {reason}" for source, _, reason in failures[:10]] or [str(error)],
            hint="check for a full disk or unreadable files",
        ) from error


_MAVEN_ADVICE = re.compile(r"\[ERROR\] *($|\[Help|Re-run Maven|To see the full|For more information|After correcting)")


def failure_causes(lines: Sequence[str]) -> list[str]:
    """Return the lines of a failed build's output that explain the failure.

    These are the first errors of Maven and of the build's own scripts; if there are none, the last lines of output.
    """
    # BuildKit adds the step and the time to each line, and repeats the last lines of a failed step.
    plain = list(dict.fromkeys(re.sub(r"^(#\d+ +)?(\d+\.\d+ )?", "", line) for line in lines if line.strip()))
    causes = [line for line in plain if line.startswith("[ERROR]") and not _MAVEN_ADVICE.match(line)][:5]
    for number, line in enumerate(plain):
        if line.startswith("[rmqkit] ERROR: "):
            # Leave out "the last lines of Maven's output:", because Maven's errors are in the list already.
            more = takewhile(
                lambda text: text.startswith("[rmqkit]   ") and not text.endswith("output:"), plain[number + 1 :]
            )
            causes += [text.removeprefix("[rmqkit] ") for text in (line, *more)]
            break
    return causes or plain[-10:]


DISK_FULL: Final = (
    "free some space (a build needs about 700 MB for a while), or set RMQKIT_CACHE to a folder on another disk"
)
NO_REPOSITORY: Final = "Maven Central cannot be reached: check ~/.m2/settings.xml, --maven-settings and HTTPS_PROXY"
_HINTS: Final = {
    r"No space left on device|Disk quota exceeded": DISK_FULL,
    r"failed to (resolve source|do request|authorize|fetch (anonymous|oauth))|pull access denied|dial tcp": (
        "the base images could not be pulled: without a container registry, create local ones with "
        "`scripts/make-base-image`, or set RMQKIT_BUILD_IMAGE and RMQKIT_RUNTIME_IMAGE"
    ),
    r"PKIX|certificate (verify|problem)|self.signed certificate|unable to get local issuer": (
        "a proxy replaces TLS certificates: set RMQKIT_CA_BUNDLE=/path/to/bundle.pem to its CA bundle"
    ),
    r"Could not transfer artifact|Unknown host|Connection refused": NO_REPOSITORY,
}
"""The hint for each pattern in a build's output."""


def failure_hint(output: str) -> str:
    """Return a hint for a failed build or download; "" if the cause is unknown."""
    return next((hint for pattern, hint in _HINTS.items() if re.search(pattern, output)), "")


def build_failure[E: RmqkitError](kind: type[E], what: str, lines: Sequence[str], *, log: Path) -> E:
    """Return the error for a failed build, with the lines that explain it and a suitable hint."""
    hint = failure_hint("\n".join(lines))
    return kind(f"building {what} failed; the whole log: {log}", details=failure_causes(lines), hint=hint)


class BuildLog(Closing):
    """The output of a build: its last lines, and a file with all of them, which is removed unless it is kept.

    It logs the build's progress, or every line if the level DEBUG is enabled.
    """

    def __init__(self) -> None:
        self.last_lines: deque[str] = deque(maxlen=400)
        self._progress = SparseProgress()
        descriptor, name = tempfile.mkstemp(prefix=temp_prefix(), suffix=".log")
        self._path = Path(name)
        self._file = os.fdopen(descriptor, "w", encoding="utf-8")

    def run(self, command: Sequence[str], **options: Any) -> int:
        """Run a command, add its output, and return its exit code. ``options`` are those of ``GuardedProcess``."""
        with GuardedProcess(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, **options) as process:
            assert process.stdout is not None
            for data in process.stdout:
                for line in data.decode(errors="replace").splitlines():  # progress meters end theirs with CR
                    self.add(line.rstrip())
            return process.wait()

    def add(self, line: str) -> None:
        line = without_secrets(line)  # Maven prints the URL of each download
        self._file.write(f"{line}\n")
        self.last_lines.append(line)
        if logger.isEnabledFor(logging.DEBUG):
            logger.debug(line)
        elif step := step_of(line):
            logger.info(step)
        elif module := module_of(line):
            self._progress.log("compiling module {} of {}".format(*module))

    def keep(self) -> Path:
        """Close the file and keep it. Returns its path."""
        self._file.close()
        return keep_log(self._path)

    def close(self) -> None:
        try:
            self._file.close()  # fails if the disk is full
        finally:
            self._path.unlink(missing_ok=True)


PROGRESS_INTERVAL_S: Final = 5.0


class SparseProgress:
    """Logs at most one of many short steps in each ``PROGRESS_INTERVAL_S``."""

    def __init__(self) -> None:
        self._logged_at = time.monotonic()

    def log(self, step: str) -> None:
        if time.monotonic() - self._logged_at >= PROGRESS_INTERVAL_S:
            logger.info(step)
            self._logged_at = time.monotonic()


# `docker build --progress=plain` puts the instruction's number and the time in seconds before each line of output.
_STEP = re.compile(r"(?:#\d+ \d+\.\d+ )?\[rmqkit\] ==> (.+)")
# Maven prints this for each module, with a counter unless the project has only one module.
_MODULE = re.compile(r"(?:^|^#\d+ \d+\.\d+ )\[INFO\] Building (?!\w+: )\S.*?(?:\s+\[(\d+)/(\d+)\])?\s*$")


def step_of(line: str) -> str:
    """Return the step that a build script announces in this line (``step`` in common.sh), else ""."""
    match = _STEP.match(line)
    return match[1] if match else ""


def module_of(line: str) -> tuple[int, int] | None:
    """Return the number and the total of the Maven module that starts with this line; None for any other line."""
    match = _MODULE.match(line)
    return (int(match[1] or 1), int(match[2] or 1)) if match else None
