# An image with one Rondo node and the libraries that it needs: docs/guides/docker.md.
#   docker build --build-arg BUILD_COMMIT=$(git rev-parse HEAD) -t rondo .
# Both base images can be replaced, for a private registry or for the tests (tests/tests/deploy/containers):
#   BUILDER needs Rust, bash, a C compiler, and a C library that is not newer than the one in RUNTIME
#   RUNTIME needs that C library, libgcc_s and libm, but no shell
ARG BUILDER=rust:1.100-slim-bookworm
ARG RUNTIME=gcr.io/distroless/cc-debian12

FROM ${BUILDER} AS build
WORKDIR /src
COPY . .
# The commit that `rondo --version` names. It may be left out.
ARG BUILD_COMMIT
# "no" compiles once, without profile-guided optimisation.
ARG PGO=yes
# Without LLVM's tools, or if the training fails, the script says so and builds a slower program.
RUN [ "$PGO" = no ] || rustup component add llvm-tools; bash config/package/optimise.sh \
    && mkdir -p /image/empty \
    && cp target/dist/rondo /image/rondo

# config/package/image.sh also uses this stage with a binary that is already built.
FROM ${RUNTIME}
LABEL org.opencontainers.image.title="rondo" \
      org.opencontainers.image.description="A Dynamo-style replicated key-value store" \
      org.opencontainers.image.licenses="Apache-2.0"
COPY --from=build /image/rondo /usr/local/bin/rondo
# A new named volume gets the owner of the directory that it is mounted on.
COPY --from=build --chown=65532:65532 /image/empty /var/lib/rondo
COPY --from=build --chown=65532:65532 /image/empty /etc/rondo
# The user is a number, because Kubernetes cannot check that a name does not stand for root.
USER 65532:65532
ENV PATH=/usr/local/bin:$PATH \
    RONDO_DATA_DIR=/var/lib/rondo \
    RONDO_CLIENT_ADDR=0.0.0.0:7700 \
    RONDO_PEER_ADDR=0.0.0.0:7701
VOLUME /var/lib/rondo
EXPOSE 7700 7701
STOPSIGNAL SIGTERM
# Checks whether this node accepts requests. A failure is no reason for a restart. Kubernetes has its own probes.
HEALTHCHECK --interval=5s --timeout=15s --start-period=60s --retries=3 CMD ["/usr/local/bin/rondo", "status", "--ready"]
ENTRYPOINT ["/usr/local/bin/rondo"]
CMD ["server"]
