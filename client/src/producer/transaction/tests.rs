//! Tests of transactions against the broker in memory.
