"""The parts of `ops/tests/request-sizes`."""
