# The engine's image with PostGIS, for `spec.postgres.image`. An image of its own, because GDAL and its libraries would make
# every safekeeper and page server much larger. `make images` builds it.
ARG ENGINE=lakebase/engine:dev
FROM $ENGINE
LABEL org.opencontainers.image.title="Lakebase engine with PostGIS"
USER root
RUN export SOURCE_DATE_EPOCH=0 \
 && apt-get update \
 && apt-get install -y --no-install-recommends postgresql-17-postgis-3 \
 && rm -rf /usr/lib/postgresql/17/lib/bitcode \
 && rm -rf /var/lib/apt/lists/* /var/cache/apt /var/cache/debconf/* /var/cache/fontconfig /var/cache/ldconfig/aux-cache /var/log/*
USER 10001:10001
