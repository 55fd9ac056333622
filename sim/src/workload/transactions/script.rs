//! The plan of one transaction, which any kind of producer can carry out.

use super::Mishaps;
use crate::history::{Attempt, Tp};
use rand::RngExt;
use rand::rngs::StdRng;
use std::collections::BTreeMap;
use std::time::Duration;
use strandline_client::ConsumerHandle;

/// Number of different keys. Few, so that compaction has work.
const KEYS: u32 = 8;

/// One record.
#[derive(Clone, Copy, Debug)]
pub struct ScriptRecord {
    pub key: u32,
    pub value_bytes: usize,
    pub copy_of: Option<Attempt>,
}

impl ScriptRecord {
    pub fn draw(rng: &mut StdRng, copy_of: Option<Attempt>) -> ScriptRecord {
        ScriptRecord { key: rng.random_range(0..KEYS), value_bytes: rng.random_range(18..500), copy_of }
    }
}

/// Records for one partition, and the pause after them.
#[derive(Clone, Debug)]
pub struct Write {
    pub tp: Tp,
    pub items: Vec<ScriptRecord>,
    pub pause: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionEnd {
    Commit,
    Abort,
    Abandon,
}

/// A request that a Kafka client treats as lost, and that arrives after all.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LateRequest {
    /// The last batch arrives this long after the abort that its loss causes.
    Batch(Duration),
    /// The request to end is repeated on a new connection. The first copy arrives within the next transaction.
    End,
}

/// An event between the last record and the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disturbance {
    Stall,
    Rival,
}

#[derive(Clone, Debug)]
pub struct Script {
    pub writes: Vec<Write>,
    /// Positions of the copier.
    pub offsets: BTreeMap<Tp, i64>,
    /// The consumer that has these positions, if it is the SDK's.
    pub consumer: Option<ConsumerHandle>,
    pub disturbance: Option<Disturbance>,
    pub ending: TransactionEnd,
    pub late: Option<LateRequest>,
}

impl Script {
    pub fn draw(rng: &mut StdRng, writes: Vec<Write>, mishaps: Mishaps) -> Script {
        let disturbance = match () {
            () if rng.random_bool(mishaps.rival) => Some(Disturbance::Rival),
            () if rng.random_bool(mishaps.stall) => Some(Disturbance::Stall),
            () => None,
        };
        let ending = match () {
            () if rng.random_bool(mishaps.abandon) => TransactionEnd::Abandon,
            () if rng.random_bool(mishaps.abort) => TransactionEnd::Abort,
            () => TransactionEnd::Commit,
        };
        let late = rng.random_bool(mishaps.late).then(|| match rng.random_bool(0.5) {
            true => LateRequest::Batch(Duration::from_millis(rng.random_range(0..200))),
            false => LateRequest::End,
        });
        Script { writes, offsets: BTreeMap::new(), consumer: None, disturbance, ending, late }
    }
}

/// The state of a producer after a script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScriptResult {
    Committed,
    /// The transaction is not known to be committed, and the producer can begin another one.
    NotCommitted,
    /// The producer is fenced or has given up.
    Closed,
}
