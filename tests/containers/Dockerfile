# The programs of the suite, as their makers publish them. The image knows nothing about sqlrep.
FROM golang:1.27-bookworm AS pocketbase
RUN CGO_ENABLED=0 go install github.com/pocketbase/pocketbase/examples/base@v0.40.4

FROM python:3.11-bookworm
RUN pip install --no-cache-dir isso==0.14.0 gunicorn==23.0.0
COPY --from=pocketbase /go/bin/base /usr/local/bin/pocketbase
