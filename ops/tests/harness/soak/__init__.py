"""A long run of five nodes under load and failures. `ops/tests/soak.md` describes it."""
