//! Years in the life of a cluster: the real controller and the real metadata machine, with modelled disks and copies.
//!
//! ```text
//!   calendar ──an event a day──▶ cluster ──steps until it rests──▶ rules ──▶ findings
//!                                 │   ▲                            least ──▶ the fewest bytes that would have done
//!                           deltas▼   │finished copies
//!                                 disks ─────────────────────────────────▶ the bytes that were copied
//! ```
//!
//! The clock jumps: by a second while the controller acts, to the end of copies while it waits for them, and by growing
//! steps while it is quiet. So a walk costs as much as its events do, however far apart they are.
//!
//! The judge of outcomes is that of the small histories, and `rules` adds those for even loads. They and `lower_bound`
//! use nothing of the controller, so that they cannot share its mistakes.
//!
//! The cluster is at rest when nothing has been copied or proposed for four hours. It breaks the rule `rest` if it is
//! still busy after 90 days or 50 commands for each partition, or acts again without an event.

mod calendar;
mod lower_bound;
mod plot;
mod report;
mod rules;
#[cfg(test)]
mod tests;

pub use crate::findings::{Finding, Rule};
pub use calendar::Event;
pub use report::{Episode, Report, Spread};

use crate::cluster::{Cluster, HOUR_MS, SECOND_MS};
use crate::outcomes::Judge;
use calendar::{Calendar, Entry};
use rules::ClusterSnapshot;
use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use strandline_record::TopicPartition;

const DAY_MS: u64 = 24 * HOUR_MS;

/// Steps without a change after which the cluster is at rest. Each is an eighth longer than the last, so together they
/// take four hours.
const QUIET_STEPS: u32 = 64;
/// Time after an event within which the cluster must come to rest.
const PATIENCE_MS: u64 = 90 * DAY_MS;
/// Commands for each partition, and for the cluster itself, within which it must come to rest.
const COMMANDS_PER_PARTITION_MAX: u64 = 50;
const COMMANDS_PER_CLUSTER_MAX: u64 = 2_000;

/// The size and the length of a walk. Equal shapes give equal walks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shape {
    /// Seed of everything random.
    pub seed: u64,
    /// Nodes at the start, at least 3. Their number stays within a tenth of this, or within one.
    pub nodes: usize,
    /// Racks, at most one for each node. `None`: the seed chooses 1 to 5.
    pub racks: Option<usize>,
    /// Partitions at the start, at least 1. Their number stays just below this.
    pub partitions: usize,
    /// Days on which an event is drawn.
    pub days: u64,
}

/// Takes a walk, and passes each episode to `observe` when it has ended.
///
/// The walk goes on after a broken rule. It ends early if the cluster does not come to rest, or if the code panics.
///
/// # Panics
/// If the shape has fewer than three nodes, no rack or no partition.
pub fn walk(shape: Shape, observe: &mut dyn FnMut(&Episode)) -> Report {
    assert!(shape.nodes >= 3 && shape.partitions >= 1 && shape.racks != Some(0), "invalid shape {shape:?}");
    let mut walk = Walk::new(shape);
    let mut report = Report { shape, racks: walk.calendar.rack_sizes(), episodes: Vec::new() };
    while let Some(entry) = walk.calendar.next(&walk.cluster) {
        let played = catch_unwind(AssertUnwindSafe(|| walk.play(entry)));
        let episode = played.unwrap_or_else(|panic| Episode {
            event: entry.event,
            began_ms: walk.cluster.now_ms(),
            findings: vec![Finding::new(Rule::NoPanic, crate::panic_text(&*panic))],
            ..Episode::default()
        });
        observe(&episode);
        let is_over = episode.findings.iter().any(|finding| finding.rule <= Rule::Rest);
        report.episodes.push(episode);
        if is_over {
            break;
        }
    }
    report
}

struct Walk {
    calendar: Calendar,
    cluster: Cluster,
    judge: Judge,
    /// The partitions of the latest episode with copies.
    moved: BTreeSet<TopicPartition>,
    /// The findings of the present episode.
    findings: Vec<Finding>,
    /// Whether a new controller has looked at the cluster since its nodes or topics last changed. The first one may find a
    /// move that its predecessor left out, because sizes had changed little or the replica had just moved.
    is_reviewed: bool,
}

/// The way in which an episode has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ending {
    /// The time leaves out the rest before a disturbance.
    Rested {
        busy_ms: u64,
    },
    /// The next event has come first, as the calendar intended.
    Interrupted,
    Restless,
}

impl Walk {
    fn new(shape: Shape) -> Self {
        Walk {
            calendar: Calendar::new(shape),
            cluster: Cluster::new(),
            judge: Judge::default(),
            moved: BTreeSet::new(),
            findings: Vec::new(),
            is_reviewed: false,
        }
    }

    /// Lets one event happen, waits for its consequences, and judges them.
    fn play(&mut self, entry: Entry) -> Episode {
        self.idle_until(entry.due_ms);
        let began_ms = self.cluster.now_ms();
        let topics = self.cluster.image().topics.size();
        let subject = self.calendar.begin(entry.event, &mut self.cluster);
        let ending = self.settle();
        let traffic = self.cluster.take_traffic();
        if traffic.copies > 0 {
            self.moved = traffic.holders_before.keys().copied().collect();
        }
        let snapshot = ClusterSnapshot::take(&self.cluster, &self.moved);
        let mut spent_ms = self.cluster.now_ms() - began_ms;
        match ending {
            Ending::Rested { busy_ms } => {
                spent_ms = busy_ms;
                // The status names a mass failure, during which nothing is balanced.
                if !self.judge.is_mass_failure(&self.cluster) {
                    self.findings.extend(snapshot.broken_rules());
                }
                self.findings.extend(self.judge.examine(&self.cluster));
            }
            Ending::Interrupted => {}
            Ending::Restless => {
                let what = format!(
                    "still busy after {} commands, lately with {}",
                    traffic.commands, traffic.last_command
                );
                self.findings.push(Finding::new(Rule::Rest, what));
            }
        }
        self.findings.extend(rules::second_moves(&traffic, self.cluster.image()));
        let is_passing = entry.event.is_passing() && !traffic.has_order;
        let is_plain = is_passing && self.cluster.image().topics.size() == topics;
        if is_passing {
            let may_be_late = !is_plain || traffic.has_new_controller && !self.is_reviewed;
            self.findings.extend(rules::needless_copies(&traffic, may_be_late));
        }
        self.is_reviewed = is_plain && (self.is_reviewed || traffic.has_new_controller);
        let least_bytes = lower_bound::least_bytes(&snapshot, &traffic);
        assert!(
            least_bytes <= traffic.copied_bytes,
            "the lower bound {least_bytes} is above what was copied"
        );
        Episode {
            event: entry.event,
            subject,
            began_ms,
            busy_ms: spent_ms,
            commands: traffic.commands,
            leader_changes: traffic.leader_changes,
            copies: traffic.copies,
            copied_bytes: traffic.copied_bytes,
            least_bytes,
            second_moves: traffic.moved_twice.len() as u64,
            nodes: snapshot.nodes.iter().filter(|node| node.is_up).count(),
            partitions: self.cluster.image().partitions.size(),
            stored_bytes: snapshot.nodes.iter().map(|node| node.bytes).sum(),
            disk_percent: snapshot.spread(|node| node.bytes * 100 / node.disk_bytes),
            leaders: snapshot.spread(|node| node.leaders),
            findings: std::mem::take(&mut self.findings),
        }
    }

    /// Skips the time before an event. The cluster was at rest, and must stay so.
    fn idle_until(&mut self, due_ms: u64) {
        let Some(idle_ms) = due_ms.checked_sub(self.cluster.now_ms()).filter(|ms| *ms > 0) else { return };
        self.cluster.advance(idle_ms);
        if self.cluster.step() {
            let what = format!("acts again without a cause, with {}", self.cluster.last_command());
            self.findings.push(Finding::new(Rule::Rest, what));
        }
    }

    fn settle(&mut self) -> Ending {
        let began_ms = self.cluster.now_ms();
        let partitions = self.cluster.image().partitions.size() as u64;
        let commands_max = COMMANDS_PER_CLUSTER_MAX + COMMANDS_PER_PARTITION_MAX * partitions;
        let mut active_ms = began_ms;
        let mut idle_ms = 0;
        let mut quiet_steps = 0;
        let mut pause_ms = SECOND_MS;
        loop {
            let now_ms = self.cluster.now_ms();
            if self.calendar.interrupts_at_ms().is_some_and(|at_ms| now_ms >= at_ms) {
                return Ending::Interrupted;
            }
            if now_ms > began_ms + PATIENCE_MS || self.cluster.commands() > commands_max {
                return Ending::Restless;
            }
            if self.calendar.disturbs_at_ms() == Some(now_ms) && quiet_steps > 0 {
                idle_ms += now_ms - active_ms;
            }
            let has_timer_run = self.calendar.run_timers(&mut self.cluster);
            let begun = self.cluster.disks.traffic.begun.len();
            let has_changed = self.cluster.step() || has_timer_run;
            let copying_ms = self.cluster.copying_ms();
            if has_changed || copying_ms.is_some() {
                active_ms = now_ms;
                quiet_steps = 0;
                pause_ms = SECOND_MS;
            } else if self.cluster.has_response() {
                self.cluster.advance(SECOND_MS);
                continue;
            } else {
                quiet_steps += 1;
                pause_ms += pause_ms / 8;
            }
            let timer_ms = self.calendar.next_timer_ms();
            if quiet_steps >= QUIET_STEPS && timer_ms.is_none() {
                return Ending::Rested { busy_ms: active_ms - began_ms - idle_ms };
            }
            // After a change the controller gets another step, unless it has just filled its places for copies again.
            let has_begun_copies = self.cluster.disks.traffic.begun.len() > begun;
            let only_copies = !has_changed || has_begun_copies && !has_timer_run;
            let step_ms = copying_ms.filter(|_| only_copies).unwrap_or(pause_ms).max(SECOND_MS);
            self.cluster.advance(timer_ms.map_or(step_ms, |at_ms| step_ms.min(at_ms - now_ms)));
        }
    }
}
