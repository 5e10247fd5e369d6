"""The image of ``rmqkit serve``, built from this checkout."""

from __future__ import annotations

import os
import subprocess
from functools import cache
from pathlib import Path

from rmqkit.settings import Settings

ROOT = Path(__file__).parents[2]
IMAGE = "rmqkit/serve"
LOCAL_BASE = "rmqkit/base-debian:trixie"


@cache
def serve_image() -> str:
    """Build the image with this machine's mirrors and certificates, and return its tag."""
    settings = Settings.read(environ=os.environ)
    command = ["docker", "build", "-f", "images/serve/Dockerfile", "-t", IMAGE, "."]
    if subprocess.check_output(["docker", "images", "--quiet", LOCAL_BASE]):
        command += ["--build-arg", f"BASE_IMAGE={LOCAL_BASE}"]
    for name in ("PIP_INDEX_URL", "http_proxy", "https_proxy", "no_proxy", "HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY"):
        if os.getenv(name):
            command += ["--build-arg", name]
    maven_settings = settings.maven_settings or Path.home() / ".m2" / "settings.xml"
    for name, file in {"ca_bundle": settings.ca_bundle, "maven_settings": maven_settings}.items():
        if file and file.is_file():
            command += ["--secret", f"id={name},src={file}"]
    subprocess.run(command, cwd=ROOT, env=os.environ | {"DOCKER_BUILDKIT": "1"}, check=True)
    return IMAGE
