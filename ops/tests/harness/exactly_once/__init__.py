"""The parts of `ops/tests/transactions`: whole applications and other projects' tests, against nodes that die."""
