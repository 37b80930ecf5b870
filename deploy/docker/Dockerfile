# Builds the image of one service, or of the archiver with BIN=quartet-backup:
#   docker build -f deploy/docker/Dockerfile --build-arg BIN=quartet-broker -t quartet-broker .
# It compiles no other service. All images share one layer with the compiled dependencies.
# Without a registry, `scripts/images --compile` runs this file on locally built base images.

ARG BUILD_BASE=rust:1.100-slim-bookworm
ARG RUNTIME_BASE=gcr.io/distroless/cc-debian12:nonroot

# The workspace with empty source files, which an edit of the code does not change.
FROM ${BUILD_BASE} AS skeleton
WORKDIR /source
COPY . .
RUN find crates services deploy -type f ! -name Cargo.toml ! -name '*.rs' -delete && \
    find . -name '*.rs' -exec sh -c 'for file; do echo "#[allow(dead_code)] fn main() {}" >"$file"; done' sh {} +

FROM ${BUILD_BASE} AS build
WORKDIR /source
# The Cargo profile: `release`, or `dist`, which keeps the symbols.
ARG PROFILE=release
COPY --from=skeleton /source .
# With --bin, unlike --package, all programs use the same features of a dependency, which is then compiled once.
RUN cargo build --locked --profile "$PROFILE" \
    --bin quartet-coordinator --bin quartet-broker --bin quartet-replica --bin quartet-gateway --bin quartet-backup

COPY . .
RUN mkdir /data && sh deploy/notices/generate >THIRD-PARTY-NOTICES
ARG BIN
# Cargo detects changes by modification time, and the sources are older than the build of the skeleton.
RUN find crates services -name '*.rs' -exec touch {} + && \
    cargo build --locked --profile "$PROFILE" --bin "${BIN:?pass --build-arg BIN=quartet-SERVICE}" && \
    cp "target/$PROFILE/$BIN" app

FROM ${RUNTIME_BASE}
COPY --from=build /source/LICENSE /source/THIRD-PARTY-NOTICES /usr/share/doc/quartet/
COPY --from=build /source/app /app
# A new named volume inherits the owner of this directory.
COPY --from=build --chown=65532:65532 /data /data
ENV QUARTET_DATA_DIR=/data
VOLUME /data
USER 65532:65532
ENTRYPOINT ["/app"]
