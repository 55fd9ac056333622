//! Findings about a cluster and their cures: [`Admin::diagnose`].
//!
//! ```text
//!  nodes, topics, groups ──gather──► Facts ──examine──► findings, most urgent first
//! ```
//!
//! [`facts`] asks the cluster and decides nothing; [`examine`] and [`partitions`] are pure. Each finding belongs to a row of
//! [`FINDING_KINDS`]. The command line, the dashboard, the alerts and the manual use its title, so that an
//! operator meets the same words everywhere. Whether a node or a partition is well is decided by the rules of the
//! [verdict](crate::Verdict); the doctor adds the explanation and the cure, and [`causes`] relates effects to causes.
//!
//! Every verdict runs [`examine::all`] through [`judge`]. Critical findings must therefore come from there, and depend
//! only on the survey.

mod bottlenecks;
mod causes;
mod damage;
mod examine;
mod facts;
mod groups;
mod keys;
mod kinds;
mod lag;
pub(crate) mod listeners;
mod partitions;
mod queues;
mod racks;
mod sign_on;
mod transactions;

pub(crate) use examine::{count, end_mass_failure, nodes, some};
pub use kinds::{FINDING_KINDS, FindingKind, Urgency};

use crate::admin::Admin;
use crate::admin::nodes::NodeStatus;
use crate::admin::replicas::MoveProgress;
use crate::error::Result;
use crate::verdict::{Survey, Verdict};
use facts::Facts;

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
    /// The finding that explains this one, which passes with it.
    pub effect_of: Option<FindingCause>,
}

impl Finding {
    /// Whether the rules for nodes, voters and replicas cover this finding, so that the verdict has its own words for it
    /// and knows which stops it allows.
    pub(crate) fn is_of_replication(&self) -> bool {
        kinds::OF_REPLICATION.contains(&self.kind)
    }
}

/// A reference to the finding that explains another one.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FindingCause {
    /// Its kind.
    pub kind: &'static FindingKind,
    /// Its nodes.
    pub nodes: Vec<u64>,
}

impl FindingCause {
    fn is(&self, finding: &Finding) -> bool {
        self.kind == finding.kind && self.nodes == finding.nodes
    }
}

/// One cause with its effects. Returned by [`Diagnosis::by_cause`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FindingGroup<'a> {
    /// The cause.
    pub cause: &'a Finding,
    /// Its effects, the most urgent first.
    pub effects: Vec<&'a Finding>,
}

impl FindingGroup<'_> {
    /// Returns the highest urgency of the cause and its effects.
    pub fn urgency(&self) -> Urgency {
        self.effects.iter().map(|effect| effect.kind.urgency).fold(self.cause.kind.urgency, Urgency::min)
    }
}

/// The state of a cluster and its findings. Returned by [`Admin::diagnose`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Diagnosis {
    /// The problems, the most urgent first. Causes and effects are listed alike; see [`by_cause`](Self::by_cause).
    pub findings: Vec<Finding>,
    /// Parts that could not be examined, with the reason.
    pub skipped: Vec<String>,
    /// The registered nodes with their reports.
    pub nodes: Vec<NodeStatus>,
    /// Moves of replicas under way.
    pub moves: Vec<MoveProgress>,
    /// The verdict that the findings about nodes and partitions explain.
    pub verdict: Verdict,
}

impl Diagnosis {
    /// Returns the urgency of the most urgent finding; `None` if nothing is wrong.
    pub fn urgency(&self) -> Option<Urgency> {
        self.findings.iter().map(|finding| finding.kind.urgency).min()
    }

    /// Returns one entry for each cause, the most urgent first. An effect whose cause was removed from
    /// [`findings`](Self::findings) has an entry of its own.
    pub fn by_cause(&self) -> Vec<FindingGroup<'_>> {
        group(&self.findings)
    }
}

fn group(findings: &[Finding]) -> Vec<FindingGroup<'_>> {
    let mut groups: Vec<FindingGroup<'_>> =
        findings.iter().map(|cause| FindingGroup { cause, effects: Vec::new() }).collect();
    let mut is_shown = vec![true; findings.len()];
    for (at, finding) in findings.iter().enumerate() {
        let Some(cause) = &finding.effect_of else { continue };
        if let Some(position) = findings.iter().position(|other| cause.is(other) && other.effect_of.is_none())
        {
            groups[position].effects.push(finding);
            is_shown[at] = false;
        }
    }
    let shown = groups.into_iter().zip(is_shown).filter_map(|(group, is_shown)| is_shown.then_some(group));
    let mut groups: Vec<FindingGroup<'_>> = shown.collect();
    groups.sort_by_key(FindingGroup::urgency);
    groups
}

/// Examines a survey without the further questions of the doctor, and returns the verdict.
pub(crate) fn judge(survey: Survey, wall_ms: i64) -> Verdict {
    let facts = Facts::of(survey, wall_ms);
    let mut findings = examine::all(&facts);
    arrange(&facts, &mut findings);
    Verdict::new(&facts.survey, &findings)
}

/// Puts the most urgent findings first, and relates effects to causes.
fn arrange(facts: &Facts, findings: &mut [Finding]) {
    // Stable, so that findings of one kind keep the order of their subjects.
    findings.sort_by_key(|finding| kinds::rank(finding.kind));
    causes::link(facts, findings);
}

impl Admin {
    /// Examines nodes, advertised addresses, partitions, groups, queues, transactions and bottlenecks.
    /// [`Diagnosis::skipped`] lists those that did not respond in time and those that the user may not see.
    ///
    /// # Errors
    /// The last error if no node responds.
    pub async fn diagnose(&self) -> Result<Diagnosis> {
        let mut facts = facts::gather(self).await?;
        let (mut findings, unread) = keys::examine(self, &facts).await;
        findings.extend(groups::examine(&facts.groups, facts.wall_ms));
        findings.extend(queues::examine(&facts.queues));
        findings.extend(transactions::examine(&facts.transactions, facts.wall_ms));
        findings.extend(bottlenecks::examine(&facts.bottlenecks));
        let is_critical = findings.iter().any(|finding| finding.kind.urgency == Urgency::Critical);
        assert!(!is_critical, "a critical finding must come from the survey, or the status would miss it");
        findings.extend(examine::all(&facts));
        facts.skipped.extend(listeners::unchecked(&facts.survey));
        facts.skipped.extend(unread);
        arrange(&facts, &mut findings);
        let verdict = Verdict::new(&facts.survey, &findings);
        Ok(Diagnosis {
            findings,
            skipped: facts.skipped,
            nodes: facts.survey.nodes,
            moves: facts.moves,
            verdict,
        })
    }
}

#[cfg(test)]
mod tests;
