# The engine's image with PostGIS, for `spec.postgres.image`. An image of its own, because GDAL and its libraries would make
# every safekeeper and page server much larger. `make images` builds it.
ARG ENGINE=lakebase/engine:dev

# Debian 13 has no PostGIS for PostgreSQL 18, so it is compiled from Debian 14's source, for the libraries that 17's uses.
FROM $ENGINE AS postgis-18
USER root
RUN apt-get update \
 && apt-get install -y --no-install-recommends bison bzip2 flex g++ libgdal-dev libgeos-dev libicu-dev libjson-c-dev libkrb5-dev \
      libproj-dev libprotobuf-c-dev libsfcgal-dev libssl-dev libxml2-dev make perl pkgconf protobuf-c-compiler xz-utils
WORKDIR /build
COPY debian-14 /usr/local/bin/
RUN debian-14 source --download-only --tar-only postgis \
 && tar xf postgis_*.orig.tar.* --strip-components=1 \
 && ./configure --quiet --with-pgconfig=/usr/lib/postgresql/18/bin/pg_config --without-address-standardizer CFLAGS=-O2 CXXFLAGS=-O2 \
 && make --silent --jobs "$(nproc)" \
 && make --silent install DESTDIR=/installed

FROM $ENGINE
LABEL org.opencontainers.image.title="Lakebase engine with PostGIS"
USER root
RUN export SOURCE_DATE_EPOCH=0 \
 && apt-get update \
 && apt-get install -y --no-install-recommends postgresql-17-postgis-3 \
 && rm -rf /usr/lib/postgresql/17/lib/bitcode \
 && rm -rf /var/lib/apt/lists/* /var/cache/apt /var/cache/debconf/* /var/cache/fontconfig /var/cache/ldconfig/aux-cache /var/log/*
COPY --from=postgis-18 /installed/usr/lib/postgresql/18/lib /usr/lib/postgresql/18/lib
COPY --from=postgis-18 /installed/usr/share/postgresql/18/extension /usr/share/postgresql/18/extension
USER 10001:10001
