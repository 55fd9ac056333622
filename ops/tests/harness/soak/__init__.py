"""A long run of five nodes under load and failures, without an operator. `ops/tests/soak.md` describes it."""
