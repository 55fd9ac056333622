# Three nodes and the demonstration on one machine. In the root of the repository:
#   docker compose up
#
#                       Kafka            gRPC             HTTP and dashboard
#   this machine        localhost:9092   localhost:7070   localhost:8080
#   other containers    node-1:9092      node-1:7070      node-1:8080
#
# Command line: docker compose exec node-1 strandline cluster status
# Logs:         docker compose logs --follow
#
# The image is unoptimized, because that compiles soonest. DEMO_PROFILE=release builds with another profile of Cargo, and
# DEMO_IMAGE=strandline:latest runs an image that the engine already has.
name: strandline

x-container: &container
  # A name of its own, so that nobody deploys the unoptimized binary as `strandline`.
  image: ${DEMO_IMAGE:-strandline-demo:${DEMO_PROFILE:-dev}}
  # It is built here, and is in no registry.
  pull_policy: never
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  # Docker's default keeps a log until the disk is full.
  logging:
    driver: json-file
    options: { max-size: 10m, max-file: "3" }

x-node: &node
  <<: *container
  restart: unless-stopped
  # Keeps the log out of the output of `up`, which ends with the addresses.
  attach: false
  # Above shutdown.timeout.ms, so that a stopping node can hand over its leadership.
  stop_grace_period: 20s
  # No `ulimits`: an engine may refuse more open files than it has itself, and a node raises its limit as far as it can.
  healthcheck:
    test: [CMD, wget, -q, -Y, "off", -O, /dev/null, "http://127.0.0.1:8080/readyz"]
    interval: 5s
    timeout: 5s
    start_period: 60s

x-settings: &settings
  STRANDLINE_FORM_CLUSTER: 1=node-1:7170,2=node-2:7170,3=node-3:7170
  STRANDLINE_LISTEN_PEER: 0.0.0.0:7170
  STRANDLINE_LISTEN_GRPC: 0.0.0.0:7070
  STRANDLINE_LISTEN_HTTP: 0.0.0.0:8080
  STRANDLINE_LISTEN_KAFKA: 0.0.0.0:9092
  # The published ports lead to these listeners, whose clients are told the nodes' ports on this machine.
  STRANDLINE_LISTENERS: HOST_KAFKA://:19092,HOST_GRPC://:17070,HOST_HTTP://:18080
  STRANDLINE_LISTENER_PROTOCOL_MAP: HOST_GRPC:grpc,HOST_HTTP:http
  STRANDLINE_INGEST_DEVELOPMENT: "true"

services:
  node-1:
    <<: *node
    # One service builds the image for all.
    build:
      context: ../..
      dockerfile: Dockerfile
      args:
        PROFILE: ${DEMO_PROFILE:-dev}
        DEMO_IMAGE: ${DEMO_IMAGE:-}
        CARGO_BUILD_JOBS: ${CARGO_BUILD_JOBS:-default}
    hostname: node-1
    environment:
      <<: *settings
      STRANDLINE_NODE_ID: 1
      STRANDLINE_ADVERTISE_PEER: node-1:7170
      STRANDLINE_ADVERTISE_GRPC: node-1:7070
      STRANDLINE_ADVERTISE_HTTP: node-1:8080
      STRANDLINE_ADVERTISE_KAFKA: node-1:9092
      STRANDLINE_ADVERTISED_LISTENERS: HOST_KAFKA://localhost:9092,HOST_GRPC://localhost:7070,HOST_HTTP://localhost:8080
    ports: ["127.0.0.1:9092:19092", "127.0.0.1:7070:17070", "127.0.0.1:8080:18080"]
    volumes: ["node-1:/var/lib/strandline"]
  node-2:
    <<: *node
    hostname: node-2
    environment:
      <<: *settings
      STRANDLINE_NODE_ID: 2
      STRANDLINE_ADVERTISE_PEER: node-2:7170
      STRANDLINE_ADVERTISE_GRPC: node-2:7070
      STRANDLINE_ADVERTISE_HTTP: node-2:8080
      STRANDLINE_ADVERTISE_KAFKA: node-2:9092
      STRANDLINE_ADVERTISED_LISTENERS: HOST_KAFKA://localhost:9093,HOST_GRPC://localhost:7071,HOST_HTTP://localhost:8081
    ports: ["127.0.0.1:9093:19092", "127.0.0.1:7071:17070", "127.0.0.1:8081:18080"]
    volumes: ["node-2:/var/lib/strandline"]
  node-3:
    <<: *node
    hostname: node-3
    environment:
      <<: *settings
      STRANDLINE_NODE_ID: 3
      STRANDLINE_ADVERTISE_PEER: node-3:7170
      STRANDLINE_ADVERTISE_GRPC: node-3:7070
      STRANDLINE_ADVERTISE_HTTP: node-3:8080
      STRANDLINE_ADVERTISE_KAFKA: node-3:9092
      STRANDLINE_ADVERTISED_LISTENERS: HOST_KAFKA://localhost:9094,HOST_GRPC://localhost:7072,HOST_HTTP://localhost:8082
    ports: ["127.0.0.1:9094:19092", "127.0.0.1:7072:17070", "127.0.0.1:8082:18080"]
    volumes: ["node-3:/var/lib/strandline"]
  demonstration:
    <<: *container
    command: [demo, --rate, "30000"]
    environment:
      STRANDLINE_BOOTSTRAP: node-1:7070,node-2:7070,node-3:7070
    restart: unless-stopped
    attach: false
    depends_on:
      node-1: { condition: service_healthy }
  # Prints the addresses when all nodes serve. It then waits, because `up` returns when its last attached container ends.
  addresses:
    <<: *container
    # The entry point of an older DEMO_IMAGE would take `sh` for a command of strandline.
    entrypoint: [sh, -c]
    command: ['trap "exit 0" INT TERM; echo "$$MESSAGE"; sleep 2147483647 & wait']
    environment:
      MESSAGE: |-
        Strandline is running: three nodes and the demonstration.
          Dashboard      http://localhost:8080
          Kafka clients  localhost:9092,localhost:9093,localhost:9094
          SDK and CLI    localhost:7070,localhost:7071,localhost:7072
          In containers  node-1:9092 (Kafka), node-1:7070 (SDK and CLI)
          Status         docker compose exec node-1 strandline cluster status
          Logs           docker compose logs --follow
    depends_on:
      node-1: { condition: service_healthy }
      node-2: { condition: service_healthy }
      node-3: { condition: service_healthy }
      demonstration: { condition: service_started }

volumes:
  node-1:
  node-2:
  node-3:
