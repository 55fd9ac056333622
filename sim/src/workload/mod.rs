//! Clients of a run. They use the ordinary SDK, except those in [`kafka`] and [`http`], and record everything
//! they attempt and are told in the history. The [`applications`] report to invariants of their own, and the
//! [`neighbours`] record nothing.
//!
//! A fifth of the explorations have the clients of `access`, a fifth those of `registry`, and a quarter those of
//! `transactions`. The other special workloads come with conditions.

pub mod access;
pub mod admin;
pub mod applications;
pub(crate) mod auditor;
pub(crate) mod consume;
pub mod group;
pub mod http;
pub mod kafka;
pub mod neighbours;
pub mod offsets;
pub mod operator;
pub mod produce;
pub(crate) mod queues;
pub mod read;
pub mod registry;
pub mod tiers;
pub mod transactions;

use crate::history::{Outcome, Tp};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use strandline_client::{Error, TopicPartition};

/// Outcome of an attempt that ended with this SDK error.
pub fn outcome_of<T>(error: &Error) -> Outcome<T> {
    match error.may_have_happened() {
        true => Outcome::Unknown(error.to_string()),
        false => Outcome::Failed(error.to_string()),
    }
}

pub fn tp_of(tp: &TopicPartition) -> Tp {
    Tp { topic: tp.topic.clone(), partition: tp.partition }
}

/// A flag that is set once and polled by many. A run uses one to stop all its clients. Clones share the same
/// flag.
#[derive(Clone, Debug, Default)]
pub struct Signal(Arc<AtomicBool>);

impl Signal {
    /// Sets the flag for good.
    pub fn set(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    pub fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}
