# One image for controllers, brokers, and both in one; also in ZooKeeper's place.
#
#   docker build -f deploy/Dockerfile -t klamm .
#   docker run --rm -p 9092:9092 klamm                       a cluster of one node
#   docker run --rm -p 9092-9097:9092-9097 -e KLAMM_BROKERS=3 klamm    three controllers and brokers
#   docker run --rm klamm klamm --help
#
# Configuration is by KAFKA_* variables, as in Apache's image, or by a file mounted at
# /mnt/shared/config/server.properties, or both. klamm_tools/container/plan.py decides what runs.

FROM python:3.11-slim-bookworm AS build
WORKDIR /src
ENV PIP_NO_CACHE_DIR=1 \
    PIP_DISABLE_PIP_VERSION_CHECK=1
# The dependencies and the build backend come first, in the versions of constraints.txt. So after an
# edit of the source, this layer is reused, and the build downloads nothing.
COPY pyproject.toml constraints.txt ./
RUN python -c 'import sys, tomllib; print(*tomllib.load(sys.stdin.buffer)["project"]["dependencies"], sep="\n")' \
      < pyproject.toml > requirements.txt \
 && python -m venv /opt/klamm \
 && /opt/klamm/bin/pip install --constraint constraints.txt --requirement requirements.txt \
 && python -m venv /opt/build \
 && /opt/build/bin/pip install --constraint constraints.txt hatchling
COPY README.md LICENSE NOTICE ./
COPY klamm klamm
COPY klamm_tools klamm_tools
COPY controller controller
COPY broker broker
COPY docs docs
COPY proto/klamm proto/klamm
RUN /opt/build/bin/hatchling build --target wheel \
 && /opt/klamm/bin/pip install --no-index dist/*.whl \
 && /opt/klamm/bin/python -m compileall -q /opt/klamm/lib

FROM python:3.11-slim-bookworm
LABEL org.opencontainers.image.title="klamm" \
      org.opencontainers.image.description="A Kafka cluster with a quorum of controllers" \
      org.opencontainers.image.licenses="Apache-2.0"
# Health checks call nc and netstat. Some base images lack apt's cache directory.
RUN mkdir -p /var/cache/apt/archives/partial \
 && apt-get update -qq \
 && apt-get install -y -qq --no-install-recommends netcat-openbsd net-tools \
 && rm -rf /var/lib/apt/lists/* /var/cache/apt/*
COPY --from=build /opt/klamm /opt/klamm
COPY deploy/entrypoint.sh deploy/healthcheck.py deploy/layout.sh deploy/server.properties /opt/klamm/share/
COPY deploy/confluent /etc/confluent/docker
RUN groupadd --gid 1000 appuser \
 && useradd --uid 1000 --gid appuser --create-home --shell /usr/sbin/nologin appuser \
 && sh /opt/klamm/share/layout.sh
ENV PATH=/opt/klamm/bin:/opt/kafka/bin:$PATH \
    PYTHONUNBUFFERED=1 \
    PYTHONDONTWRITEBYTECODE=1 \
    KAFKA_HOME=/opt/kafka \
    KAFKA_KLAMM_HTTP_HOST=0.0.0.0 \
    KAFKA_KLAMM_HTTP_PORT=9464
# appuser, as a number: Kubernetes cannot tell from a name that it is not root.
USER 1000
WORKDIR /home/appuser
VOLUME /var/lib/klamm
# Clients, controllers, metrics and health; with KLAMM_HTTP_TOKEN the HTTP API.
EXPOSE 9092 9093 9193 9464 9099
# SIGTERM is a controlled shutdown: a broker hands over what it leads, then stops.
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=10s --timeout=5s --start-period=20s --retries=2 \
  CMD ["python", "-S", "/opt/klamm/share/healthcheck.py"]
ENTRYPOINT ["sh", "/opt/klamm/share/entrypoint.sh"]
