# Builds an image with the static sqlrep binary and CA certificates. From the repository's root:
#   docker build -f deploy/Dockerfile -t sqlrep:local .
FROM rust:1.95-alpine AS build
# Alpine removes superseded packages, so pinned versions would break the build.
# hadolint ignore=DL3018
RUN apk add --no-cache ca-certificates make musl-dev && mkdir /empty
WORKDIR /sqlrep
COPY . .
RUN cargo build --profile dist --locked --package sqlrep-cli

FROM scratch
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/ca-certificates.crt
COPY --from=build /sqlrep/target/dist/sqlrep /sqlrep
# A new volume gets the owner of this directory.
COPY --from=build --chown=1000:1000 /empty /data
USER 1000:1000
EXPOSE 4001 4002
VOLUME /data
# The image has no /tmp, so temporary files for downloads and uploads go to the data volume.
ENV TMPDIR=/data
# Succeeds while the node responds, also during a restore or without a leader. With TLS or users,
# set SQLREP_ADDR, SQLREP_CA_CERT, SQLREP_USER and SQLREP_PASSWORD_FILE in the container.
HEALTHCHECK --interval=10s --timeout=5s --start-period=10m CMD ["/sqlrep", "status"]
ENTRYPOINT ["/sqlrep"]
CMD ["node", "--mode=page", "--data-dir=/data", "--http-addr=0.0.0.0:4001", "--http-adv-addr=localhost:4001"]
