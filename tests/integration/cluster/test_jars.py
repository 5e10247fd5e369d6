"""Published jars are downloaded from the user's mirror, and only accepted with the right checksum."""

from __future__ import annotations

import hashlib
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread

import pytest

from rmqkit.cluster.backends.download import MAVEN_CENTRAL, Repository, download
from rmqkit.errors import DistributionError, UsageError

CONTENT = b"a jar"
PATH = "org/example/1/example-1.jar"
SETTINGS = """<settings xmlns="http://maven.apache.org/SETTINGS/1.2.0">
  <servers><server><id>company</id><username>me</username><password>${env.MIRROR_PASSWORD}</password></server></servers>
  <mirrors><mirror><id>company</id><mirrorOf>MIRROR_OF</mirrorOf><url>URL</url></mirror></mirrors>
</settings>"""


class WithLogin(SimpleHTTPRequestHandler):
    """A mirror that requires a login."""

    def do_GET(self) -> None:
        if self.path.startswith("/to/"):  # /to/HOST:PORT/PATH
            self.send_response(302)
            self.send_header("Location", f"http://{self.path.removeprefix('/to/')}")
            self.end_headers()
        elif self.headers["Authorization"] == "Basic bWU6c2VjcmV0":  # me:secret
            super().do_GET()
        else:
            self.send_error(401)

    def log_message(self, *_: object) -> None:
        """Print nothing."""


@pytest.fixture
def mirror(tmp_path: Path) -> Iterator[str]:
    served = tmp_path / "served" / PATH
    served.parent.mkdir(parents=True)
    served.write_bytes(CONTENT)
    server = ThreadingHTTPServer(("127.0.0.1", 0), partial(WithLogin, directory=str(tmp_path / "served")))
    Thread(target=server.serve_forever, daemon=True).start()
    yield f"http://127.0.0.1:{server.server_port}"
    server.shutdown()
    server.server_close()


def test_jars_come_from_the_mirror_in_mavens_settings_and_are_checked(
    mirror: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("MIRROR_PASSWORD", "secret")
    settings = tmp_path / "settings.xml"

    def fetch(digest: str) -> None:
        repository = Repository.configured(settings)
        into = tmp_path / "downloads"
        download(
            {PATH: digest},
            into=into,
            repository=repository,
            ca_bundle=None,
        )
        assert (into / PATH).read_bytes() == CONTENT

    assert Repository.configured(settings).url == MAVEN_CENTRAL
    settings.write_text(SETTINGS.replace("URL", mirror).replace("MIRROR_OF", "*,!central"))
    assert Repository.configured(settings).url == MAVEN_CENTRAL
    settings.write_text(SETTINGS.replace("URL", mirror).replace("MIRROR_OF", "central"))
    with pytest.raises(DistributionError, match="does not have the expected checksum"):
        fetch("0" * 64)
    digest = hashlib.sha256(CONTENT).hexdigest()
    fetch(digest)
    monkeypatch.setenv("MIRROR_PASSWORD", "wrong")
    fetch(digest)  # it is not downloaded again
    (tmp_path / "downloads" / PATH).unlink()
    with pytest.raises(DistributionError, match="cannot be downloaded: HTTP Error 401"):
        fetch(digest)


def fetch_from(url: str, folder: Path, *, mirror_id: str = "other", ca_bundle: Path | None = None) -> None:
    """Download the jar from a mirror. Only the id "company" has a login in the settings."""
    text = (
        SETTINGS.replace("URL", url)
        .replace("MIRROR_OF", "*")
        .replace("<mirror><id>company", f"<mirror><id>{mirror_id}")
    )
    settings = folder / "settings.xml"
    settings.write_text(f'<?xml version="1.0" encoding="GBK"?><!-- 镜像 -->{text}', encoding="gbk")
    (folder / PATH).unlink(missing_ok=True)
    files = {PATH: hashlib.sha256(CONTENT).hexdigest()}
    download(files, into=folder, repository=Repository.configured(settings), ca_bundle=ca_bundle)


def test_the_login_goes_only_to_the_host_of_the_mirror(
    mirror: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("MIRROR_PASSWORD", "secret")
    address = mirror.removeprefix("http://")
    fetch_from(f"{mirror}/to/{address}", tmp_path, mirror_id="company")
    fetch_from(f"http://me:s%65cret@{address}", tmp_path)
    with pytest.raises(DistributionError, match="HTTP Error 401"):
        fetch_from(f"{mirror}/to/{address.replace('127.0.0.1', 'localhost')}", tmp_path, mirror_id="company")


@pytest.mark.parametrize(
    ("url", "expected"),
    [
        ("http://me:made-up@ADDRESS", "HTTP Error 401"),
        ("http://me:made-up/pw@ADDRESS", "has no valid URL"),
        ("http://me:made-up@127.0.0.1:port", "has no valid URL"),
        ("me:made-up@ADDRESS", "has no valid URL"),
        ("${env.NOT_SET}", "has no valid URL"),
    ],
)
def test_a_bad_mirror_is_reported_without_its_password(mirror: str, tmp_path: Path, url: str, expected: str) -> None:
    with pytest.raises(DistributionError, match=expected) as caught:
        fetch_from(url.replace("ADDRESS", mirror.removeprefix("http://")), tmp_path)
    assert "made-up" not in str(caught.value)


def test_a_ca_bundle_without_a_certificate_is_reported(mirror: str, tmp_path: Path) -> None:
    with pytest.raises(UsageError, match="contains no valid certificate"):
        fetch_from(mirror, tmp_path, ca_bundle=Path(__file__))


def test_ctrl_c_does_not_wait_for_a_mirror_that_does_not_answer(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        silent.settimeout(60)
        code = (
            "import signal; signal.signal(signal.SIGINT, signal.default_int_handler);"
            "from rmqkit.cluster.backends.download import *;"
            f"download({{'a': ''}}, into=Path({str(tmp_path)!r}), ca_bundle=None,"
            f"repository=Repository('http://127.0.0.1:{silent.getsockname()[1]}'))"
        )
        with subprocess.Popen([sys.executable, "-c", code], stderr=subprocess.DEVNULL) as process:
            try:
                with silent.accept()[0]:
                    process.send_signal(signal.SIGINT)
                    assert process.wait(20) == -signal.SIGINT  # one attempt takes 30 s
            finally:
                process.kill()
