"""Pack a broker's store as ``cluster/programs/pack-store.sh`` does, on systems without GNU tar."""

import tarfile
import tempfile
from pathlib import Path
from typing import IO, Final

_METADATA: Final = ("dledger-*/checkpoint*", "dledger-*/currterm*")
_MESSAGES: Final = ("dledger-*/index", "dledger-*/data", "commitlog", "consumequeue")
_HOLE: Final = bytes(1 << 16)


def pack_store(store: Path, output: IO[bytes]) -> None:
    """Write a tar archive in which later files contain everything that earlier ones refer to. Raises OSError."""
    with tarfile.open(fileobj=output, mode="w") as archive:
        for pattern in (*_METADATA, *_MESSAGES, "config", "abort"):
            for path in sorted({*store.glob(pattern), *store.glob(f"{pattern}/**/*")}):
                try:
                    _add(archive, path, path.relative_to(store).as_posix())
                except FileNotFoundError:
                    if pattern in _MESSAGES:  # a running broker renames or removes the other files
                        raise


def _add(archive: tarfile.TarFile, path: Path, name: str) -> None:
    """Add a folder, or a file without its blocks of zeros (GNU tar's sparse format 0.1)."""
    if path.is_dir():
        archive.add(path, name, recursive=False)
        return
    member = tarfile.TarInfo(name)
    regions = []
    with tempfile.TemporaryFile() as data:
        with path.open("rb") as file:
            while block := file.read(len(_HOLE)):
                if block != _HOLE:
                    regions.append(f"{file.tell() - len(block)},{len(block)}")
                    data.write(block)
            size = file.tell()
        member.pax_headers = {"GNU.sparse.size": str(size), "GNU.sparse.map": ",".join([*regions, f"{size},0"])}
        member.size = data.tell()
        data.seek(0)
        archive.addfile(member, data)
