# Builds an image that contains only the static sqlrep binary:
#   docker build -f deploy/Dockerfile -t sqlrep .
FROM rust:1.95-alpine AS build
RUN apk add --no-cache make musl-dev
WORKDIR /sqlrep
COPY . .
RUN cargo build --profile dist --locked --package sqlrep-cli

FROM scratch
COPY --from=build /sqlrep/target/dist/sqlrep /sqlrep
EXPOSE 4001 4002
VOLUME /data
# The image has no /tmp, so temporary files for downloads and uploads go to the data volume.
ENV TMPDIR=/data
ENTRYPOINT ["/sqlrep"]
CMD ["node", "--mode=page", "--data-dir=/data", "--http-addr=0.0.0.0:4001", "--http-adv-addr=localhost:4001"]
