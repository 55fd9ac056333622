"""Runs real Kafka clients against a cluster and judges them: see `ops/tests/README.md`."""
