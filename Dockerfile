# The container image, compiled from the sources: `docker build -t strandline .`
# ops/docs/operate/containers.md explains the arguments.

# A Debian with Rust and a C compiler. The image keeps only its C library, its certificates and BusyBox.
ARG BASE=docker.io/library/rust:1.95-slim-bookworm

FROM ${BASE} AS tools
RUN command -v busybox || { apt-get update && apt-get install --yes --no-install-recommends busybox-static; }

FROM tools AS files
# A file of the context to take instead of compiling.
ARG PROGRAM=""
ARG PROFILE=packaged
ARG CARGO_BUILD_JOBS=default
ARG GIT_COMMIT=""
WORKDIR /sources
COPY . .
# Cargo compares modification times, and the cache may be from a clone with newer files.
RUN --mount=type=cache,id=strandline,target=/cache,sharing=locked \
    find . -type f -exec touch {} + \
    && program=${PROGRAM:-$(CARGO_HOME=/cache/cargo CARGO_TARGET_DIR=/cache/target ops/package/build "$PROFILE")} \
    && ops/package/image-root "$program" /image \
    && mkdir -p /data/strandline

FROM scratch
COPY --from=files /image /
# A new volume takes the owner that the data directory has in the image.
COPY --from=files --chown=65532:65532 /data /var/lib
USER 65532:65532
ENV STRANDLINE_DATA_DIR=/var/lib/strandline PATH=/usr/bin:/bin
WORKDIR /var/lib/strandline
VOLUME /var/lib/strandline
EXPOSE 7070 7170 8080 9092 27070 29092
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=3s --timeout=5s --start-period=60s --retries=10 CMD ["strandline-health"]
ENTRYPOINT ["strandline-entrypoint"]
