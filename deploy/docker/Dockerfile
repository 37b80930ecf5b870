# Builds the image of one service:
#   docker build -f deploy/docker/Dockerfile --build-arg BIN=quartet-broker -t quartet-broker .
# The build stage does not depend on BIN, so the four images share one compilation.
# Without a registry, `scripts/images --compile` runs this file on locally built base images.

ARG BUILD_BASE=rust:1.95-slim-bookworm
ARG RUNTIME_BASE=gcr.io/distroless/cc-debian12:nonroot

FROM ${BUILD_BASE} AS build
WORKDIR /source
COPY . .
RUN cargo build --locked --release --bins && mkdir /data

FROM ${RUNTIME_BASE}
ARG BIN
COPY --from=build /source/target/release/${BIN} /app
# A new named volume inherits the owner of this directory.
COPY --from=build --chown=65532:65532 /data /data
ENV QUARTET_DATA_DIR=/data
VOLUME /data
USER 65532:65532
ENTRYPOINT ["/app"]
