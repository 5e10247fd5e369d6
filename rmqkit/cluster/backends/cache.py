"""rmqkit's cache folder, with the distributions, the downloads and the clusters of plain processes."""

import errno
import os
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from rmqkit.cluster.build import DISK_FULL
from rmqkit.cluster.locks import try_file_lock, wait_for_lock
from rmqkit.errors import MachineError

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
    def classes(self) -> Path:
        """The folders of the classes that all distributions share."""
        return self.root / FORMAT / "classes"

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
