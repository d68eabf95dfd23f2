# An image with the program `bequest` and its libraries, which runs as user 10001.
#
#   docker build --tag bequest .

# Debian with cargo. Its release must not be newer than BASE_IMAGE's, whose C library the program loads.
ARG RUST_IMAGE=docker.io/library/rust:1-slim-bookworm
# Any image with /bin/micromamba, which installs a prebuilt RocksDB.
ARG MICROMAMBA_IMAGE=docker.io/mambaorg/micromamba:2
ARG BASE_IMAGE=docker.io/library/debian:bookworm-slim

FROM ${MICROMAMBA_IMAGE} AS micromamba

FROM ${RUST_IMAGE} AS build
RUN apt-get update && apt-get install -y --no-install-recommends g++ libclang-dev
COPY --from=micromamba /bin/micromamba /usr/local/bin/
WORKDIR /src
COPY scripts scripts
RUN bash -c 'source scripts/environment && conda_install /opt/rocksdb "rocksdb=$rocksdb_version=*default"'
COPY . .
# The Cargo profile: release, or demo for a quick, unoptimized build.
ARG PROFILE=release
RUN ROCKSDB_LIB_DIR=/opt/rocksdb/lib scripts/cargo build --locked --profile "$PROFILE" --bin bequest
RUN install -D "target/$PROFILE/bequest" /out/usr/local/bin/bequest \
    && install -D -m 644 LICENSE /out/usr/share/doc/bequest/LICENSE \
    && ldd /out/usr/local/bin/bequest | grep -o '/opt/rocksdb/[^ ]*' | xargs install -D -t /out/opt/rocksdb/lib

FROM ${BASE_IMAGE}
# The certificates are for a snapshot store in S3.
RUN apt-get update && apt-get install -y --no-install-recommends ca-certificates \
    && apt-get clean && rm -rf /var/lib/apt/lists/* \
    && groupadd --gid 10001 bequest \
    && useradd --no-log-init --uid 10001 --gid 10001 --home-dir /var/lib/bequest --shell /usr/sbin/nologin bequest \
    && install -d -o bequest -g bequest /var/lib/bequest \
    && install -d /etc/bequest
COPY --from=build /out/ /
# Numeric, so that Kubernetes can verify runAsNonRoot.
USER 10001:10001
ENTRYPOINT ["/usr/local/bin/bequest"]
CMD ["--help"]
