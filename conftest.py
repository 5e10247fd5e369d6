"""Shared test configuration. ``--all`` adds the ``long`` tests."""

from __future__ import annotations

import signal
import sys
from collections.abc import Iterator
from importlib.util import find_spec
from pathlib import Path

import pytest

pytest_plugins = ["pytester"]

# The limits end a test that hangs. They include its fixtures, and are generous because a busy machine is no failure.
DEFAULT_TIME_LIMIT_S = 180
TIME_LIMITS_S = {"cluster": 900, "failover": 900, "long": 1800}

TESTS = Path(__file__).parent / "tests"
TEST_MODULES = ("hypothesis", "pytest_timeout")
"""Some modules of the dependency group ``test``, which only the failover tests can do without."""
DEV_MODULES = (*TEST_MODULES, "trustme")


def pytest_configure() -> None:
    """Enable Ctrl-C when pytest runs as a background job.

    Shells ignore SIGINT in background jobs. Python then never raises KeyboardInterrupt, so the tests of interruption
    would hang or miss it.
    """
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    # nohup; children do not inherit a handler
    if hasattr(signal, "SIGHUP") and signal.getsignal(signal.SIGHUP) is signal.SIG_IGN:
        signal.signal(signal.SIGHUP, lambda *_: None)


@pytest.fixture
def unhandled_signals_fail() -> Iterator[None]:
    """Fail the test if SIGTERM or SIGHUP would have killed the process."""
    numbers = (signal.SIGTERM, signal.SIGHUP)
    before = [signal.signal(number, lambda *_: pytest.fail("the signal is not handled")) for number in numbers]
    yield
    for number, handler in zip(numbers, before, strict=True):
        signal.signal(number, handler)


@pytest.fixture
def pytester(request: pytest.FixtureRequest) -> pytest.Pytester:
    """Run the plugins' lazy imports first. pytester unloads what an inner run imports, but a lazy import keeps it."""
    for name, module in list(sys.modules.items()):
        if name.startswith(("rmqkit.fixtures.", "rmqkit.services.fixtures.")):
            for attribute in list(vars(module)):
                getattr(module, attribute)
    return request.getfixturevalue("pytester")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--all", action="store_true", help="run the long tests, too")


def _selects_failover_tests(config: pytest.Config) -> bool:
    words = config.getoption("markexpr").split()
    return words[:1] == ["failover"] and "or" not in words


def pytest_sessionstart(session: pytest.Session) -> None:
    runs_everything = session.config.args_source is not pytest.Config.ArgsSource.ARGS
    modules = DEV_MODULES if runs_everything else TEST_MODULES
    if not _selects_failover_tests(session.config) and not all(map(find_spec, modules)):
        install = "pip install --upgrade pip && pip install -e . --group dev"
        raise pytest.UsageError(f"run pytest -m failover, or install what the other tests need: {install}")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """With ``-m failover``, search only ``tests/cluster`` and the folders on the command line."""
    if _selects_failover_tests(config) and collection_path.parent == TESTS and collection_path.name != "cluster":
        return True
    return None


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Set each test's time limit, and deselect the long tests unless ``--all`` asks for them."""
    for item in items:
        if not item.get_closest_marker("timeout"):
            limits_s = (limit_s for marker, limit_s in TIME_LIMITS_S.items() if item.get_closest_marker(marker))
            item.add_marker(pytest.mark.timeout(max(limits_s, default=DEFAULT_TIME_LIMIT_S)))
    if not config.getoption("--all"):
        config.hook.pytest_deselected(items=[item for item in items if item.get_closest_marker("long")])
        items[:] = [item for item in items if not item.get_closest_marker("long")]


class Certificates:
    """The files of two test CAs, and of the certificates that they sign."""

    def __init__(self, folder: Path) -> None:
        import trustme  # noqa: PLC0415 - slow to import, and few tests need it

        def write(name: str, pem: bytes) -> Path:
            (folder / name).write_bytes(pem)
            return folder / name

        def issue(name: str, ca: trustme.CA, *hosts: str) -> tuple[Path, Path]:
            leaf = ca.issue_cert(*hosts, common_name=name)
            key = _pkcs8(leaf.private_key_pem.bytes())
            return write(f"{name}.pem", leaf.cert_chain_pems[0].bytes()), write(f"{name}.key", key)

        ca, other = trustme.CA(), trustme.CA()
        self.ca, self.other_ca = write("ca.pem", ca.cert_pem.bytes()), write("other.pem", other.cert_pem.bytes())
        self.server, self.server_key = issue("server", ca, "127.0.0.1", "localhost")
        self.wrong_host, self.wrong_host_key = issue("wrong_host", ca, "broker.example")
        self.client, self.client_key = issue("client", ca, "client")
        self.untrusted, self.untrusted_key = issue("untrusted", other, "client")

    def locked(self, key: Path, *, password: str) -> Path:
        """Return a copy of ``key`` encrypted with ``password``."""
        copy = key.with_suffix(".locked.key")
        copy.write_bytes(_pkcs8(key.read_bytes(), password=password))
        return copy


def _pkcs8(key: bytes, *, password: str = "") -> bytes:
    """Convert a private key to PKCS#8, the only format that Netty reads in the brokers."""
    from cryptography.hazmat.primitives import serialization as keys  # noqa: PLC0415 - slow to import

    encryption = keys.BestAvailableEncryption(password.encode()) if password else keys.NoEncryption()
    return keys.load_pem_private_key(key, None).private_bytes(keys.Encoding.PEM, keys.PrivateFormat.PKCS8, encryption)


@pytest.fixture(scope="session")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> Certificates:
    """Certificates for the session: valid ones, one from another CA, and one for another address."""
    return Certificates(tmp_path_factory.mktemp("certificates"))
