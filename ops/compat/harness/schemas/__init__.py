"""The parts of `ops/compat/registry`."""
