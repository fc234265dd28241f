# The image contains only the binary, its libraries and public CAs. Runs as user 10001 on a
# read-only root; data is in /var/lib/quipu, settings in /etc/quipu or the environment.
#
#     docker build --file deploy/Dockerfile --tag quipu:0.1.0 .
#     docker run --rm --publish 127.0.0.1:9192:9192 quipu:0.1.0 dev --set listeners.insecure=true \
#         --set listeners.client=0.0.0.0:9192 --set listeners.client-advertise=localhost:9192
#
# That node has no TLS and no logins. The default command, `serve`, needs settings and, to listen
# beyond loopback, certificates: see compose/cluster.yaml.

FROM rust:1.100-bookworm AS build
# RocksDB's bindings are generated with libclang; the allocator is built with make. The versions are Debian's.
# hadolint ignore=DL3008
RUN apt-get update \
    && apt-get install --yes --no-install-recommends libclang-dev make \
    && rm -rf /var/lib/apt/lists/*
WORKDIR /src
COPY . .
# Built without failpoints, so that faults cannot be injected into a release.
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/src/target \
    --mount=type=cache,target=/root/.cache/quipu \
    cargo xtask setup --release \
    && cargo build --release --locked --package quipu --features otel --bin quipu \
    && strip --output-file=/quipu target/release/quipu \
    && deploy/rootfs.sh /quipu /rootfs

FROM scratch
COPY --from=build /rootfs /
# Set ownership again, because container engines differ in whether they preserve it.
COPY --from=build --chown=10001:10001 /rootfs/var/lib/quipu /var/lib/quipu
LABEL org.opencontainers.image.title="Quipu" \
    org.opencontainers.image.description="A distributed replicated event log" \
    org.opencontainers.image.licenses="Apache-2.0"
# `quipu context` stores its contexts here. Mount a tmpfs here if the root is read-only.
ENV HOME=/tmp
USER 10001:10001
WORKDIR /var/lib/quipu
VOLUME ["/var/lib/quipu"]
EXPOSE 9192 9292 9644 8080
ENTRYPOINT ["/usr/bin/quipu"]
CMD ["serve"]
