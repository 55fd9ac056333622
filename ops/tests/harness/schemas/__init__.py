"""The parts of `ops/tests/registry-clients`."""
