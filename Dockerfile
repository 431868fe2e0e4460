# An image of the working tree, for trials and for deploy/compose.yaml. The image of a release comes
# from deploy/package instead: that one is reproducible, has the operator, and has no shell.

FROM rust:1-bookworm AS build
WORKDIR /source
COPY rust-toolchain.toml .
RUN rustup toolchain install
COPY . .
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/source/target \
    cargo build --locked --release && \
    install -D -t /programs target/release/holdfast target/release/holdfastctl

FROM debian:bookworm-slim
# Backup stores and key services need the CAs. Health checks need curl.
RUN apt-get update && \
    apt-get install -y --no-install-recommends ca-certificates curl && \
    rm -rf /var/lib/apt/lists/* && \
    install -d -m 0700 -o 65532 -g 65532 /var/lib/holdfast
COPY --from=build /programs/ /usr/local/bin/
COPY LICENSE /usr/share/doc/holdfast/
USER 65532:65532
WORKDIR /var/lib/holdfast
EXPOSE 2379 2380
CMD ["holdfast"]
