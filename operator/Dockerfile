# The images `operator` and `lakehouse`, each a target. `make images` builds them, each from a context of its own, which has the
# operator's wheel and that image's dependencies from uv.lock with their hashes.
ARG BASE=debian:trixie-slim

# Debian 13's Python is too old. Debian 14's is installed with the libraries that it needs, among them glibc, so dpkg lists them all.
# Everything else, OpenSSL above all, is Debian 13's, which gets security fixes sooner.
FROM $BASE AS system
# As in .python-version.
ARG PYTHON
COPY debian-14 /usr/local/bin/
# The libraries are PgBouncer's; with them here, both images have the same layer.
# pip runs from its archive, which the next stage removes.
# Without SOURCE_DATE_EPOCH the user would have the day of the build as that of its password.
RUN export DEBIAN_FRONTEND=noninteractive \
 && apt-get update \
 && apt-get install -y --no-install-recommends ca-certificates libcares2 libevent-2.1-7t64 libldap2 \
 && debian-14 install -y --no-install-recommends --no-remove "python$PYTHON" \
 && (cd /tmp/debian-14 && debian-14 download python3-pip-whl && dpkg-deb --extract python3-pip-whl_*.deb pip) \
 && mv /tmp/debian-14/pip/usr/share/python-wheels/pip-*.whl /tmp/pip.zip \
 && groupadd --gid 10001 lakebase \
 && SOURCE_DATE_EPOCH=0 useradd --uid 10001 --gid 10001 --no-create-home --home-dir /nonexistent --shell /usr/sbin/nologin lakebase \
 && rm -rf /tmp/debian-14 /var/lib/apt/lists/* /var/cache/apt /var/cache/debconf/* /var/cache/ldconfig/aux-cache /var/log/*

FROM system AS python
ARG PYTHON
LABEL org.opencontainers.image.licenses="Apache-2.0"
COPY requirements.txt /tmp/
# With SOURCE_DATE_EPOCH, compiled Python names the hash of its source, and not the time when that was installed.
# The generated classes of `kubernetes`, of which only three are imported, would take 45 MB and most of the time to compile.
RUN "python$PYTHON" -m venv --without-pip /opt/lakebase \
 && /opt/lakebase/bin/python /tmp/pip.zip/pip install --no-cache-dir --no-compile --no-deps --only-binary :all: --require-hashes \
      --requirement /tmp/requirements.txt \
 && SOURCE_DATE_EPOCH=0 /opt/lakebase/bin/python -m compileall -q -x '/kubernetes/(aio/)?client/(api|models)/[^_]' /opt/lakebase/lib
COPY *.whl /tmp/
RUN SOURCE_DATE_EPOCH=0 /opt/lakebase/bin/python /tmp/pip.zip/pip install --no-cache-dir --no-deps /tmp/*.whl \
 && rm /tmp/*.whl /tmp/pip.zip /tmp/requirements.txt
COPY doc /usr/share/doc/lakebase
ENV PATH=/opt/lakebase/bin:/usr/bin:/bin PYTHONUNBUFFERED=1 PYTHONDONTWRITEBYTECODE=1

# The mirror of `spec.lakehouse`. Docker's classic builder runs every stage above its target, so the operator's stages come last.
FROM python AS lakehouse
LABEL org.opencontainers.image.title="Lakebase lakehouse" \
      org.opencontainers.image.description="Mirrors tables of a lakebase into Iceberg"
USER 10001:10001
ENTRYPOINT ["python3", "-m", "lakebase_lakehouse"]

FROM system AS pgbouncer
COPY pgbouncer /tmp/
RUN /tmp/pgbouncer /opt/pgbouncer

# The operator, with the engine's program for certificates and object storage, and PgBouncer for poolers.
FROM python AS operator
LABEL org.opencontainers.image.title="Lakebase operator" \
      org.opencontainers.image.description="The control plane of Lakebase on Kubernetes"
COPY --from=pgbouncer /opt/pgbouncer /opt/pgbouncer
# Scanners for vulnerabilities read dpkg's list.
RUN cat /opt/pgbouncer/package >> /var/lib/dpkg/status && touch /var/lib/dpkg/info/pgbouncer.list
COPY lakebase /usr/bin/lakebase
COPY liblakebase_pgbouncer.so /usr/lib/liblakebase_pgbouncer.so
ENV PATH=/opt/lakebase/bin:/opt/pgbouncer/bin:/usr/bin:/bin LAKEBASE_PGBOUNCER_PRELOAD=/usr/lib/liblakebase_pgbouncer.so
USER 10001:10001
ENTRYPOINT ["lakebase-operator"]
CMD ["run"]
