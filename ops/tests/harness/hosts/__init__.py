"""The parts of `ops/tests/host-faults`. The soak builds on its cluster, workers, runner and history."""
