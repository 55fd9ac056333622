"""The parts of ops/tests/queues."""
