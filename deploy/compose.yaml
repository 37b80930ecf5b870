# Three coordinators, three brokers, three replica nodes, a gateway, Jaeger, Prometheus and Grafana:
#   docker compose -f deploy/compose.yaml up --build
# Each three-node cluster tolerates the loss of one container. To use images from scripts/images, without a registry:
#   docker compose -f deploy/compose.yaml up -d --no-build gateway broker-1 broker-2 broker-3 replica-1 replica-2 replica-3
# This file is compatible with Compose 1.29.
# Authentication is off, so ports are published on loopback only.
# See docs/operations/containers.md and docs/operations/security.md.

version: "3.8"

x-service: &service
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  restart: unless-stopped
  stop_grace_period: 20s
  healthcheck:
    test: ["CMD", "/app", "healthcheck"]
    interval: 2s
    timeout: 2s
    retries: 30

x-environment: &environment
  # Allows unauthenticated listeners on the Compose network. Only the entries in `ports` are published.
  QUARTET_INSECURE: "true"
  OTEL_EXPORTER_OTLP_ENDPOINT: http://jaeger:4318
  QUARTET_TELEMETRY__DETAIL: compact

x-coordinator: &coordinator
  <<: *service
  image: ${QUARTET_COORDINATOR_IMAGE:-quartet-coordinator}
  build: { context: .., dockerfile: deploy/docker/Dockerfile, args: { BIN: quartet-coordinator } }

x-coordinator-environment: &coordinator-environment
  <<: *environment
  QUARTET_LISTEN: 0.0.0.0:2379
  QUARTET_PEER_LISTEN: 0.0.0.0:2380
  QUARTET_CONSUL__LISTEN: 0.0.0.0:8500
  QUARTET_CONSUL__DNS_LISTEN: 0.0.0.0:8600
  QUARTET_CLUSTER__INITIAL_PEERS: '{"coordinator-1": "http://coordinator-1:2380", "coordinator-2": "http://coordinator-2:2380", "coordinator-3": "http://coordinator-3:2380"}'

x-registered: &registered
  <<: *environment
  QUARTET_COORDINATOR__ENDPOINTS: http://coordinator-1:2379,http://coordinator-2:2379,http://coordinator-3:2379

x-broker: &broker
  <<: *service
  image: ${QUARTET_BROKER_IMAGE:-quartet-broker}
  build: { context: .., dockerfile: deploy/docker/Dockerfile, args: { BIN: quartet-broker } }
  depends_on: [coordinator-1, coordinator-2, coordinator-3]

x-broker-environment: &broker-environment
  <<: *registered
  QUARTET_LISTEN: 0.0.0.0:7070
  QUARTET_PEER_LISTEN: 0.0.0.0:7071
  # Kafka clients in containers get `broker-N:9092`. The published ports lead to the listener `host`, which advertises them.
  QUARTET_KAFKA__LISTEN: 0.0.0.0:9092
  QUARTET_KAFKA__LISTENERS__HOST__LISTEN: 0.0.0.0:9093
  QUARTET_AMQP__LISTEN: 0.0.0.0:5672
  # NATS clients discover the published ports. A client in a container must list `broker-N:4222` itself.
  QUARTET_NATS__LISTEN: 0.0.0.0:4222
  QUARTET_CLUSTER__INITIAL_PEERS: '{"broker-1": "http://broker-1:7071", "broker-2": "http://broker-2:7071", "broker-3": "http://broker-3:7071"}'

x-replica: &replica
  <<: *service
  image: ${QUARTET_REPLICA_IMAGE:-quartet-replica}
  build: { context: .., dockerfile: deploy/docker/Dockerfile, args: { BIN: quartet-replica } }
  depends_on: [coordinator-1, coordinator-2, coordinator-3]

x-replica-environment: &replica-environment
  <<: *registered
  QUARTET_CONFIG: /etc/quartet/replica.toml
  # Sentinel gives containers `replica-N:6379`. The published ports lead to the listener `host`, which advertises them.
  QUARTET_REDIS__LISTEN: 0.0.0.0:6379
  QUARTET_REDIS__LISTENERS__HOST__LISTEN: 0.0.0.0:6380
  QUARTET_LISTEN: 0.0.0.0:6300
  QUARTET_PEER_LISTEN: 0.0.0.0:6301

services:
  coordinator-1:
    <<: *coordinator
    environment: { <<: *coordinator-environment, QUARTET_NODE: coordinator-1, QUARTET_ADVERTISE: "coordinator-1:2379" }
    ports: ["127.0.0.1:2379:2379", "127.0.0.1:8500:8500", "127.0.0.1:8600:8600", "127.0.0.1:8600:8600/udp"]
    volumes: ["coordinator-1:/data"]

  coordinator-2:
    <<: *coordinator
    environment: { <<: *coordinator-environment, QUARTET_NODE: coordinator-2, QUARTET_ADVERTISE: "coordinator-2:2379" }
    ports: ["127.0.0.1:22379:2379", "127.0.0.1:18500:8500", "127.0.0.1:18600:8600", "127.0.0.1:18600:8600/udp"]
    volumes: ["coordinator-2:/data"]

  coordinator-3:
    <<: *coordinator
    environment: { <<: *coordinator-environment, QUARTET_NODE: coordinator-3, QUARTET_ADVERTISE: "coordinator-3:2379" }
    ports: ["127.0.0.1:32379:2379", "127.0.0.1:28500:8500", "127.0.0.1:28600:8600", "127.0.0.1:28600:8600/udp"]
    volumes: ["coordinator-3:/data"]

  broker-1:
    <<: *broker
    environment: { <<: *broker-environment, QUARTET_NODE: broker-1, QUARTET_ADVERTISE: "broker-1:7070", QUARTET_KAFKA__LISTENERS__HOST__ADVERTISE: "127.0.0.1:9092", QUARTET_NATS__ADVERTISE: "127.0.0.1:4222" }
    ports: ["127.0.0.1:7070:7070", "127.0.0.1:9092:9093", "127.0.0.1:5672:5672", "127.0.0.1:4222:4222"]
    volumes: ["broker-1:/data"]

  broker-2:
    <<: *broker
    environment: { <<: *broker-environment, QUARTET_NODE: broker-2, QUARTET_ADVERTISE: "broker-2:7070", QUARTET_KAFKA__LISTENERS__HOST__ADVERTISE: "127.0.0.1:19092", QUARTET_NATS__ADVERTISE: "127.0.0.1:14222" }
    ports: ["127.0.0.1:17070:7070", "127.0.0.1:19092:9093", "127.0.0.1:15673:5672", "127.0.0.1:14222:4222"]
    volumes: ["broker-2:/data"]

  broker-3:
    <<: *broker
    environment: { <<: *broker-environment, QUARTET_NODE: broker-3, QUARTET_ADVERTISE: "broker-3:7070", QUARTET_KAFKA__LISTENERS__HOST__ADVERTISE: "127.0.0.1:29092", QUARTET_NATS__ADVERTISE: "127.0.0.1:24222" }
    ports: ["127.0.0.1:27070:7070", "127.0.0.1:29092:9093", "127.0.0.1:25673:5672", "127.0.0.1:24222:4222"]
    volumes: ["broker-3:/data"]

  replica-1:
    <<: *replica
    environment: { <<: *replica-environment, QUARTET_NODE: replica-1, QUARTET_ADVERTISE: "replica-1:6300", QUARTET_REDIS__LISTENERS__HOST__ADVERTISE: "127.0.0.1:6379" }
    ports: ["127.0.0.1:6300:6300", "127.0.0.1:6379:6380"]
    volumes: ["replica-1:/data", "./docker/replica.toml:/etc/quartet/replica.toml:ro"]

  replica-2:
    <<: *replica
    environment: { <<: *replica-environment, QUARTET_NODE: replica-2, QUARTET_ADVERTISE: "replica-2:6300", QUARTET_REDIS__LISTENERS__HOST__ADVERTISE: "127.0.0.1:16479" }
    ports: ["127.0.0.1:16300:6300", "127.0.0.1:16479:6380"]
    volumes: ["replica-2:/data", "./docker/replica.toml:/etc/quartet/replica.toml:ro"]

  replica-3:
    <<: *replica
    environment: { <<: *replica-environment, QUARTET_NODE: replica-3, QUARTET_ADVERTISE: "replica-3:6300", QUARTET_REDIS__LISTENERS__HOST__ADVERTISE: "127.0.0.1:26479" }
    ports: ["127.0.0.1:26300:6300", "127.0.0.1:26479:6380"]
    volumes: ["replica-3:/data", "./docker/replica.toml:/etc/quartet/replica.toml:ro"]

  gateway:
    <<: *service
    image: ${QUARTET_GATEWAY_IMAGE:-quartet-gateway}
    build: { context: .., dockerfile: deploy/docker/Dockerfile, args: { BIN: quartet-gateway } }
    environment: { <<: *registered, QUARTET_LISTEN: "0.0.0.0:8080", QUARTET_ADVERTISE: "gateway:8080" }
    ports: ["127.0.0.1:8080:8080"]
    volumes: ["gateway:/data"]
    depends_on: [coordinator-1, coordinator-2, coordinator-3]

  jaeger:
    image: ${JAEGER_IMAGE:-jaegertracing/jaeger:2.20.0}
    restart: unless-stopped
    ports: ["127.0.0.1:16686:16686", "127.0.0.1:4317:4317", "127.0.0.1:4318:4318"]

  prometheus:
    image: ${PROMETHEUS_IMAGE:-prom/prometheus:v3.8.0}
    restart: unless-stopped
    command: ["--config.file=/etc/prometheus/prometheus.yml", "--storage.tsdb.path=/prometheus", "--enable-feature=exemplar-storage"]
    ports: ["127.0.0.1:9090:9090"]
    volumes: ["./prometheus:/etc/prometheus:ro", "prometheus:/prometheus"]

  grafana:
    image: ${GRAFANA_IMAGE:-grafana/grafana:12.3.0}
    restart: unless-stopped
    # Anonymous read-only access; the port is published on loopback only.
    environment: { GF_AUTH_ANONYMOUS_ENABLED: "true", GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/quartet/dashboards/quartet.json }
    ports: ["127.0.0.1:3000:3000"]
    volumes: ["./grafana/provisioning:/etc/grafana/provisioning:ro", "./grafana/dashboards:/etc/quartet/dashboards:ro", "grafana:/var/lib/grafana"]

volumes:
  coordinator-1:
  coordinator-2:
  coordinator-3:
  broker-1:
  broker-2:
  broker-3:
  replica-1:
  replica-2:
  replica-3:
  gateway:
  prometheus:
  grafana:
