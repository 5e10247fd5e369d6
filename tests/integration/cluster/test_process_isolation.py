"""Each reason why a cluster cannot get its own network has a clear message."""

from __future__ import annotations

import sys

import pytest

from rmqkit.cluster.backends import process, supervisor
from rmqkit.cluster.backends.process import network_unsupported_reason, users_unsupported_reason
from rmqkit.errors import MachineError


@pytest.fixture(autouse=True)
def _root(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(process, "is_root", lambda: True)
    monkeypatch.setattr(process, "PERMISSION_CHECK", ("true",))


def test_a_root_user_without_the_capability_is_told_what_failed(monkeypatch: pytest.MonkeyPatch) -> None:
    script = "[ $0 = users ] || { echo 'unshare: Operation not permitted' >&2; exit 77; }"
    monkeypatch.setattr(process, "PERMISSION_CHECK", ("sh", "-c", script))
    assert "may not create networks (unshare: Operation not permitted)" in network_unsupported_reason()


@pytest.mark.parametrize("check", [(sys.executable, "-c", "import os; os.missing"), ("/no/such/python",)])
def test_a_check_that_crashes_is_an_error(monkeypatch: pytest.MonkeyPatch, check: tuple[str, ...]) -> None:
    monkeypatch.setattr(process, "PERMISSION_CHECK", check)
    with pytest.raises(MachineError, match="could not check"):
        users_unsupported_reason()


def test_the_check_works_with_a_python_that_was_built_for_an_old_libc(monkeypatch: pytest.MonkeyPatch) -> None:
    """Like those of conda-forge."""
    script = (
        "import os, runpy, sys; [vars(os).pop(name, 0) for name in ('memfd_create', 'unshare', 'pidfd_open')]; "
        "del sys.argv[0]; runpy.run_path(sys.argv[0], run_name='__main__')"
    )
    monkeypatch.setattr(process, "PERMISSION_CHECK", (sys.executable, "-c", script, supervisor.__file__, "try"))
    reason = users_unsupported_reason() or network_unsupported_reason()
    assert not reason or "[Errno" in reason


def test_a_cluster_that_advertises_another_address_cannot_be_isolated() -> None:
    assert (
        network_unsupported_reason("192.0.2.7")
        == "it advertises 192.0.2.7, which does not exist in an isolated network"
    )
