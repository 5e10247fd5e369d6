# `rmqkit serve` with Java and RocketMQ's jars (docs/serve.md). Build it in the root of a clone:
#     docker build -f images/serve/Dockerfile -t rmqkit/serve .
# Works with BuildKit of Docker Engine 20.10 and later: no frontend line, no heredocs, no COPY --link.

# Without a registry, scripts/make-base-image --python creates rmqkit/base-python:3.15.
ARG BASE_IMAGE=python:3.15-slim-trixie
# A release that is listed in images/rocketmq/jars.
ARG VERSION=5.5.1

FROM ${BASE_IMAGE} AS base
RUN --mount=type=secret,id=ca_bundle set -eu; export DEBIAN_FRONTEND=noninteractive; \
    ca=; [ ! -s /run/secrets/ca_bundle ] || ca=-oAcquire::https::CAInfo=/run/secrets/ca_bundle; \
    apt-get -qq $ca update; \
    apt-get -qq $ca install -y --no-install-recommends ca-certificates tini >/dev/null; \
    rm -rf /var/lib/apt/lists/* /var/cache/apt/*; \
    useradd --uid 1100 --create-home rmqkit
ENV LANG=C.UTF-8 PATH=/opt/venv/bin:$PATH PYTHONPATH=/opt/rmqkit RMQKIT_CACHE=/var/cache/rmqkit RMQKIT_BACKEND=process

# ---- packages: rmqkit's dependencies and Java, in the versions that are tested
FROM base AS packages
ARG PIP_INDEX_URL
COPY pyproject.toml requirements-dev.txt /opt/rmqkit/
RUN --mount=type=secret,id=ca_bundle set -eu; cd /opt/rmqkit; \
    [ ! -s /run/secrets/ca_bundle ] || export PIP_CERT=/run/secrets/ca_bundle SSL_CERT_FILE=/run/secrets/ca_bundle; \
    python3.15 -m venv --without-pip /opt/venv; \
    python3.15 -m venv /tmp/uv; \
    /tmp/uv/bin/pip install --quiet --no-cache-dir uv; \
    /tmp/uv/bin/uv pip install --quiet --no-cache --python /opt/venv ${PIP_INDEX_URL:+--default-index "$PIP_INDEX_URL"} \
        --requirement pyproject.toml --extra api --extra embedded --constraint requirements-dev.txt; \
    rm -rf /tmp/uv
# Write the bytecode of the large packages, which each start would otherwise compile.
RUN python -c "import docker, duckdb, fastapi, jinja2, psutil, rich.console, typer, uvicorn, yaml"

# ---- jars: the cache mount keeps them when rmqkit's code changes
FROM packages AS jars
ARG VERSION
COPY images/serve/prepare.py /opt/
COPY images/rocketmq /opt/rmqkit/images/rocketmq
COPY rmqkit /opt/rmqkit/rmqkit
RUN --mount=type=secret,id=ca_bundle --mount=type=secret,id=maven_settings,target=/root/.m2/settings.xml \
    --mount=type=cache,id=rmqkit-serve,target=/cache,sharing=locked set -eu; \
    [ ! -s /run/secrets/ca_bundle ] || export RMQKIT_CA_BUNDLE=/run/secrets/ca_bundle; \
    export RMQKIT_CACHE="/cache/$VERSION"; \
    python -m rmqkit build --backend process "$VERSION"; \
    python /opt/prepare.py; \
    cp -a "$RMQKIT_CACHE" /out; \
    rm -r /out/*/maven; \
    chmod -R a+rX /opt/rmqkit

# ---- the image: rmqkit's code comes last, because it changes most often
FROM packages
COPY --from=jars --chown=1100:1100 /out /var/cache/rmqkit
COPY --from=jars /opt/rmqkit /opt/rmqkit
ARG VERSION
ENV RMQKIT_VERSION=$VERSION
USER 1100:1100
WORKDIR /home/rmqkit
EXPOSE 8080 8081 9876 10911
ENTRYPOINT ["tini", "--", "python", "-m", "rmqkit", "serve", "--listen-all", "--port", "8080"]
# The API's port opens last.
HEALTHCHECK --interval=2s --start-period=120s CMD ["bash", "-c", ": </dev/tcp/127.0.0.1/8080"]
LABEL org.opencontainers.image.title="rmqkit serve" org.opencontainers.image.licenses="Apache-2.0" rmqkit.image="serve"
