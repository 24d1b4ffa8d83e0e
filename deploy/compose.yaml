# Runs three nodes on one machine: docker compose -f deploy/compose.yaml up --build
# The nodes serve clients at localhost:4001, localhost:4003 and localhost:4005. They have no TLS
# and no users, so the ports are published on the loopback interface only.
x-node: &node
  image: sqlrep:local
  pull_policy: never
  restart: unless-stopped
  stop_grace_period: 60s
  read_only: true
  cap_drop: [ALL]

x-flags: &flags
  # Every program on this machine, and every container on the project's network, has full access.
  SQLREP_ALLOW_UNAUTHENTICATED: "true"
  SQLREP_MODE: page
  SQLREP_DATA_DIR: /data
  # [::0.0.0.0] stands for all interfaces, with IPv6, IPv4 or both.
  SQLREP_HTTP_ADDR: "[::0.0.0.0]:4001"
  SQLREP_RAFT_ADDR: "[::0.0.0.0]:4002"
  SQLREP_JOIN: node-1:4002,node-2:4002,node-3:4002
  SQLREP_BOOTSTRAP_EXPECT: 3

services:
  node-1:
    <<: *node
    # Some versions of Compose fail if several services build the same tag.
    build:
      context: ..
      dockerfile: deploy/Dockerfile
    command: [node, --node-id=1, --http-adv-addr=localhost:4001, --raft-adv-addr=node-1:4002]
    environment: *flags
    ports: ["127.0.0.1:4001:4001"]
    volumes: ["data-1:/data"]
  node-2:
    <<: *node
    command: [node, --node-id=2, --http-adv-addr=localhost:4003, --raft-adv-addr=node-2:4002]
    environment: *flags
    ports: ["127.0.0.1:4003:4001"]
    volumes: ["data-2:/data"]
  node-3:
    <<: *node
    command: [node, --node-id=3, --http-adv-addr=localhost:4005, --raft-adv-addr=node-3:4002]
    environment: *flags
    ports: ["127.0.0.1:4005:4001"]
    volumes: ["data-3:/data"]

volumes:
  data-1:
  data-2:
  data-3:
