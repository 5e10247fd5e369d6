# The image of the fixture job_image. The dependencies have their own layer, so a change to rmqkit rebuilds little.
ARG BASE_IMAGE=python:3.15-slim-trixie
FROM ${BASE_IMAGE}
RUN python3.15 -m venv /opt/venv
ENV PATH=/opt/venv/bin:$PATH PIP_NO_CACHE_DIR=1 PIP_DISABLE_PIP_VERSION_CHECK=1 HOME=/tmp
ARG PIP_INDEX_URL
COPY requirements*.txt /opt/
RUN --mount=type=secret,id=ca_bundle,target=/run/ca \
    [ ! -s /run/ca ] || export PIP_CERT=/run/ca; \
    pip install --quiet --constraint /opt/requirements-dev.txt --requirement /opt/requirements.txt
COPY *.whl /opt/
RUN pip install --quiet --no-index "$(echo /opt/*.whl)[kubernetes]"
USER 1000
WORKDIR /tmp
