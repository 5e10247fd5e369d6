"""Provides the real rocketmq-client-python 2.0.0 package with a fake native library."""

from __future__ import annotations

import hashlib
import tarfile
from pathlib import Path

import pytest
from native_v2 import NativeV2

from rmqkit.cluster.sidecar import unpack

SDIST = Path(__file__).parents[2] / "vectors" / "native" / "rocketmq-client-python-2.0.0.tar.gz"
SHA256 = "692324adaa8107eebd0369117043871d90035ddb1562f9999c5681136f16f738"


@pytest.fixture
def native_v2(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> NativeV2:
    """rocketmq-client-python 2.0.0 with the library's calls replaced."""
    assert hashlib.sha256(SDIST.read_bytes()).hexdigest() == SHA256
    with tarfile.open(SDIST) as packed:
        unpack(packed, tmp_path)
    root = tmp_path / "rocketmq-client-python-2.0.0"
    with (root / "rocketmq" / "__init__.py").open("a", encoding="utf-8") as module:
        module.write("\nimport fake_librocketmq\n")
    log = tmp_path / "calls"
    monkeypatch.setenv("FAKE_ROCKETMQ_LOG", str(log))
    return NativeV2([str(root), str(Path(__file__).parent)], log)
