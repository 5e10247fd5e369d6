"""The image of ``rmqkit serve``, built from this checkout."""

from __future__ import annotations

import os
import subprocess
from functools import cache
from pathlib import Path

from rmqkit.settings import Settings

ROOT = Path(__file__).parents[2]
IMAGE = "rmqkit/serve"


def python_base_options() -> list[str]:
    """Where no registry answers, the base images were made locally. Make the one with Python, too, and choose it."""
    if not subprocess.check_output(["docker", "images", "--quiet", "rmqkit/base-debian:trixie"]):
        return []
    subprocess.run([ROOT / "scripts/make-base-image", "--python"], check=True)
    return ["--build-arg=BASE_IMAGE=rmqkit/base-python:3.15"]


@cache
def serve_image() -> str:
    """Build the image with this machine's mirrors and certificates, and return its tag."""
    settings = Settings.read(environ=os.environ)
    command = ["docker", "build", "-f", "images/serve/Dockerfile", "-t", IMAGE, ".", *python_base_options()]
    for name in ("PIP_INDEX_URL", "http_proxy", "https_proxy", "no_proxy", "HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY"):
        if os.getenv(name):
            command += ["--build-arg", name]
    maven_settings = settings.maven_settings or Path.home() / ".m2" / "settings.xml"
    for name, file in {"ca_bundle": settings.ca_bundle, "maven_settings": maven_settings}.items():
        if file and file.is_file():
            command += ["--secret", f"id={name},src={file}"]
    subprocess.run(command, cwd=ROOT, env=os.environ | {"DOCKER_BUILDKIT": "1"}, check=True)
    return IMAGE
