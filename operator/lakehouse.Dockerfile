# The mirror of `spec.lakehouse`: Debian's Python, and what uv.lock names for the extra `lakehouse`. `make images` builds it; the
# context has the operator's wheel, and the list of dependencies with their hashes.
ARG BASE=debian:trixie-slim
FROM $BASE AS system
# Without SOURCE_DATE_EPOCH the user would have the day of the build as that of its password.
RUN apt-get update \
 && apt-get install -y --no-install-recommends ca-certificates python3 \
 && groupadd --gid 10001 lakebase \
 && SOURCE_DATE_EPOCH=0 useradd --uid 10001 --gid 10001 --no-create-home --home-dir /nonexistent --shell /usr/sbin/nologin lakebase \
 && rm -rf /var/lib/apt/lists/* /var/cache/apt /var/cache/ldconfig/aux-cache /var/log/*

# What installs packages stays here.
FROM system AS packages
# Compiled Python then names the hash of its source, and not the time when that was installed.
ENV SOURCE_DATE_EPOCH=0
RUN apt-get update && apt-get install -y --no-install-recommends python3-venv && python3 -m venv /opt/lakebase
COPY requirements.txt /tmp/
RUN /opt/lakebase/bin/pip install --no-cache-dir --no-deps --require-hashes --requirement /tmp/requirements.txt
COPY *.whl /tmp/
RUN /opt/lakebase/bin/pip install --no-cache-dir --no-deps /tmp/*.whl \
 && rm -r /opt/lakebase/bin/pip* /opt/lakebase/lib/python3*/site-packages/pip /opt/lakebase/lib/python3*/site-packages/pip-*

FROM system
LABEL org.opencontainers.image.title="Lakebase lakehouse" \
      org.opencontainers.image.description="Mirrors tables of a lakebase into Iceberg" \
      org.opencontainers.image.licenses="Apache-2.0"
COPY --from=packages /opt/lakebase /opt/lakebase
COPY doc /usr/share/doc/lakebase
ENV PATH=/opt/lakebase/bin:/usr/bin:/bin PYTHONUNBUFFERED=1 PYTHONDONTWRITEBYTECODE=1
USER 10001:10001
ENTRYPOINT ["python3", "-m", "lakebase_lakehouse"]
