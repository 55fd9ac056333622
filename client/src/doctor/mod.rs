//! Findings about a cluster and their cures: [`Admin::diagnose`].
//!
//! ```text
//!  nodes, topics, groups ──gather──► Facts ──examine──► findings, most urgent first
//! ```
//!
//! [`facts`] asks the cluster and decides nothing; [`examine`] and [`partitions`] are pure. Each finding belongs to a row of
//! [`FINDING_KINDS`]. The command line, the dashboard, the alerts and the manual use its title, so that an
//! operator meets the same words everywhere.

mod damage;
mod examine;
mod facts;
mod groups;
mod keys;
mod kinds;
mod listeners;
mod partitions;
mod queues;
mod transactions;

pub use kinds::{FINDING_KINDS, FindingKind, Urgency};

use crate::admin::Admin;
use crate::admin::nodes::NodeStatus;
use crate::admin::replicas::MoveProgress;
use crate::error::Result;

/// Something that is wrong with the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Finding {
    /// Its kind, with title and urgency.
    pub kind: &'static FindingKind,
    /// The problem, with names and values.
    pub what: String,
    /// The cure.
    pub cure: String,
    /// Ids of the nodes that are concerned, if it is about nodes.
    pub nodes: Vec<u64>,
}

/// The state of a cluster and its findings. Returned by [`Admin::diagnose`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Diagnosis {
    /// The problems, the most urgent first.
    pub findings: Vec<Finding>,
    /// Parts that could not be examined, with the reason.
    pub skipped: Vec<String>,
    /// The registered nodes with their reports.
    pub nodes: Vec<NodeStatus>,
    /// Moves of replicas under way.
    pub moves: Vec<MoveProgress>,
}

impl Diagnosis {
    /// Returns the urgency of the most urgent finding; `None` if nothing is wrong.
    pub fn urgency(&self) -> Option<Urgency> {
        self.findings.iter().map(|finding| finding.kind.urgency).min()
    }
}

impl Admin {
    /// Examines nodes, advertised addresses, partitions, groups, queues and transactions.
    /// [`Diagnosis::skipped`] lists those that did not answer in time and those that the user may not see.
    ///
    /// # Errors
    /// The last error if no node answers.
    pub async fn diagnose(&self) -> Result<Diagnosis> {
        let mut facts = facts::gather(self).await?;
        let mut findings = examine::all(&facts);
        findings.extend(groups::examine(&facts.groups, facts.now_ms));
        findings.extend(queues::examine(&facts.queues));
        findings.extend(transactions::examine(&facts.transactions, facts.now_ms));
        let (answers, (misplaced, unread)) =
            futures::join!(listeners::ask(self, &facts), keys::examine(self, &facts));
        findings.extend(misplaced);
        let (wrong, unchecked) = listeners::examine(&facts, &answers);
        findings.extend(wrong);
        facts.skipped.extend(unchecked);
        facts.skipped.extend(unread);
        // Stable, so that findings of one kind keep the order of their subjects.
        findings.sort_by_key(|finding| kinds::rank(finding.kind));
        Ok(Diagnosis { findings, skipped: facts.skipped, nodes: facts.nodes, moves: facts.moves })
    }
}

#[cfg(test)]
mod tests;
