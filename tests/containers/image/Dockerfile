# Adds the configuration to the image of ../Dockerfile.
ARG PROGRAMS=sqlrep-test-programs:local
FROM $PROGRAMS
COPY isso.cfg /etc/
COPY 1_notes.js /etc/pocketbase/
ARG VERSION
ENV VERSION=$VERSION ISSO_SETTINGS=/etc/isso.cfg
