# The engine, PostgreSQL 17 and 18: every member of a lakebase runs from this image. `make images` builds it, with the programs of
# `make build` in the context. Members run as the user `lakebase`, on a root file system that nobody writes to.
ARG BASE=debian:trixie-slim

# Debian 13 has no PostgreSQL 18, so it is compiled from Debian 14's source, without patches. Both majors then use the same glibc
# and ICU, and an upgrade does not change the order of text. The extensions need neither, and are Debian 14's binaries.
# ONLY_17 leaves it out, which saves `make e2e-ci` ten minutes of one processor.
FROM $BASE AS postgres-18
ARG ONLY_17
RUN mkdir -p /installed/usr; [ -z "$ONLY_17" ] || exit 0; \
    apt-get update \
 && apt-get install -y --no-install-recommends bison bzip2 flex gcc libc6-dev libicu-dev libkrb5-dev libldap-dev liblz4-dev \
      libpam0g-dev libreadline-dev libssl-dev libxml2-dev libxslt1-dev libzstd-dev make perl pkgconf uuid-dev zlib1g-dev
WORKDIR /build
COPY debian-14 /usr/local/bin/
RUN [ -z "$ONLY_17" ] || exit 0; \
    debian-14 source --download-only --tar-only postgresql-18 \
 && debian-14 download postgresql-18-cron postgresql-18-pgaudit postgresql-18-pgvector \
 && tar xf postgresql-18_*.orig.tar.bz2 --strip-components=1 \
 && ./configure --quiet --prefix=/usr/lib/postgresql/18 --datadir=/usr/share/postgresql/18 --with-system-tzdata=/usr/share/zoneinfo \
      --with-icu --with-ssl=openssl --with-lz4 --with-zstd --with-libxml --with-libxslt --with-uuid=e2fs --with-gssapi --with-ldap \
      --with-pam CFLAGS='-O2 -fstack-protector-strong' CPPFLAGS=-D_FORTIFY_SOURCE=2 LDFLAGS=-Wl,-z,relro,-z,now \
 && make --silent --jobs "$(nproc)" world-bin \
 && make --silent install-world-bin DESTDIR=/installed \
 && strip --strip-unneeded /installed/usr/lib/postgresql/18/bin/* /installed/usr/lib/postgresql/18/lib/*.so \
 && for package in *.deb; do dpkg-deb --extract "$package" /installed; done \
 && install -D -m 644 COPYRIGHT /installed/usr/share/doc/postgresql-18/copyright \
 && cd /installed/usr/lib/postgresql/18/lib \
 && rm -rf bitcode libecpg*.a libpgtypes.a libpq*.a

FROM $BASE
LABEL org.opencontainers.image.title="Lakebase engine" \
      org.opencontainers.image.description="Safekeeper, page server and compute agent of Lakebase, with PostgreSQL 17 and 18, pgvector, pgaudit and pg_cron" \
      org.opencontainers.image.licenses="Apache-2.0"
# Debian's packages would make a database, and a certificate, whose key everybody who has the image would know. LLVM, for compiling
# long queries (jit), is two fifths of it all: PostgreSQL goes without, as in all our tests. Its packages stay registered, so that
# apt can add extensions in images made from this one.
# CloudNativePG's images of extensions lack the libraries of its own base image: PostGIS needs GnuTLS and the four after it.
# A cluster may choose a user ID that has no name in this image. `initdb` needs a name: libnss-wrapper provides one.
# A database that comes along names its locale, as a rule that of PostgreSQL's official image: without it no server starts on its
# postgresql.conf. Others can be made in images of this one (docs/guides/extensions.md).
# Without SOURCE_DATE_EPOCH users would have the day of the build as that of their password. debconf writes its answers in another
# order each time; where packages are added, it makes its files anew.
RUN export SOURCE_DATE_EPOCH=0 \
 && mkdir -p /etc/postgresql-common \
 && echo 'create_main_cluster = false' > /etc/postgresql-common/createcluster.conf \
 && apt-get update \
 && apt-get install -y --no-install-recommends ca-certificates libnss-wrapper locales postgresql-17 \
      postgresql-17-cron postgresql-17-pgaudit postgresql-17-pgvector \
      libgnutls30t64 libidn2-0 libp11-kit0 libtasn1-6 libunistring5 \
 && localedef -c -i en_US -f UTF-8 en_US.UTF-8 \
 && groupadd --gid 10001 lakebase \
 && useradd --uid 10001 --gid 10001 --no-create-home --home-dir /nonexistent --shell /usr/sbin/nologin lakebase \
 && rm /etc/ssl/private/ssl-cert-snakeoil.key \
 && find /etc/ssl/certs \( -name ssl-cert-snakeoil.pem -o -lname ssl-cert-snakeoil.pem \) -delete \
 && rm -rf /usr/lib/*/libLLVM* /usr/lib/*/libz3.so* /usr/lib/llvm-* \
      /usr/lib/postgresql/17/lib/llvmjit* /usr/lib/postgresql/17/lib/bitcode \
 && rm -rf /var/lib/apt/lists/* /var/cache/apt /var/cache/debconf/* /var/cache/ldconfig/aux-cache /var/log/*
COPY --from=postgres-18 /installed/usr /usr
COPY lakebase /usr/bin/lakebase
COPY liblakebase_vfs.so /usr/lib/lakebase/liblakebase_vfs.so
COPY doc /usr/share/doc/lakebase
# PostgreSQL's programs themselves: those in /usr/bin are a wrapper of Debian's, which looks for servers that there are none of here,
# and takes longer for that than psql for a query.
ENV PATH=/usr/lib/postgresql/17/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
# The build fails if the engine cannot keep the data of Debian's PostgreSQL. Computes trust the mark that a pass leaves.
ENV LAKEBASE_CHECKED_POSTGRES=/usr/lib/lakebase/checked-postgres
RUN for bin in /usr/lib/postgresql/*/bin; do \
      lakebase check-postgres --postgres-bin "$bin" --postgres-user lakebase --remember || exit; \
    done
USER 10001:10001
CMD ["lakebase", "--help"]
