//! Slow brokers: which ones the controller relieves of their work, and when they return.
//!
//! ```text
//!   well ──a delay lasts, far above the majority's──▶ marked ──calm time──▶ returned ──ten minutes──▶ well
//!                                                      │  ▲                  │   ▲
//!                              another broker turns    │  └─twice as long────┘   │
//!                              slow in its place       └──▶ overloaded ──calm────┘
//! ```
//!
//! A broker with a slow disk that cannot be marked is demoted instead, and goes through the same steps.
//!
//! A broker measures its own disk and pauses. Its network and its copying are judged by the others, of which more than half
//! must agree: to a broker with a slow network, all others look slow. The states and the relapses are in the metadata, and
//! the measurements at the brokers, so a new controller only begins the times again.
//!
//! Measuring only the waits for acknowledgements would name no cause, and would miss a slow leader of the only busy
//! partition.

use super::{Controller, Effect, ProposalKey};
use crate::delays::{Delay, DelayReport};
use std::collections::BTreeMap;
use strandline_metadata::slow::{SlowCause, SlowChange, SlowState, Slowness};
use strandline_metadata::version::{OVERLOAD_SINCE, SLOW_NODES_SINCE};
use strandline_metadata::{Command, Image};
use strandline_record::BrokerId;

/// A broker becomes slow at this multiple of the majority's delay, and stays slow down to the second one.
const MARK_FACTOR: u64 = 4;
const STAY_FACTOR: u64 = 2;
/// Time for which a broker must be well before its first return.
const CALM_MS: u64 = 10_000;
const DOUBLINGS_MAX: u32 = 4;
/// Time after a return from which a new mark is no relapse.
const FORGET_MS: u64 = 600_000;
/// Time after the end of a mark in which reports may still show the old delays, if a restart or an operator ended it.
const STALE_MS: u64 = 9_000;
/// Time after a mark in which the slowness of another broker is put down to the load that has moved.
const FOLLOW_MS: u64 = 30_000;
/// Time after the beginning of an overload in which no broker is marked, so that the load can move back.
const SETTLE_MS: u64 = 120_000;
/// Time without delays after which an overload is over.
const OVERLOAD_CALM_MS: u64 = 30_000;
/// Interval between two comparisons.
const COMPARE_MS: u64 = 200;

/// The brokers' latest reports, and how long marked ones have been well.
#[derive(Clone, Debug, Default)]
pub(super) struct SlowBrokers {
    /// Each with the time of its arrival.
    reports: BTreeMap<BrokerId, (DelayReport, u64)>,
    well_since_ms: BTreeMap<BrokerId, u64>,
    /// The brokers that were marked within [`STALE_MS`], and when they last were.
    marked_ms: BTreeMap<BrokerId, u64>,
    /// The Raft index of each broker's last change of state, and when this controller first saw it.
    changes: BTreeMap<BrokerId, (u64, u64)>,
    next_ms: u64,
}

impl SlowBrokers {
    /// Notes the states in the image, and forgets what is too old.
    fn update(&mut self, image: &Image, timeout_ms: u64, now_ms: u64) {
        self.marked_ms.retain(|_, at_ms| now_ms < *at_ms + STALE_MS);
        self.marked_ms.extend(image.slow.keys().filter(|id| image.is_slow(**id)).map(|id| (*id, now_ms)));
        self.reports.retain(|id, (_, at_ms)| now_ms < *at_ms + timeout_ms && image.is_alive(*id));
        self.changes
            .retain(|id, (index, _)| image.slow.get(id).is_some_and(|slow| slow.changed_at == *index));
        self.well_since_ms.retain(|id, _| self.reports.contains_key(id) && self.changes.contains_key(id));
        for (id, slow) in &image.slow {
            self.changes.entry(*id).or_insert((slow.changed_at, now_ms));
        }
    }

    /// The brokers whose state has changed within the last `within_ms`.
    fn changed(&self, within_ms: u64, now_ms: u64) -> impl Iterator<Item = BrokerId> + '_ {
        self.changes.iter().filter(move |(_, (_, at_ms))| now_ms < at_ms + within_ms).map(|(id, _)| *id)
    }

    /// Whether an unfenced broker has reported within the last session timeout.
    pub fn has_report(&self, id: BrokerId) -> bool {
        self.reports.contains_key(&id)
    }

    fn delay(&self, id: BrokerId, cause: SlowCause) -> Option<Delay> {
        let others = self.reports.iter().filter(|(other, _)| **other != id).map(|(_, (report, _))| report);
        let seen: Vec<&Delay> = match cause {
            SlowCause::Pauses => return self.reports.get(&id)?.0.pauses,
            SlowCause::Disk => return self.reports.get(&id)?.0.disk,
            SlowCause::Network => others.filter_map(|report| report.network.get(&id)).collect(),
            SlowCause::Replication => others.filter_map(|report| report.replication.get(&id)).collect(),
        };
        // A single witness may be the slow one itself. That only matters where a broker can be marked.
        if seen.len() < 2 && self.reports.len() > 2 {
            return None;
        }
        Some(Delay {
            lasting_ms: lower_median(seen.iter().map(|delay| delay.lasting_ms))?,
            rising_ms: lower_median(seen.iter().map(|delay| delay.rising_ms))?,
        })
    }

    /// A broker's longest delays of any cause.
    pub fn worst(&self, id: BrokerId) -> Delay {
        let mut worst = Delay::default();
        for delay in SlowCause::ALL.into_iter().filter_map(|cause| self.delay(id, cause)) {
            worst.lasting_ms = worst.lasting_ms.max(delay.lasting_ms);
            worst.rising_ms = worst.rising_ms.max(delay.rising_ms);
        }
        worst
    }

    /// The delay that a majority of the brokers does not exceed; of two brokers, the shorter one.
    fn usual_ms(&self) -> u64 {
        let mut delays: Vec<u64> = self.reports.keys().map(|id| self.worst(*id).rising_ms).collect();
        delays.sort_unstable();
        let place = if delays.len() < 3 { 0 } else { delays.len() / 2 };
        delays.get(place).copied().unwrap_or(0)
    }
}

fn lower_median(values: impl Iterator<Item = u64>) -> Option<u64> {
    let mut values: Vec<u64> = values.collect();
    values.sort_unstable();
    values.get(values.len().saturating_sub(1) / 2).copied()
}

impl Controller {
    /// A broker reports its delays with each heartbeat.
    pub fn report_delays(&mut self, id: BrokerId, report: DelayReport, now_ms: u64) {
        self.slow.reports.insert(id, (report, now_ms));
    }

    /// Relieves slow brokers where that helps, and returns those that are well again.
    pub(super) fn compare_speeds(&mut self, image: &Image, now_ms: u64, effects: &mut Vec<Effect>) {
        if now_ms < self.slow.next_ms {
            return;
        }
        self.slow.next_ms = now_ms + COMPARE_MS;
        self.slow.update(image, self.config.session_timeout_ms, now_ms);
        // The first brokers that report to a new controller need not be like the majority.
        if image.metadata_version < SLOW_NODES_SINCE || self.sessions.awaits_first_heartbeat(image, now_ms) {
            return;
        }
        let usual_ms = self.slow.usual_ms();
        let is_settling = self.slow.changed(SETTLE_MS, now_ms).any(|id| image.overload(id).is_some());
        let mut changes = BTreeMap::new();
        for &id in image.slow.keys() {
            if let Some(change) = self.recovery(id, image, usual_ms, is_settling, now_ms) {
                changes.insert(id, change);
            }
        }
        if !is_settling {
            let overload = self.overloaded_broker(image, now_ms);
            changes.extend(overload.or_else(|| self.next_relief(image, usual_ms)));
        }
        for (id, change) in changes {
            if self.proposals.is_due(ProposalKey::Slow(id), now_ms) {
                effects.push(Effect::Propose(Command::SetSlow { id, change, seen: image.index }));
            }
        }
    }

    /// The slowest broker that can be marked, or else demoted.
    fn next_relief(&self, image: &Image, usual_ms: u64) -> Option<(BrokerId, SlowChange)> {
        let may_mark = image.may_mark_slow() && self.slow.reports.len() > 2;
        let mut reliefs = Vec::new();
        for id in self.unmarked() {
            // An overloaded broker is sick only if its load does not explain its delay.
            let explained_ms = image.overload(id).map_or(0, |overload| overload.delay_ms);
            let limit_ms = usual_ms.max(explained_ms).saturating_mul(MARK_FACTOR);
            if may_mark && let Some(slowness) = self.slowness(id, limit_ms) {
                reliefs.push((slowness.delay_ms, id, SlowChange::Mark(slowness)));
            } else if image.metadata_version >= OVERLOAD_SINCE
                && !image.is_slow_or_demoted(id)
                && let Some(slowness) = self.slow_disk(id, limit_ms)
            {
                reliefs.push((slowness.delay_ms, id, SlowChange::Demote(slowness)));
            }
        }
        let (_, id, change) = reliefs.into_iter().max_by_key(|(delay_ms, ..)| *delay_ms)?;
        Some((id, change))
    }

    /// A broker that was relieved a moment ago, and is far faster than another one by now: its delay has moved with its work.
    fn overloaded_broker(&self, image: &Image, now_ms: u64) -> Option<(BrokerId, SlowChange)> {
        if image.metadata_version < OVERLOAD_SINCE {
            return None;
        }
        for id in self.slow.changed(FOLLOW_MS, now_ms).filter(|id| self.slow.has_report(*id)) {
            let Some(before) = image.slowness_or_demotion(id) else { continue };
            let limit_ms = self.slow.worst(id).lasting_ms.saturating_mul(MARK_FACTOR);
            let others =
                self.unmarked().filter(|it| !image.is_slow_or_demoted(*it) && image.overload(*it).is_none());
            let troubles = others.filter_map(|other| self.trouble(other, limit_ms));
            if let Some(moved_ms) = troubles.map(|it| it.delay_ms).max() {
                let delay_ms = before.delay_ms.max(moved_ms);
                return Some((id, SlowChange::Overload(Slowness { delay_ms, ..before })));
            }
        }
        None
    }

    /// The brokers that report, and were not marked within [`STALE_MS`].
    fn unmarked(&self) -> impl Iterator<Item = BrokerId> + '_ {
        self.slow.reports.keys().copied().filter(|id| !self.slow.marked_ms.contains_key(id))
    }

    /// The step of a broker back to normal, if one is due.
    fn recovery(
        &mut self,
        id: BrokerId,
        image: &Image,
        usual_ms: u64,
        is_settling: bool,
        now_ms: u64,
    ) -> Option<SlowChange> {
        if !self.slow.has_report(id) {
            return None;
        }
        let known = image.slow.get(&id)?;
        // Of two brokers, each sees the other's slow network as its own.
        let limit_ms = if self.slow.reports.len() > 2 { usual_ms.saturating_mul(STAY_FACTOR) } else { 0 };
        let is_delayed = match known.state {
            SlowState::Returned | SlowState::Marked(_) => self.slowness(id, limit_ms).is_some(),
            SlowState::Demoted(_) => self.slow_disk(id, limit_ms).is_some(),
            // The load may not be back yet.
            SlowState::Overloaded(_) if is_settling => {
                self.unmarked().any(|it| self.trouble(it, 0).is_some())
            }
            SlowState::Overloaded(_) => self.trouble(id, 0).is_some(),
        };
        if is_delayed {
            self.slow.well_since_ms.remove(&id);
            return None;
        }
        let well_ms = now_ms - *self.slow.well_since_ms.entry(id).or_insert(now_ms);
        let calm_ms = CALM_MS << known.relapses.min(DOUBLINGS_MAX);
        let (due_ms, change) = match known.state {
            SlowState::Marked(_) | SlowState::Demoted(_) => (calm_ms, SlowChange::Return),
            SlowState::Overloaded(_) => (OVERLOAD_CALM_MS, SlowChange::Return),
            SlowState::Returned => (FORGET_MS, SlowChange::Forget),
        };
        if well_ms >= due_ms { Some(change) } else { None }
    }

    /// A reason to mark or to demote a broker.
    fn trouble(&self, id: BrokerId, limit_ms: u64) -> Option<Slowness> {
        self.slowness(id, limit_ms).or_else(|| self.slow_disk(id, limit_ms))
    }

    /// The delay of a broker's disk, if it has lasted at `limit_ms` and at `disk.slow.ms`.
    fn slow_disk(&self, id: BrokerId, limit_ms: u64) -> Option<Slowness> {
        let cause = SlowCause::Disk;
        let delay = self.slow.delay(id, cause)?;
        let is_slow = delay.lasting_ms >= limit_ms.max(self.config.slow_disk_ms);
        if is_slow { Some(Slowness { cause, delay_ms: delay.rising_ms }) } else { None }
    }

    /// The reason why a broker is slow, if one of its delays has lasted at `limit_ms` and at the configured limit.
    fn slowness(&self, id: BrokerId, limit_ms: u64) -> Option<Slowness> {
        if self.config.slow_ms == 0 {
            return None;
        }
        let delays = SlowCause::ALL.map(|cause| (cause, self.slow.delay(id, cause).unwrap_or_default()));
        let limit_ms = limit_ms.max(self.config.slow_ms);
        let lasting_ms = delays.iter().map(|(_, delay)| delay.lasting_ms).find(|ms| *ms >= limit_ms)?;
        // An effect may begin to last a moment before its cause.
        let (cause, delay) = delays.into_iter().find(|(_, delay)| delay.rising_ms >= lasting_ms / 3)?;
        let is_tolerated = cause == SlowCause::Disk && lasting_ms < self.config.slow_disk_ms;
        if is_tolerated { None } else { Some(Slowness { cause, delay_ms: delay.rising_ms }) }
    }
}
