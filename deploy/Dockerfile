# One image for every service. The default build builds the wheels; WHEELS=host uses those from `make wheels`.
# Both base images are arguments, so a site can pin its own mirror or digest.
ARG BASE_IMAGE=python:3.11.14-slim-bookworm
ARG BUILD_IMAGE=rust:1.95.0-slim-bookworm
ARG WHEELS=built

FROM ${BUILD_IMAGE} AS tools
RUN apt-get update \
    && apt-get install -y --no-install-recommends python3 python3-dev python3-venv gcc \
    && rm -rf /var/lib/apt/lists/*
RUN python3 -m venv /build/venv
RUN /build/venv/bin/pip install --quiet maturin==1.16.0
WORKDIR /build/source

FROM tools AS sources
COPY constraints.txt pyproject.toml hatch_build.py hatch_metadata.py version.py README.md LICENSE ./
COPY scripts/generate scripts/generate
COPY native native
COPY proto proto
COPY libs libs
COPY services services
COPY clients clients
RUN python3 native/build_backend.py /build/crate

# The crate comes first and alone, so that its layer is reused after a change that does not reach Rust.
FROM tools AS built
COPY --from=sources /build/crate /build/crate
RUN PATH=/build/venv/bin:$PATH pip wheel --no-build-isolation --wheel-dir /build/native /build/crate
COPY --from=sources /build/source .
RUN /build/venv/bin/pip wheel --quiet --wheel-dir /wheels --constraint constraints.txt --find-links /build/native ".[server,s3,tracing]"

FROM scratch AS host
# Without BuildKit, every stage is built, so this must also work without wheels. One of its sources has to exist.
COPY LICENSE dist/wheels/*.whl /wheels/

FROM ${WHEELS} AS wheels

FROM ${BASE_IMAGE} AS install
COPY --from=wheels /wheels /wheels
RUN python3 -m venv /opt/flotta \
    && /opt/flotta/bin/pip install --quiet --no-cache-dir --no-index --find-links /wheels "flotta[server,s3,tracing]"

FROM ${BASE_IMAGE} AS runtime
# The base image has no bytecode, and containers cannot write any: each start would compile the standard library again.
RUN python3 -m compileall -q -x '/(site-packages|tests?)/' \
    "$(python3 -c 'import sysconfig; print(sysconfig.get_path("stdlib"))')"
COPY --from=install /opt/flotta /opt/flotta
# A named volume inherits the owner of the directory it is first mounted on.
RUN groupadd --gid 10001 flotta \
    && useradd --uid 10001 --gid 10001 --no-create-home --home-dir /var/lib/flotta flotta \
    && mkdir -p /var/lib/flotta /run/flotta \
    && chown 10001:10001 /var/lib/flotta /run/flotta
ENV PATH=/opt/flotta/bin:$PATH PYTHONUNBUFFERED=1 PYTHONDONTWRITEBYTECODE=1
USER 10001:10001
WORKDIR /var/lib/flotta
CMD ["flotta", "--help"]
