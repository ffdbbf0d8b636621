# The operator: Debian's Python, what uv.lock names, the engine's program for certificates and object storage, and PgBouncer
# for poolers. `make images` builds it; the context has the wheel, the list of dependencies with their hashes, the program,
# scripts/pgbouncer, and the library that PgBouncer loads.
ARG BASE=debian:trixie-slim
FROM $BASE AS system
# Without SOURCE_DATE_EPOCH the user would have the day of the build as that of its password. The libraries are PgBouncer's.
RUN apt-get update \
 && apt-get install -y --no-install-recommends ca-certificates python3 libcares2 libevent-2.1-7t64 libldap2 \
 && groupadd --gid 10001 lakebase \
 && SOURCE_DATE_EPOCH=0 useradd --uid 10001 --gid 10001 --no-create-home --home-dir /nonexistent --shell /usr/sbin/nologin lakebase \
 && rm -rf /var/lib/apt/lists/* /var/cache/apt /var/cache/ldconfig/aux-cache /var/log/*

FROM system AS pgbouncer
COPY pgbouncer /tmp/
RUN /tmp/pgbouncer /opt/pgbouncer

# What installs packages stays here.
FROM system AS packages
# Compiled Python then names the hash of its source, and not the time when that was installed.
ENV SOURCE_DATE_EPOCH=0
RUN apt-get update && apt-get install -y --no-install-recommends python3-venv && python3 -m venv /opt/lakebase
COPY requirements.txt /tmp/
RUN /opt/lakebase/bin/pip install --no-cache-dir --require-hashes --requirement /tmp/requirements.txt
COPY *.whl /tmp/
RUN /opt/lakebase/bin/pip install --no-cache-dir --no-deps /tmp/*.whl \
 && rm -r /opt/lakebase/bin/pip* /opt/lakebase/lib/python3*/site-packages/pip /opt/lakebase/lib/python3*/site-packages/pip-*

FROM system
LABEL org.opencontainers.image.title="Lakebase operator" \
      org.opencontainers.image.description="The control plane of Lakebase on Kubernetes" \
      org.opencontainers.image.licenses="Apache-2.0"
COPY --from=pgbouncer /opt/pgbouncer /opt/pgbouncer
# Scanners for vulnerabilities read dpkg's list.
RUN cat /opt/pgbouncer/package >> /var/lib/dpkg/status && touch /var/lib/dpkg/info/pgbouncer.list
COPY --from=packages /opt/lakebase /opt/lakebase
COPY lakebase /usr/bin/lakebase
COPY liblakebase_pgbouncer.so /usr/lib/liblakebase_pgbouncer.so
COPY doc /usr/share/doc/lakebase
ENV PATH=/opt/lakebase/bin:/opt/pgbouncer/bin:/usr/bin:/bin PYTHONUNBUFFERED=1 PYTHONDONTWRITEBYTECODE=1
ENV LAKEBASE_PGBOUNCER_PRELOAD=/usr/lib/liblakebase_pgbouncer.so
USER 10001:10001
ENTRYPOINT ["lakebase-operator"]
CMD ["run"]
