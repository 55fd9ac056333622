# The container image, compiled from the sources: `docker build -t strandline .`
# ops/docs/operate/containers.md shows how to run it. Set the arguments below with `--build-arg NAME=VALUE`.
# It compiles for the engine's processor. Without an engine, ops/package/image builds it with buildah.
# The file must work without BuildKit, so it has no `RUN --mount`, no `COPY --chmod` and no here-documents.
# It therefore keeps no compiled dependencies, and each change of the sources compiles everything again.

# A Debian with Rust and a C compiler. The image keeps only its C library, its certificates and BusyBox.
# Unless it has mdBook 0.5, the build compiles that tool for the manual, even with PROGRAM.
ARG BASE=docker.io/library/rust:1.100-slim-bookworm

FROM ${BASE} AS tools
RUN command -v busybox || { apt-get update && apt-get install --yes --no-install-recommends busybox-static; }

FROM tools AS files
# A file of the context to take instead of compiling the binary, such as `strandline` in the clone's root.
# It must run on BASE.
ARG PROGRAM=""
# Cargo's profile. `release` compiles sooner than `packaged`, and the unoptimized `dev` soonest.
ARG PROFILE=packaged
# Compilers that run at once. Fewer need less memory, except in the last step of `packaged`. The default sets 2 GiB of
# the available memory aside, and starts one compiler for each further GiB, up to the number of cores.
ARG CARGO_BUILD_JOBS=default
# The commit that `strandline --version` prints.
ARG GIT_COMMIT=""
# Set by compose.yaml if the user has chosen an image, which a build must not replace.
ARG DEMO_IMAGE=""
WORKDIR /sources
COPY . .
# One step compiles and removes Cargo's files, so that no layer keeps their gigabytes.
# A tmpfs belongs to root and takes the mode of the data directory. With 1777, any user can write to it.
RUN program=${PROGRAM:-$(ops/package/container/compile "$PROFILE" /build)} \
    && ops/package/image-root "$program" /image \
    && rm -rf /build \
    && install -d -m 1777 /data/strandline

FROM scratch
COPY --from=files /image /
# A new volume takes the owner and the mode that the data directory has in the image.
COPY --from=files --chown=65532:65532 /data /var/lib
USER 65532:65532
ENV STRANDLINE_DATA_DIR=/var/lib/strandline PATH=/usr/bin:/bin
WORKDIR /var/lib/strandline
VOLUME /var/lib/strandline
EXPOSE 7070 7170 8080 9092 27070 29092
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=3s --timeout=5s --start-period=60s --retries=10 CMD ["strandline-health"]
ENTRYPOINT ["strandline-entrypoint"]
