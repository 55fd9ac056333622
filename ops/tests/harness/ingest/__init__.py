"""The parts of `ops/tests/ingest-faults`."""
