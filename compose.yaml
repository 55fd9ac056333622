# `docker compose up` builds the image, and starts three nodes and the demonstration: http://localhost:8080
name: strandline
include: [ops/deploy/compose.yaml]
