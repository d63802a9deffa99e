# An image with all three commands. They run as an unprivileged user and store data in the /data volume.
#
#   docker build -t task-swarm .
#   docker run --rm -v swarm:/data task-swarm swarm crawl https://example.com/ -e title=h1::text
FROM python:3.14-slim-trixie AS build
COPY . /src
WORKDIR /src
# Run scripts/setup, replace the editable install with a regular one, and remove the build tools other than uv.
RUN SWARM_VENV=/opt/swarm scripts/setup \
    && /opt/swarm/bin/python -m pip wheel --no-deps --no-build-isolation --wheel-dir /wheel . \
    && /opt/swarm/bin/uv pip sync --python /opt/swarm --require-hashes --compile-bytecode locks/root.txt \
    && /opt/swarm/bin/uv pip install --python /opt/swarm --no-deps --compile-bytecode /wheel/*.whl \
    && /opt/swarm/bin/uv pip uninstall --python /opt/swarm pip

FROM python:3.14-slim-trixie
RUN apt-get update \
    && apt-get install -y --no-install-recommends postgresql-client \
    && rm -rf /var/lib/apt/lists/* \
    && useradd --create-home --home-dir /data swarm \
    && install --directory --owner swarm /link
COPY --from=build /opt/swarm /opt/swarm
ENV PATH=/opt/swarm/bin:$PATH
USER swarm
WORKDIR /data
VOLUME /data
CMD ["swarm", "--help"]
