# Adds an unchanged image to compose.yaml, as one instance with two standbys. Clients reach it at
# localhost:8081, 8082 and 8083. See docs/applications/containers.md for the variables.
x-mount: &mount
  SQLREP_MOUNT: /mounts/${APP_DATABASE:?the name of the database file}
  SQLREP_MOUNT_READS: lease
  SQLREP_MOUNT_BEGIN: immediate

x-app: &app
  image: ${APP_IMAGE:?the image of the application}
  command: ${APP_COMMAND:?the ENTRYPOINT and CMD of the image}
  # The node's user. As root, an entrypoint could take the mount's directory away from the node.
  user: "1000:1000"
  cap_drop: [ALL]
  restart: unless-stopped
  stop_grace_period: 60s
  environment:
    SQLREP_MARKERS: ${APP_DIRECTORY:?the directory of the database file}/${APP_DATABASE}
    SQLREP_HEALTH_SOCKET: /tmp/sqlrep-health
  # The image's own check would fail on a standby.
  healthcheck:
    test: [CMD, /opt/sqlrep/sqlrep, health]
    interval: 5s
    start_period: 10m

services:
  copy-binary:
    image: sqlrep:local
    pull_policy: never
    command: [copy-binary, /data/]
    network_mode: none
    healthcheck: {disable: true}
    volumes: ["binary:/data"]

  node-1:
    environment: *mount
    volumes: ["mount-1:/mounts"]
  app-1:
    <<: *app
    entrypoint: /opt/sqlrep/sqlrep run --singleton=app --forward=4080:app-1:${APP_PORT:?} --
    ports: ["127.0.0.1:8081:4080"]
    volumes: ["binary:/opt/sqlrep:ro", "mount-1:${APP_DIRECTORY}:nocopy"]
    depends_on:
      copy-binary: {condition: service_completed_successfully}
      node-1: {condition: service_started}

  node-2:
    environment: *mount
    volumes: ["mount-2:/mounts"]
  app-2:
    <<: *app
    entrypoint: /opt/sqlrep/sqlrep run --singleton=app --forward=4080:app-2:${APP_PORT:?} --
    ports: ["127.0.0.1:8082:4080"]
    volumes: ["binary:/opt/sqlrep:ro", "mount-2:${APP_DIRECTORY}:nocopy"]
    depends_on:
      copy-binary: {condition: service_completed_successfully}
      node-2: {condition: service_started}

  node-3:
    environment: *mount
    volumes: ["mount-3:/mounts"]
  app-3:
    <<: *app
    entrypoint: /opt/sqlrep/sqlrep run --singleton=app --forward=4080:app-3:${APP_PORT:?} --
    ports: ["127.0.0.1:8083:4080"]
    volumes: ["binary:/opt/sqlrep:ro", "mount-3:${APP_DIRECTORY}:nocopy"]
    depends_on:
      copy-binary: {condition: service_completed_successfully}
      node-3: {condition: service_started}

volumes:
  binary:
  mount-1:
  mount-2:
  mount-3:
