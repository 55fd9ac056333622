//! All short histories of small clusters, and long random ones, before the judge of outcomes.
//!
//! ```text
//!   start ──event──▶ a copy has begun ──▶ at rest ──▶ judge
//!                           │                │
//!                       next event       next event
//! ```
//!
//! The controller and the metadata machine are the real code. [`explore`] tries each of the [`EVENTS`] after each other
//! one, both in the middle of a move and at rest. [`wander`] draws its events, their nodes and the time between them.

mod events;
#[cfg(test)]
mod tests;

pub use events::{EVENTS, Event, Rack, Role};

use crate::cluster::{Cluster, HOUR_MS, MINUTE_MS, SECOND_MS};
use crate::findings::{Finding, Rule};
use crate::outcomes::Judge;
use crate::rng::Rng;
use events::{DISK_BYTES, PARTITIONS};
use std::collections::BTreeMap;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use strandline_metadata::command::tp;
use strandline_record::BrokerId;

/// The clusters with which histories begin: one node for each letter, in the rack of that name. `-` has no rack.
pub const STARTS: [&str; 10] =
    ["---", "abc", "----", "aabc", "aabb", "-----", "aabbc", "aaabc", "------", "aabbcc"];

/// Size of each partition of the first topic. Its copy takes half a minute. Later topics stay empty.
const PARTITION_BYTES: u64 = 1 << 30;
/// The cluster is at rest when nothing has changed for this time.
const QUIET_MS: u64 = HOUR_MS;
/// Longest step of the clock.
const STEP_MAX_MS: u64 = 5 * MINUTE_MS;
/// Steps within which the cluster must come to rest.
const STEPS_MAX: usize = 3_000;

/// The results of some histories.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The histories that were played.
    pub histories: u64,
    /// The times that a cluster at rest was judged.
    pub judgements: u64,
    /// The broken rules.
    pub broken_rules: BTreeMap<Rule, BrokenRule>,
}

/// The cases of one broken rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokenRule {
    /// The judgements that have found it.
    pub cases: u64,
    /// The start and the events of the shortest history among them.
    pub history: Vec<String>,
    /// The finding at its end.
    pub what: String,
}

impl Report {
    /// Adds the results of other histories.
    pub fn merge(&mut self, other: Report) {
        self.histories += other.histories;
        self.judgements += other.judgements;
        for (rule, broken) in other.broken_rules {
            self.add(rule, broken);
        }
    }

    fn add(&mut self, rule: Rule, mut broken: BrokenRule) {
        if let Some(known) = self.broken_rules.remove(&rule) {
            let cases = known.cases + broken.cases;
            if known.history.len() <= broken.history.len() {
                broken = known;
            }
            broken.cases = cases;
        }
        self.broken_rules.insert(rule, broken);
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} histories, {} judgements: ", self.histories, self.judgements)?;
        if self.broken_rules.is_empty() {
            return write!(f, "no rule was broken");
        }
        write!(f, "these rules were broken")?;
        for (rule, broken) in &self.broken_rules {
            write!(
                f,
                "\n{rule}, {} times: {}\n    after {}",
                broken.cases,
                broken.what,
                broken.history.join("; ")
            )?;
        }
        Ok(())
    }
}

/// Plays every history of up to `length` events, from one of the [`STARTS`].
pub fn explore(start: &str, length: usize) -> Report {
    let mut report = Report::default();
    extend(&History::begin(start), length, &mut report);
    report
}

fn extend(history: &History, length: usize, report: &mut Report) {
    if length == 0 {
        return;
    }
    for event in EVENTS {
        let mut next = history.clone();
        if !next.happen(event) {
            continue;
        }
        report.histories += 1;
        if length > 1 && next.run(NextEventTime::Copy, report) == Ending::Interrupted {
            extend(&next, length - 1, report);
        }
        if next.rest(report) {
            extend(&next, length - 1, report);
        }
    }
}

/// Plays one random history of `length` events.
pub fn wander(seed: u64, length: usize) -> Report {
    let mut rng = Rng::new(seed);
    let mut history = History::begin(rng.pick(&STARTS));
    history.start = format!("seed {seed}, {}", history.start);
    let mut report = Report { histories: 1, ..Report::default() };
    while history.events.len() < length {
        let event = rng.pick(&EVENTS).with_role(Role::Number(rng.index(60)));
        if !history.happen(event) {
            continue;
        }
        let goes_on = match rng.within(0..=3) {
            0 => history.run(NextEventTime::Copy, &mut report) != Ending::Failed,
            1 => {
                let time_ms = history.cluster.now_ms() + rng.magnitude(HOUR_MS / SECOND_MS) * SECOND_MS;
                history.run(NextEventTime::Time(time_ms), &mut report) != Ending::Failed
            }
            _ => history.rest(&mut report),
        };
        if !goes_on || !report.broken_rules.is_empty() {
            return report;
        }
    }
    history.rest(&mut report);
    report
}

/// The moment at which the next event happens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NextEventTime {
    /// As soon as a replica is being copied.
    Copy,
    Time(u64),
    Rest,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ending {
    Interrupted,
    Rested,
    /// The code has panicked, or the cluster does not come to rest.
    Failed,
}

/// An event that has happened.
#[derive(Clone, Debug)]
struct PastEvent {
    event: Event,
    nodes: Vec<BrokerId>,
    was_at_rest: bool,
}

/// A cluster, and the events that have led to it.
#[derive(Clone)]
struct History {
    cluster: Cluster,
    judge: Judge,
    start: String,
    events: Vec<PastEvent>,
    is_at_rest: bool,
}

impl History {
    /// Forms a cluster with one topic of three replicas.
    fn begin(racks: &str) -> Self {
        let mut cluster = Cluster::new();
        for name in racks.bytes() {
            cluster.join(name.checked_sub(b'a').map(usize::from), DISK_BYTES);
        }
        run(&mut cluster, NextEventTime::Rest);
        let topic = cluster.create_topic(PARTITIONS, 3, 0).expect("the cluster has three nodes");
        for number in 0..PARTITIONS {
            cluster.disks.resize(tp(topic, number as i32), PARTITION_BYTES);
        }
        run(&mut cluster, NextEventTime::Rest);
        let start = format!("the start {racks}");
        History { cluster, judge: Judge::default(), start, events: Vec::new(), is_at_rest: true }
    }

    /// Returns whether the event was possible.
    fn happen(&mut self, event: Event) -> bool {
        let Some(nodes) = event.happen(&mut self.cluster) else { return false };
        self.events.push(PastEvent { event, nodes, was_at_rest: self.is_at_rest });
        self.is_at_rest = false;
        self.cluster.disks.traffic = Default::default();
        true
    }

    fn run(&mut self, until: NextEventTime, report: &mut Report) -> Ending {
        if self.is_at_rest {
            return Ending::Rested;
        }
        let finding = match catch_unwind(AssertUnwindSafe(|| run(&mut self.cluster, until))) {
            Ok(Ending::Failed) => {
                Finding::new(Rule::Rest, format!("still busy, lately with {}", self.cluster.last_command()))
            }
            Ok(ending) => {
                self.is_at_rest = ending == Ending::Rested;
                return ending;
            }
            Err(panic) => Finding::new(Rule::NoPanic, crate::panic_text(&*panic)),
        };
        self.record(finding, report);
        Ending::Failed
    }

    /// Waits until the cluster is at rest, and judges it. Returns whether the history can go on.
    fn rest(&mut self, report: &mut Report) -> bool {
        if self.run(NextEventTime::Rest, report) == Ending::Failed {
            return false;
        }
        report.judgements += 1;
        for finding in self.judge.examine(&self.cluster) {
            self.record(finding, report);
        }
        true
    }

    fn record(&self, finding: Finding, report: &mut Report) {
        let mut history = vec![self.start.clone()];
        for occurrence in &self.events {
            let nodes: Vec<u64> = occurrence.nodes.iter().map(|id| id.0).collect();
            let nodes = if nodes.is_empty() { String::new() } else { format!(" {nodes:?}") };
            let when = if occurrence.was_at_rest { "" } else { "before the rest, " };
            history.push(format!("{when}{}{nodes}", occurrence.event));
        }
        report.add(finding.rule, BrokenRule { cases: 1, history, what: finding.what });
    }
}

/// Lets the cluster work. The clock's steps double while nothing changes.
fn run(cluster: &mut Cluster, until: NextEventTime) -> Ending {
    let mut changed_ms = cluster.now_ms();
    let mut pause_ms = SECOND_MS;
    for _ in 0..STEPS_MAX {
        let has_changed = cluster.step();
        let copying_ms = cluster.copying_ms();
        let is_due = match until {
            NextEventTime::Copy => copying_ms.is_some(),
            NextEventTime::Time(time_ms) => cluster.now_ms() >= time_ms,
            NextEventTime::Rest => false,
        };
        if is_due {
            return Ending::Interrupted;
        }
        if has_changed || copying_ms.is_some() {
            changed_ms = cluster.now_ms();
            pause_ms = SECOND_MS;
        } else if cluster.now_ms() >= changed_ms + QUIET_MS {
            return Ending::Rested;
        } else {
            pause_ms = STEP_MAX_MS.min(2 * pause_ms);
        }
        if has_changed || cluster.has_response() {
            cluster.advance(SECOND_MS);
        } else {
            cluster.advance(copying_ms.unwrap_or(pause_ms).max(SECOND_MS));
        }
    }
    Ending::Failed
}
