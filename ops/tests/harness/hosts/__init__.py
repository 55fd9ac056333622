"""The parts of `ops/tests/host-faults`."""
