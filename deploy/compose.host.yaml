# The services and archivers of one host of a cluster that `quartet init` has set up. Run it on each host.
# The host's directory must be in /etc/quartet, or in HOST_DIR, and user 65532 must own its secrets.
# See docs/operations/containers.md.

name: quartet

x-service: &service
  # The certificate and the advertised addresses name the host.
  network_mode: host
  user: "65532:65532"
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  restart: unless-stopped
  stop_grace_period: 20s
  ulimits: { nofile: 524288 }

x-node: &node
  <<: *service
  healthcheck:
    test: ["CMD", "/app", "healthcheck"]
    interval: 5s
    timeout: 5s
    retries: 12

x-archiver: &archiver
  <<: *service
  image: ${QUARTET_BACKUP_IMAGE:-quartet-backup}

# A mount of the whole directory shows replaced files, so the services reload them.
x-settings: &settings ${HOST_DIR:-/etc/quartet}:/etc/quartet:ro

services:
  coordinator:
    <<: *node
    image: ${QUARTET_COORDINATOR_IMAGE:-quartet-coordinator}
    environment: { QUARTET_CONFIG: /etc/quartet/coordinator.toml }
    volumes: [*settings, "coordinator:/data"]

  broker:
    <<: *node
    image: ${QUARTET_BROKER_IMAGE:-quartet-broker}
    environment: { QUARTET_CONFIG: /etc/quartet/broker.toml }
    volumes: [*settings, "broker:/data"]

  replica:
    <<: *node
    image: ${QUARTET_REPLICA_IMAGE:-quartet-replica}
    environment: { QUARTET_CONFIG: /etc/quartet/replica.toml }
    volumes: [*settings, "replica:/data"]

  gateway:
    <<: *node
    image: ${QUARTET_GATEWAY_IMAGE:-quartet-gateway}
    environment: { QUARTET_CONFIG: /etc/quartet/gateway.toml }
    volumes: [*settings, "gateway:/data"]

  backup-coordinator:
    <<: *archiver
    command: [run, coordinator]
    env_file:
      - docker/archive.env
      - { path: "${HOST_DIR:-/etc/quartet}/backup-coordinator.env", required: false }
      - { path: /etc/default/quartet-backup-coordinator, required: false }
    volumes: [*settings, "backup-coordinator:/data"]

  backup-broker:
    <<: *archiver
    command: [run, broker]
    env_file:
      - docker/archive.env
      - { path: "${HOST_DIR:-/etc/quartet}/backup-broker.env", required: false }
      - { path: /etc/default/quartet-backup-broker, required: false }
    volumes: [*settings, "backup-broker:/data"]

  backup-replica:
    <<: *archiver
    command: [run, replica]
    env_file:
      - docker/archive.env
      - { path: "${HOST_DIR:-/etc/quartet}/backup-replica.env", required: false }
      - { path: /etc/default/quartet-backup-replica, required: false }
    volumes: [*settings, "backup-replica:/data"]

volumes:
  coordinator:
  broker:
  replica:
  gateway:
  backup-coordinator:
  backup-broker:
  backup-replica:
