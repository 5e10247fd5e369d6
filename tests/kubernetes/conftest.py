"""Fixtures of the tests on a real Kubernetes. The helpers are in tests/support/kube.py."""

from __future__ import annotations

import os
import shutil
import sys
import tomllib
from collections.abc import Generator, Iterator
from pathlib import Path

import kube
import pytest
from serve_image import python_base_options


@pytest.fixture(scope="session", autouse=True)
def disposable_kubernetes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """Refuse a cluster that is not for tests. Use a copy of the kubeconfig, because its owner may switch contexts."""
    context = kube.run(kube.SCRIPT, "check").strip()
    copy = tmp_path_factory.mktemp("kube") / "kubeconfig"
    copy.touch(mode=0o600)
    copy.write_text(kube.kubectl("config", "view", "--minify", "--flatten", "--context", context))
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("KUBECONFIG", str(copy))
        yield


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Add the state of the fixtures' namespaces to the report of a failed test."""
    report = yield
    if report.failed:
        report.sections += [(f"namespace {name}", kube.diagnostics(name)) for name in kube.open_namespaces]
    return report


@pytest.fixture(scope="session")
def job_image(tmp_path_factory: pytest.TempPathFactory) -> str:
    """The name of an image on the nodes that has Python and this checkout's ``rmqkit[kubernetes]``."""
    folder = tmp_path_factory.mktemp("job-image")
    project = tomllib.loads((kube.ROOT / "pyproject.toml").read_text())["project"]
    requirements = project["dependencies"] + project["optional-dependencies"]["kubernetes"]
    (folder / "requirements.txt").write_text("\n".join(requirements))
    shutil.copy(kube.ROOT / "requirements-dev.txt", folder)
    shutil.copy(Path(__file__).with_name("job.Dockerfile"), folder / "Dockerfile")
    kube.run(sys.executable, "-m", "build", "--wheel", "--no-isolation", "--outdir", folder, kube.ROOT)

    bundle = Path(os.environ.get("RMQKIT_CA_BUNDLE", "/etc/ssl/certs/ca-certificates.crt"))
    options = [f"--secret=id=ca_bundle,src={bundle}"] if bundle.exists() else []
    options += [f"--build-arg={name}" for name in ("http_proxy", "https_proxy", "PIP_INDEX_URL") if name in os.environ]
    options += python_base_options()
    image = f"rmqkit/test-job:{os.getpid()}"
    try:
        kube.run("env", "DOCKER_BUILDKIT=1", "docker", "build", *options, "--tag", image, folder)
        kube.load_image(image)
    finally:
        kube.run("docker", "rmi", image, check=False)
    return image
