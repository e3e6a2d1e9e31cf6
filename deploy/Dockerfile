# Balsa's image, which contains only static binaries and their licences. Build it in the repository's root:
#   docker build -f deploy/Dockerfile -t balsa:0.8.0 .
# Add `--build-arg PROFILE=quick` for a much quicker build with less optimization.
# On Linux, deploy/build-image builds the same image without Docker.

# The workspace with empty crates. It changes only with the manifests, so an edit to the code reuses the layer with the compiled
# dependencies. Unlike a cache mount, this works without BuildKit.
FROM rust:1.100-bookworm AS skeleton
WORKDIR /src
COPY . .
RUN set -e; \
    for crate in $(find . -name Cargo.toml -printf '%h\n'); do \
      mkdir -p /skeleton/$crate/src; \
      cp $crate/Cargo.toml /skeleton/$crate; \
      printf '//! Empty.\n' >/skeleton/$crate/src/lib.rs; \
      printf '//! Empty.\nfn main() {}\n' >/skeleton/$crate/src/main.rs; \
    done; \
    install -D /skeleton/client/src/main.rs /skeleton/client/cli/main.rs; \
    cp --parents Cargo.lock deploy/build-static /skeleton

FROM rust:1.100-bookworm AS build
ARG PROFILE=optimized
ENV CARGO_TARGET_DIR=/target
WORKDIR /src
COPY --from=skeleton /skeleton ./
RUN deploy/build-static --profile "$PROFILE" /unused
COPY . .
# Cargo compares modification times, and the sources may be older than the empty crates that it has compiled.
RUN find . -name '*.rs' -exec touch {} + && deploy/build-static --profile "$PROFILE" /out
RUN deploy/notices /out/licenses
RUN mkdir /empty

FROM scratch
LABEL org.opencontainers.image.title="balsa" \
      org.opencontainers.image.description="A strongly consistent, replicated key-value store" \
      org.opencontainers.image.licenses="MIT AND Apache-2.0 AND LGPL-2.1-or-later" \
      org.opencontainers.image.version="0.8.0"
COPY --from=build /out /
# The default data directory. A new volume that is mounted here takes over its owner.
COPY --from=build --chown=65532:65532 /empty /balsa-data
USER 65532:65532
WORKDIR /
ENV PATH=/
EXPOSE 3000 3300
ENTRYPOINT ["/balsa-node"]
CMD ["--help"]
