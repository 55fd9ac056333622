//! The rules that a cluster under its controller must keep, and the cases in which it has not.

use std::collections::BTreeMap;
use std::fmt;

/// A rule that was broken at one rest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The rule.
    pub rule: Rule,
    /// Description of the first case.
    pub what: String,
    /// Number of cases.
    pub cases: u64,
}

impl Finding {
    pub(crate) fn new(rule: Rule, what: String) -> Self {
        Finding { rule, what, cases: 1 }
    }
}

/// A rule that a walk checks, the most important first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rule {
    /// No assertion fails.
    NoPanic,
    /// The cluster comes to rest, and stays so until the next event.
    Rest,
    /// No other placement has more writable partitions.
    Writable,
    /// No other placement has more replicas that work.
    Replicas,
    /// No other voters survive more losses of one node or one rack.
    Voters,
    /// No other placement survives more losses of one rack.
    Racks,
    /// Each move, drain and election that the cluster has accepted has ended as it was ordered.
    Orders,
    /// A node that is down counts for nothing if, and only if, the cluster can do without it.
    Replaced,
    /// No disk is close to full.
    Disks,
    /// The leaders of each topic are even.
    TopicLeaders,
    /// The leaders of all topics together are even.
    Leaders,
    /// The nodes of a rack hold even bytes.
    Bytes,
    /// The nodes of a rack hold even numbers of replicas.
    ReplicaCounts,
    /// No replica moves twice for one event.
    OneMove,
    /// A short absence or a new controller causes no copy.
    NoCopies,
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Rule::NoPanic => "no-panic",
            Rule::Rest => "rest",
            Rule::Writable => "writable",
            Rule::Replicas => "replicas",
            Rule::Voters => "voters",
            Rule::Racks => "racks",
            Rule::Orders => "orders",
            Rule::Replaced => "replaced",
            Rule::Disks => "disks",
            Rule::TopicLeaders => "topic-leaders",
            Rule::Leaders => "leaders",
            Rule::Bytes => "bytes",
            Rule::ReplicaCounts => "replica-counts",
            Rule::OneMove => "one-move",
            Rule::NoCopies => "no-copies",
        })
    }
}

/// The first case of each broken rule, with the number of cases.
#[derive(Default)]
pub(crate) struct Findings(BTreeMap<Rule, Finding>);

impl Findings {
    pub fn add(&mut self, rule: Rule, what: impl FnOnce() -> String) {
        self.0.entry(rule).and_modify(|known| known.cases += 1).or_insert_with(|| Finding::new(rule, what()));
    }

    pub fn into_list(self) -> Vec<Finding> {
        self.0.into_values().collect()
    }
}
