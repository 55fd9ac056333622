//! Slow brokers: which ones the controller marks, and when they return.
//!
//! ```text
//!   well ──a delay lasts, and is far above the majority's──▶ slow ──calm time──▶ returned ──ten minutes──▶ well
//!                                                             ▲                     │
//!                                                             └─twice the calm time─┘
//! ```
//!
//! A broker measures its own disk and pauses. Its network and its copying are judged by the others, of which more than half
//! must agree: to a broker with a slow network, all others look slow. The mark and the relapses are in the metadata, and
//! the measurements at the brokers, so a new controller only begins the calm time again.

use super::{Controller, Effect, Subject};
use crate::delays::{Delay, DelayReport};
use std::collections::BTreeMap;
use strandline_metadata::slow::{SlowCause, SlowChange, Slowness};
use strandline_metadata::version::SLOW_NODES_SINCE;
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
/// Interval between two comparisons.
const COMPARE_MS: u64 = 200;

/// The brokers' latest reports, and how long marked ones have been well.
#[derive(Debug, Default)]
pub(super) struct SlowWatch {
    /// Each with the time of its arrival.
    reports: BTreeMap<BrokerId, (DelayReport, u64)>,
    well_since_ms: BTreeMap<BrokerId, u64>,
    /// The brokers that were marked within [`STALE_MS`], and when they last were.
    marked_ms: BTreeMap<BrokerId, u64>,
    next_ms: u64,
}

impl SlowWatch {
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

    /// The delay, of any cause, that a majority of the brokers does not exceed.
    fn usual_ms(&self) -> u64 {
        let worst = |id: &BrokerId| {
            let delays = SlowCause::ALL.into_iter().filter_map(|cause| self.delay(*id, cause));
            delays.map(|delay| delay.rising_ms).max().unwrap_or(0)
        };
        let mut delays: Vec<u64> = self.reports.keys().map(worst).collect();
        delays.sort_unstable();
        if delays.len() < 3 { 0 } else { delays[delays.len() / 2] }
    }
}

fn lower_median(values: impl Iterator<Item = u64>) -> Option<u64> {
    let mut values: Vec<u64> = values.collect();
    values.sort_unstable();
    values.get(values.len().saturating_sub(1) / 2).copied()
}

impl Controller {
    /// A broker reports its delays with each heartbeat. Returns whether its disk is slow beside the other disks.
    pub fn report_delays(&mut self, id: BrokerId, report: DelayReport, now_ms: u64) -> bool {
        let others = self.slow.reports.iter().filter(|(other, _)| **other != id);
        let usual_ms = lower_median(others.filter_map(|(_, (other, _))| Some(other.disk?.rising_ms)));
        let limit_ms = usual_ms.map(|ms| ms.saturating_mul(MARK_FACTOR).max(self.config.slow_disk_ms));
        let is_slow = report.disk.zip(limit_ms).is_some_and(|(disk, limit_ms)| disk.lasting_ms >= limit_ms);
        self.slow.reports.insert(id, (report, now_ms));
        is_slow
    }

    /// Marks slow brokers, and returns those that are well again.
    pub(super) fn compare_speeds(&mut self, image: &Image, now_ms: u64, effects: &mut Vec<Effect>) {
        if now_ms < self.slow.next_ms {
            return;
        }
        self.slow.next_ms = now_ms + COMPARE_MS;
        let timeout_ms = self.config.session_timeout_ms;
        let SlowWatch { reports, well_since_ms, marked_ms, .. } = &mut self.slow;
        marked_ms.retain(|_, at_ms| now_ms < *at_ms + STALE_MS);
        marked_ms.extend(image.slow.keys().filter(|id| image.is_slow(**id)).map(|id| (*id, now_ms)));
        reports.retain(|id, (_, at_ms)| {
            now_ms < *at_ms + timeout_ms && image.broker(*id).is_some_and(|broker| !broker.fenced)
        });
        well_since_ms.retain(|id, _| reports.contains_key(id) && image.slow.contains_key(id));
        if image.metadata_version < SLOW_NODES_SINCE {
            return;
        }
        let usual_ms = self.slow.usual_ms();
        let ids: Vec<BrokerId> = self.slow.reports.keys().copied().collect();
        let worst = (ids.iter().copied().filter(|id| ids.len() > 2 && !self.slow.marked_ms.contains_key(id)))
            .filter_map(|id| Some((id, self.slowness(id, usual_ms.saturating_mul(MARK_FACTOR))?)))
            .max_by_key(|(_, slowness)| slowness.delay_ms);
        // A broker that only waits out its calm time must not keep a slow one in the path.
        let is_urgent = self.config.slow_ms == 0 || worst.is_some() && !image.may_mark_slow();
        for id in ids {
            let change = match worst {
                Some((slow, slowness)) if slow == id => {
                    self.slow.well_since_ms.remove(&id);
                    image.may_mark_slow().then_some(SlowChange::Mark(slowness))
                }
                _ => self.recovery(id, image, usual_ms, is_urgent, now_ms),
            };
            if let Some(change) = change.filter(|_| self.proposals.is_due(Subject::Slow(id), now_ms)) {
                effects.push(Effect::Propose(Command::SetSlow { id, change, seen: image.index }));
            }
        }
    }

    /// The next step of a broker that is marked or was so recently, if one is due.
    fn recovery(
        &mut self,
        id: BrokerId,
        image: &Image,
        usual_ms: u64,
        is_urgent: bool,
        now_ms: u64,
    ) -> Option<SlowChange> {
        let known = image.slow.get(&id)?;
        if self.slowness(id, usual_ms.saturating_mul(STAY_FACTOR)).is_some() {
            self.slow.well_since_ms.remove(&id);
            return None;
        }
        let well_ms = now_ms - *self.slow.well_since_ms.entry(id).or_insert(now_ms);
        let calm_ms = CALM_MS << known.relapses.min(DOUBLINGS_MAX);
        match known.slowness {
            Some(_) => (is_urgent || well_ms >= calm_ms).then_some(SlowChange::Return),
            None => (well_ms >= calm_ms + FORGET_MS).then_some(SlowChange::Forget),
        }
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
        (!is_tolerated).then_some(Slowness { cause, delay_ms: delay.rising_ms })
    }
}
