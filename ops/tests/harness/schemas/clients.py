"""The clients of the schema registry. Their manifests and drivers are in `clients/registry-*`."""
from .. import clients
from ..clients import Client, Ecosystem

PYTHON = Ecosystem("registry-python", clients.PYTHON.steps)
JAVASCRIPT = Ecosystem("registry-javascript", clients.JAVASCRIPT.steps)
GO = Ecosystem("registry-go", clients.GO.steps)
RUST = Ecosystem("registry-rust", [["cargo", "build", "--locked", "--target-dir", "target"]])
NODE = "node"

# Its driver also compiles Protobuf and carries records through Kafka, so every run needs it.
CARRIER = Client("confluent-kafka-python", [PYTHON], ["venv/bin/python", "driver.py"])
CLIENTS = [
    CARRIER,
    Client("confluent-javascript", [JAVASCRIPT], [NODE, "confluent.mjs"]),
    Client("kafkajs-registry", [JAVASCRIPT], [NODE, "kafkajs.mjs"]),
    Client("confluent-kafka-go", [GO], ["bin/confluent"]),
    Client("franz-go", [GO], ["bin/franz"]),
    Client("schema_registry_converter", [RUST], ["target/debug/strandline-compat-registry"]),
]
