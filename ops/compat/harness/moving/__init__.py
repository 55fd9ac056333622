"""The parts of `ops/compat/migrate`: moves from real Kafka clusters, and mirrors."""
