//! Tests of the state of transactions.
