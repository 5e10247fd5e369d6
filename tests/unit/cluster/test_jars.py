"""Published jars are downloaded from the user's mirror, and only accepted with the right checksum."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread

import pytest

from rmqkit.cluster.backends.distribution import MAVEN_CENTRAL, Repository, download
from rmqkit.errors import DistributionError

CONTENT = b"a jar"
PATH = "org/example/1/example-1.jar"
SETTINGS = """<settings xmlns="http://maven.apache.org/SETTINGS/1.2.0">
  <servers><server><id>company</id><username>me</username><password>${env.MIRROR_PASSWORD}</password></server></servers>
  <mirrors><mirror><id>company</id><mirrorOf>MIRROR_OF</mirrorOf><url>URL</url></mirror></mirrors>
</settings>"""


class WithLogin(SimpleHTTPRequestHandler):
    """A mirror that requires a login."""

    def do_GET(self) -> None:
        if self.headers["Authorization"] == "Basic bWU6c2VjcmV0":  # me:secret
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

    def fetch(digest: str) -> list[tuple[str, int]]:
        finished: list[tuple[str, int]] = []
        repository = Repository.configured(settings)
        into = tmp_path / "downloads"
        download(
            {PATH: digest},
            into=into,
            repository=repository,
            ca_bundle=None,
            on_file=lambda name, number: finished.append((name, number)),
        )
        assert (into / PATH).read_bytes() == CONTENT
        return finished

    assert Repository.configured(settings).url == MAVEN_CENTRAL
    settings.write_text(SETTINGS.replace("URL", mirror).replace("MIRROR_OF", "*,!central"))
    assert Repository.configured(settings).url == MAVEN_CENTRAL
    settings.write_text(SETTINGS.replace("URL", mirror).replace("MIRROR_OF", "central"))
    with pytest.raises(DistributionError, match="does not have the expected checksum"):
        fetch("0" * 64)
    digest = hashlib.sha256(CONTENT).hexdigest()
    assert fetch(digest) == [("example-1.jar", 1)]
    assert fetch(digest) == [], "it was downloaded again"
    monkeypatch.setenv("MIRROR_PASSWORD", "wrong")
    (tmp_path / "downloads" / PATH).unlink()
    with pytest.raises(DistributionError, match="cannot be downloaded: HTTP Error 401"):
        fetch(digest)
