# `docker compose up` builds an image, and starts three nodes and the demonstration: http://localhost:8080

# Compose 1 cannot read this file. Its error quotes the first key, and later versions ignore that key.
x-needs-docker-compose-2.20-or-later: true
name: strandline
include: [ops/deploy/compose.yaml]
