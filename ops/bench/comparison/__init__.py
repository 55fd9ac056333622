"""Runs Strandline, Apache Kafka, Krabka and NATS JetStream in turns under the same load: see `ops/bench/compare`."""
