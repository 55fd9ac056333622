# The cluster of compose.yaml with TLS, logins and access rules:
#   docker compose -f ops/deploy/compose.yaml -f ops/deploy/compose.secured.yaml up
# Dashboard: https://localhost:8080, user admin. Its password, and the authority that browsers and clients must trust:
#   docker compose -f ops/deploy/compose.yaml exec node-1 cat /etc/strandline/admin.password /etc/strandline/ca.pem
# Command line: docker compose -f ops/deploy/compose.yaml exec node-1 strandline cluster status

x-client: &client
  STRANDLINE_CA_FILE: /etc/strandline/ca.pem
  STRANDLINE_USER: admin
  STRANDLINE_PASSWORD_FILE: /etc/strandline/admin.password

x-secured: &secured
  <<: *client
  STRANDLINE_BOOTSTRAP: node-1:7070,node-2:7070,node-3:7070
  STRANDLINE_TLS_LISTENERS: grpc,kafka,http,peer
  STRANDLINE_TLS_CERTIFICATE_FILE: /etc/strandline/node.pem
  STRANDLINE_TLS_KEY_FILE: /etc/strandline/node.key
  STRANDLINE_TLS_CA_FILE: /etc/strandline/ca.pem
  STRANDLINE_CLIENT_AUTHENTICATION: required
  STRANDLINE_AUTHORIZER_ENABLE: "true"
  STRANDLINE_SUPER_USERS: User:admin
  STRANDLINE_SUPER_USER_PASSWORD_FILE: /etc/strandline/admin.password

x-node: &node
  environment: *secured
  volumes: ["security:/etc/strandline:ro"]
  depends_on:
    security: { condition: service_completed_successfully }
  healthcheck:
    test: [CMD, strandline, topic, list]

services:
  # Makes an authority, a certificate for all nodes, and the password of the first user.
  security:
    image: ${DEMO_IMAGE:-strandline-demo:${DEMO_PROFILE:-dev}}
    pull_policy: never
    user: "0:0"
    entrypoint: [sh, -ec]
    command:
      - |
        cd /etc/strandline
        test ! -e admin.password || exit 0
        strandline cert authority --dir .
        strandline cert node node node-1 node-2 node-3 localhost 127.0.0.1 --dir .
        head -c 18 /dev/urandom | base64 > admin.password
        chown 65532:65532 *
    volumes: ["security:/etc/strandline"]
  node-1: *node
  node-2: *node
  node-3: *node
  demonstration:
    environment: *client
    volumes: ["security:/etc/strandline:ro"]
  addresses:
    environment:
      MESSAGE: |-
        Strandline is running: three nodes and the demonstration, with TLS and the user admin.
          Dashboard      https://localhost:8080
          Kafka clients  localhost:9092,localhost:9093,localhost:9094
          SDK and CLI    localhost:7070,localhost:7071,localhost:7072
          In containers  node-1:9092 (Kafka), node-1:7070 (SDK and CLI)
          Password       docker compose exec node-1 cat /etc/strandline/admin.password
          Authority      docker compose exec node-1 cat /etc/strandline/ca.pem
          Logs           docker compose logs --follow

volumes:
  security:
