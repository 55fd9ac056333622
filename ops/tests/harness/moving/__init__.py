"""The parts of `ops/tests/migrate`: moves from real Kafka clusters, and mirrors."""
