"""Local git repositories that stand in for the default repositories of RocketMQ and DLedger."""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Mapping
from pathlib import Path

BRANCH = "store_with_dledger"
DEFAULT_URLS = {
    "rocketmq": "https://github.com/apache/rocketmq.git",
    "dledger": "https://github.com/openmessaging/dledger.git",
}
WARNING = f"using release 4.5.1 instead of the branch {BRANCH}: "
"""The beginning of the line that reports a fallback. The reason follows."""

_POM = """<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>io.openmessaging.storage</groupId><artifactId>{name}</artifactId><version>{version}</version>
  <properties><maven.compiler.source>8</maven.compiler.source><maven.compiler.target>8</maven.compiler.target></properties>
</project>
"""


def commit(repository: Path, files: Mapping[str, str], *, branch: str) -> None:
    """Commit files to a new branch. The repository is created if necessary."""
    for name, text in files.items():
        (repository / name).parent.mkdir(parents=True, exist_ok=True)
        (repository / name).write_text(text, encoding="utf-8")
    identity = ["-c", "user.name=test", "-c", "user.email=test@example.invalid"]
    for command in (["init", "-q"], ["checkout", "-qb", branch], ["add", "-A"], [*identity, "commit", "-qm", branch]):
        environment = {"PATH": os.environ["PATH"], "HOME": str(repository)}
        subprocess.run(["git", *command], cwd=repository, env=environment, check=True)


def make_repositories(folder: Path, *, branch: str = BRANCH, dledger: str = "0.1") -> Path:
    """Create both repositories in a folder, and return it.

    They are tiny Maven projects. RocketMQ needs DLedger 0.1, and has a Java file that does not compile.
    """
    rocketmq = {
        "pom.xml": _POM.format(name="rocketmq-all", version="4.4.1-SNAPSHOT"),
        "store/pom.xml": "<dependency><artifactId>dledger</artifactId><version>0.1</version></dependency>",
        "src/main/java/Broken.java": "this is not Java\n",
    }
    commit(folder / "rocketmq", rocketmq, branch=branch)
    commit(folder / "dledger", {"pom.xml": _POM.format(name="dledger", version=dledger)}, branch="master")
    return folder


def make_built_repositories(folder: Path, distribution: Path) -> Path:
    """Create repositories that already contain the result of their build, for a Maven that does nothing."""
    shutil.copytree(distribution, folder / "rocketmq/distribution/target", symlinks=True)
    (folder / "dledger/target").mkdir(parents=True)
    shutil.copy(distribution / "lib/dledger-0.1.jar", folder / "dledger/target")
    return make_repositories(folder)


def redirect(base_url: str) -> dict[str, str]:
    """Return variables that make git use ``base_url/NAME`` for each default repository, which the build cannot tell."""
    variables = {"GIT_CONFIG_COUNT": str(len(DEFAULT_URLS))}
    for number, (name, url) in enumerate(DEFAULT_URLS.items()):
        variables |= {f"GIT_CONFIG_KEY_{number}": f"url.{base_url}/{name}.insteadOf", f"GIT_CONFIG_VALUE_{number}": url}
    return variables
