"""The parts of `ops/compat/transactions`: whole applications and other projects' tests, against nodes that die."""
