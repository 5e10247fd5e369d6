"""Shared test configuration. ``--all`` runs the ``long`` tests instead of the ``short`` ones."""

from __future__ import annotations

import signal
import subprocess
from pathlib import Path

import pytest

pytest_plugins = ["pytester"]

# The limits end a test that hangs. They include its fixtures, and are generous because a busy machine is no failure.
DEFAULT_TIME_LIMIT_S = 180
TIME_LIMITS_S = {"cluster": 900, "failover": 900, "long": 1800}


def pytest_configure() -> None:
    """Enable Ctrl-C when pytest runs as a background job.

    Shells ignore SIGINT in background jobs. Python then never raises KeyboardInterrupt, so the tests of interruption
    would hang or miss it.
    """
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--all", action="store_true", help="run the long tests too")


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Set each test's time limit, and deselect the long tests or, with ``--all``, the short tests that they replace."""
    for item in items:
        if not item.get_closest_marker("timeout"):
            limits_s = (limit_s for marker, limit_s in TIME_LIMITS_S.items() if item.get_closest_marker(marker))
            item.add_marker(pytest.mark.timeout(max(limits_s, default=DEFAULT_TIME_LIMIT_S)))
    mark = "short" if config.getoption("--all") else "long"
    left_out = {item for item in items if item.get_closest_marker(mark)}
    if left_out:
        config.hook.pytest_deselected(items=list(left_out))
        items[:] = [item for item in items if item not in left_out]


class Certificates:
    """Two test CAs and the certificates that they sign, created in a folder with ``openssl``."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.ca = self._authority("ca")
        self.other_ca = self._authority("other")
        self.server, self.server_key = self._signed("server", by="ca", names="IP:127.0.0.1,DNS:localhost")
        self.wrong_host, self.wrong_host_key = self._signed("wrong_host", by="ca", names="DNS:broker.example")
        self.client, self.client_key = self._signed("client", by="ca", names="DNS:client")
        self.untrusted, self.untrusted_key = self._signed("untrusted", by="other", names="DNS:client")

    def locked(self, key: Path, *, password: str) -> Path:
        """Return a copy of ``key`` encrypted with ``password``."""
        to = key.with_suffix(".locked.key")
        self._openssl(
            "pkcs8", "-topk8", "-in", str(key), "-out", str(to), "-v2", "aes256", "-passout", f"pass:{password}"
        )
        return to

    def _authority(self, name: str) -> Path:
        cert, key = self.folder / f"{name}.pem", self.folder / f"{name}.key"
        self._openssl(
            "req", "-x509", *_NEW_KEY, "-keyout", str(key), "-out", str(cert), "-days", "3", "-subj", f"/CN={name}"
        )
        return cert

    def _signed(self, name: str, *, by: str, names: str) -> tuple[Path, Path]:
        cert, key, csr = (self.folder / f"{name}.{kind}" for kind in ("pem", "key", "csr"))
        self._openssl("req", *_NEW_KEY, "-keyout", str(key), "-out", str(csr), "-subj", f"/CN={name}")
        extensions = self.folder / f"{name}.ext"
        extensions.write_text(f"subjectAltName={names}\n")
        signer = ("-CA", str(self.folder / f"{by}.pem"), "-CAkey", str(self.folder / f"{by}.key"), "-CAcreateserial")
        self._openssl(
            "x509", "-req", "-in", str(csr), *signer, "-days", "3", "-extfile", str(extensions), "-out", str(cert)
        )
        return cert, key

    @staticmethod
    def _openssl(*arguments: str) -> None:
        result = subprocess.run(["openssl", *arguments], capture_output=True, text=True, timeout=60, check=False)
        assert result.returncode == 0, result.stderr


# Netty reads PKCS#8. EC keys are generated instantly, while RSA keys take seconds.
_NEW_KEY = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes")


@pytest.fixture(scope="session")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> Certificates:
    """Certificates for the session: valid ones, one from another CA, and one for another address."""
    return Certificates(tmp_path_factory.mktemp("certificates"))
