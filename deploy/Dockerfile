# Builds an image with the static sqlrep binary and CA certificates. From the repository's root:
#   docker build -f deploy/Dockerfile -t sqlrep:local .
# The binary embeds libsqlrep for glibc and for musl, so it suits the image of any application.
FROM rust:1.100-bookworm AS build
WORKDIR /sqlrep
COPY .ci/install .ci/install
RUN .ci/install dist && mkdir /empty
# This includes .cargo/config.toml, without whose flags the C code doesn't compile for musl.
COPY . .
RUN target="$(uname -m)-unknown-linux-musl" && cargo xtask dist --target "$target" \
    && mv "target/$target/dist/sqlrep" /usr/local/bin/sqlrep

FROM scratch
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/ca-certificates.crt
COPY --from=build /usr/local/bin/sqlrep /sqlrep
# A new volume gets the owner of its directory. /mounts is for one that an application shares.
COPY --from=build --chown=1000:1000 /empty /data
COPY --from=build --chown=1000:1000 /empty /mounts
USER 1000:1000
EXPOSE 4001 4002
VOLUME /data
# The image has no /tmp, so temporary files for downloads and uploads go to the data volume.
ENV TMPDIR=/data
# Succeeds while the node responds, also during a restore or without a leader. With TLS or users,
# set SQLREP_ADDR, SQLREP_CA_CERT, SQLREP_USER and SQLREP_PASSWORD_FILE in the container.
HEALTHCHECK --interval=10s --timeout=5s --start-period=10m CMD ["/sqlrep", "status"]
# The default command exits unless the container has users in SQLREP_AUTH, or
# SQLREP_ALLOW_UNAUTHENTICATED=true. Don't set that here: it would open every node of this image.
ENTRYPOINT ["/sqlrep"]
# [::0.0.0.0] stands for all interfaces, with IPv6, IPv4 or both.
CMD ["node", "--mode=page", "--data-dir=/data", "--http-addr=[::0.0.0.0]:4001", "--http-adv-addr=localhost:4001"]
