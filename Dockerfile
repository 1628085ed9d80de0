# One image with both programs: `docker build -t headwater .`.
# It holds them with their libraries and a CA bundle, and no shell. It runs as 65532 or any other UID, and writes only
# to /data and /tmp.
# `--target busybox` builds the stand-in for nats:alpine instead: the node alone, with a shell, as root.
#
# Meant to be the same whenever it is built: dependencies are locked, and tests/tools/rootfs gives all files one time.
# By itself it is not, for two reasons:
# - The tag of the base image moves. Name it by digest: `--build-arg RUST_IMAGE=rust:1.100-bookworm@sha256:…`.
# - The image says when it was made, unless BuildKit (0.13 or later) is told a time: `docker buildx build --provenance=false
#   --build-arg SOURCE_DATE_EPOCH=0 --output type=oci,dest=headwater.tar,rewrite-timestamp=true .`
ARG RUST_IMAGE=rust:1.100-bookworm
FROM ${RUST_IMAGE} AS build
WORKDIR /src
COPY . .
# One pair of caches per platform: a multi-platform build runs this step concurrently, with the same paths.
# Cargo compares modification times, which COPY preserves. Without `touch`, it would take the cached build of another
# checkout for that of these sources.
ARG TARGETPLATFORM
RUN --mount=type=cache,id=headwater-registry-${TARGETPLATFORM},sharing=locked,target=/usr/local/cargo/registry \
    --mount=type=cache,id=headwater-target-${TARGETPLATFORM},sharing=locked,target=/src/target \
    find . -path ./target -prune -o -type f -exec touch {} + \
 && cargo build --profile lto --locked -p headwater \
 && cargo build --release --locked -p headwater-operator \
 && tests/tools/rootfs /rootfs target/lto/headwater target/release/headwater-operator

FROM build AS busybox-files
RUN apt-get update \
 && apt-get install -y --no-install-recommends busybox-static \
 && tests/tools/rootfs --busybox /rootfs-busybox /rootfs/bin/headwater

FROM scratch AS busybox
COPY --from=busybox-files /rootfs-busybox /
ENV PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
EXPOSE 4222 6222 8222
ENTRYPOINT ["docker-entrypoint.sh"]
CMD ["nats-server", "--config", "/etc/nats/nats-server.conf"]

# The last stage is the default target.
FROM scratch
COPY --from=build /rootfs /
USER 65532:65532
ENV PATH=/bin
EXPOSE 4222 6222 8222
ENTRYPOINT ["/bin/headwater"]
CMD ["--config", "/nats-server.conf"]
