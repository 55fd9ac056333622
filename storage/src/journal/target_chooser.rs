//! Chooses for each step of bulk where its bytes become durable.
//!
//! ```text
//!   journal    every byte is written twice: here at once, in its segment later; one sync of one file
//!   segments   every byte is written once; one sync of a segment or of the file system, and one of a small group
//! ```
//! Small batches belong in the journal. So does bulk that arrives no faster than the journal writes it: the journal's
//! sync returns sooner, and every write on the node waits for it. For a backlog of bulk, the choice follows the measured
//! speed of this disk. From time to time a *probe* sends bulk to the slower target, to measure it again.
//!
//! The first sync of the segments after bulk in the journal is not measured (`TargetChooser::record`). If it were, the
//! journal could look better permanently, at 60 % of the throughput.

use super::format::CommitTarget;
use super::write_back::ALLOWANCE_BYTES;
use crate::config::CommitMode;
use std::time::Duration;

/// A group is bulk from this size on, if it also has [`FILE_BYTES`] for each file on average. Below, the sync of
/// the file system costs more than writing the bytes twice.
pub const BULK_BYTES: usize = 128 << 10;
pub const FILE_BYTES: usize = 8 << 10;
/// A group of this size is large, and this many bytes behind a group are a backlog.
const BACKLOG_BYTES: usize = 1 << 20;
/// A large group is part of a backlog if one of this many groups before it was large too.
const BACKLOG_GROUPS: u32 = 4;
/// Bytes over which the measurements are averaged. Each group is weighted by its size, because a byte of a small group
/// takes several times as long, and the two targets get groups of different sizes.
const AVERAGED_BYTES: f64 = (64 << 20) as f64;
/// The same for probes, whose previous measurement is old. A faster probe replaces the average.
const PROBE_AVERAGED_BYTES: f64 = (4 << 20) as f64;
/// A measurement is capped at this multiple of the average. A sync also writes the dirty pages of other programs and of
/// topics without syncs, possibly gigabytes, and the next sync is fast again.
const OUTLIER_FACTOR: f64 = 4.0;
/// Groups of bulk from one probe to the next. The interval is longer after a slow probe: other programs may have left
/// gigabytes to sync, and all appends wait meanwhile.
const PROBE_INTERVAL: u64 = 64;
/// Groups in one probe. The first is not measured, see [`TargetChooser::record`].
const PROBE_GROUPS: u64 = 2;
/// After a switch from the segments to the journal, this many probes come early: after an eighth of the interval, then a
/// quarter, then half. A single sync that was slow by chance may have caused the switch.
const EARLY_PROBES: u32 = 3;
/// Cost of a journaled byte as a multiple of its commit time. The disk soon writes the byte again, in its segment.
const JOURNAL_COST_FACTOR: f64 = 3.0;

/// Bytes and files of the appends in one group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupLoad {
    pub bytes: usize,
    pub files: usize,
}

impl GroupLoad {
    pub fn is_bulk(self) -> bool {
        self.bytes >= BULK_BYTES && self.bytes >= self.files * FILE_BYTES
    }
}

/// Distinguishes a backlog of bulk from a single group that is large because one sync was slow.
#[derive(Debug, Default)]
pub struct BacklogDetector {
    /// Number of further groups within which a second large group means a backlog.
    groups_left: u32,
}

impl BacklogDetector {
    /// Records the next group, behind which `waiting_bytes` are queued, and returns whether there is a backlog. The queue
    /// alone does not show that: producers that wait for their acknowledgements may have all their bytes in one group.
    pub fn observe(&mut self, load: GroupLoad, waiting_bytes: usize) -> bool {
        let is_large = load.bytes >= BACKLOG_BYTES;
        let is_repeated = is_large && self.groups_left > 0;
        self.groups_left = if is_large { BACKLOG_GROUPS } else { self.groups_left.saturating_sub(1) };
        is_repeated || waiting_bytes >= BACKLOG_BYTES
    }
}

/// Measures the disk's speed with each commit target, and chooses between them.
#[derive(Debug)]
pub struct TargetChooser {
    mode: CommitMode,
    /// Average time for a byte of bulk; `None` before the first measurement.
    journal_seconds: Option<f64>,
    segments_seconds: Option<f64>,
    /// Groups of bulk since the last probe began.
    groups: u64,
    /// Commit time of the last probe, and of the groups after it.
    probe_time: Duration,
    time_after_probe: Duration,
    /// The faster target at the last decision.
    preferred: CommitTarget,
    /// Number of probes that still come early, see [`EARLY_PROBES`].
    early_probes: u32,
    /// Target of the last group of bulk.
    last_target: Option<CommitTarget>,
    /// Bytes of journaled groups that the next sync of the segments writes as well. Older bytes have been written back.
    dirty_bytes: usize,
}

impl TargetChooser {
    pub fn new(mode: CommitMode) -> Self {
        TargetChooser {
            mode,
            journal_seconds: None,
            segments_seconds: None,
            groups: 0,
            probe_time: Duration::ZERO,
            time_after_probe: Duration::ZERO,
            preferred: CommitTarget::Segments,
            early_probes: 0,
            last_target: None,
            dirty_bytes: 0,
        }
    }

    pub fn choose(&mut self, load: GroupLoad) -> CommitTarget {
        if load.files == 0 {
            return CommitTarget::Journal;
        }
        match self.mode {
            CommitMode::Journal => CommitTarget::Journal,
            CommitMode::Segments => CommitTarget::Segments,
            CommitMode::Alternating => {
                self.groups += 1;
                if self.groups.is_multiple_of(3) { CommitTarget::Journal } else { CommitTarget::Segments }
            }
            CommitMode::Measured if load.is_bulk() => self.choose_by_speed(),
            CommitMode::Measured => CommitTarget::Journal,
        }
    }

    fn choose_by_speed(&mut self) -> CommitTarget {
        let journal_cost = self.journal_seconds.unwrap_or(f64::MAX) * JOURNAL_COST_FACTOR;
        let (faster, slower) = if self.segments_seconds.is_none_or(|seconds| seconds <= journal_cost) {
            (CommitTarget::Segments, CommitTarget::Journal)
        } else {
            (CommitTarget::Journal, CommitTarget::Segments)
        };
        if faster != self.preferred {
            self.preferred = faster;
            self.early_probes = if faster == CommitTarget::Journal { EARLY_PROBES } else { 0 };
        }
        self.groups += 1;
        let interval = PROBE_INTERVAL >> self.early_probes;
        let time_factor = (PROBE_INTERVAL / PROBE_GROUPS) >> self.early_probes;
        if self.groups > interval && self.time_after_probe >= self.probe_time * time_factor as u32 {
            self.early_probes = self.early_probes.saturating_sub(1);
            self.groups = 1;
            self.probe_time = Duration::ZERO;
            self.time_after_probe = Duration::ZERO;
        }
        if self.is_probing() { slower } else { faster }
    }

    /// Whether the choice depends on measurements, so that only a backlog of bulk may go to the segments.
    pub fn is_measured(&self) -> bool {
        self.mode == CommitMode::Measured
    }

    /// Whether the last group of bulk was part of a probe.
    pub fn is_probing(&self) -> bool {
        self.is_measured() && self.groups <= PROBE_GROUPS
    }

    /// The time that a sync of the segments usually takes for this group; zero before the first measurement.
    pub fn expected_sync_time(&self, load: GroupLoad) -> Duration {
        let seconds = self.segments_seconds.unwrap_or(0.0) * load.bytes as f64;
        Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX / 2)
    }

    /// Records a group that was written to the journal without a choice.
    pub fn record_unmeasured(&mut self, load: GroupLoad) {
        self.dirty_bytes = self.dirty_bytes.saturating_add(load.bytes).min(ALLOWANCE_BYTES as usize);
    }

    /// Records how long a group took to become durable.
    pub fn record(&mut self, target: CommitTarget, load: GroupLoad, took: Duration) {
        if !load.is_bulk() {
            self.record_unmeasured(load);
            return;
        }
        let is_probe = self.groups <= PROBE_GROUPS;
        if is_probe {
            self.probe_time += took;
        } else {
            self.time_after_probe += took;
        }
        let mut bytes = load.bytes;
        if target == CommitTarget::Segments {
            bytes = bytes.saturating_add(self.dirty_bytes);
            self.dirty_bytes = 0;
        }
        // The first sync of the segments after bulk in the journal also writes the rest of that bulk. An unknown part of
        // it is on the disk already, so the duration says nothing.
        if self.last_target != Some(target) {
            self.last_target = Some(target);
            return;
        }
        let average = match target {
            CommitTarget::Journal => &mut self.journal_seconds,
            CommitTarget::Segments => &mut self.segments_seconds,
        };
        *average = Some(next_average(*average, bytes as f64, took, is_probe));
    }
}

/// Returns the average time for a byte after one more measurement, in seconds.
fn next_average(average: Option<f64>, bytes: f64, took: Duration, is_probe: bool) -> f64 {
    // A coarse clock may see no time pass, and an average of 0 could never grow.
    let measured = took.max(Duration::from_micros(1)).as_secs_f64() / bytes;
    let Some(average) = average else { return measured };
    if is_probe && measured <= average {
        return measured;
    }
    let averaged_bytes = if is_probe { PROBE_AVERAGED_BYTES } else { AVERAGED_BYTES };
    let weight = bytes / (bytes + averaged_bytes);
    average + weight * (measured.min(average * OUTLIER_FACTOR) - average)
}

#[cfg(test)]
mod tests {
    use super::*;

    const BULK: GroupLoad = GroupLoad { bytes: 4 << 20, files: 12 };

    /// Lets groups of bulk take these times, in milliseconds. Returns how many of the last 640 went to the segments.
    fn bulk_in_segments(chooser: &mut TargetChooser, journal_ms: u64, segments_ms: u64) -> usize {
        let mut commit = || {
            let target = chooser.choose(BULK);
            let ms = if target == CommitTarget::Segments { segments_ms } else { journal_ms };
            chooser.record(target, BULK, Duration::from_millis(ms));
            target == CommitTarget::Segments
        };
        for _ in 0..6400 {
            commit();
        }
        (0..640).filter(|_| commit()).count()
    }

    #[test]
    fn large_groups_are_a_backlog_if_they_repeat_or_more_waits_behind_them() {
        const SMALL: GroupLoad = GroupLoad { bytes: 100_000, files: 12 };
        let mut detector = BacklogDetector::default();
        let groups = [BULK, SMALL, SMALL, SMALL, SMALL, BULK, BULK, SMALL, BULK];
        let backlogs = groups.map(|load| detector.observe(load, 0));
        assert_eq!(backlogs, [false, false, false, false, false, false, true, false, true]);
        assert!(BacklogDetector::default().observe(BULK, BACKLOG_BYTES));
    }

    #[test]
    fn small_batches_go_to_the_journal_and_bulk_to_the_segments() {
        let mut chooser = TargetChooser::new(CommitMode::Measured);
        for load in [
            GroupLoad::default(),
            GroupLoad { bytes: 100_000, files: 1 },
            GroupLoad { bytes: 4 << 20, files: 2000 },
        ] {
            assert_eq!(chooser.choose(load), CommitTarget::Journal, "{load:?}");
        }
        assert_eq!(bulk_in_segments(&mut chooser, 20, 30), 620, "the journal is measured now and then");
    }

    #[test]
    fn a_disk_that_syncs_segments_slowly_gets_bulk_in_the_journal_until_that_changes() {
        let mut chooser = TargetChooser::new(CommitMode::Measured);
        assert_eq!(bulk_in_segments(&mut chooser, 20, 30), 620);
        let probes = bulk_in_segments(&mut chooser, 20, 100);
        assert!((2..=4).contains(&probes), "{probes} in 640: a probe takes at most a 32nd of the time");
        assert_eq!(bulk_in_segments(&mut chooser, 20, 25), 620);
    }

    #[test]
    fn bulk_is_measured_also_with_small_groups_in_between() {
        const SMALL: GroupLoad = GroupLoad { bytes: 100_000, files: 12 };
        let mut chooser = TargetChooser::new(CommitMode::Measured);
        let mut in_segments = |segments_ms| {
            let groups = (0..6400).filter(|_| {
                assert_eq!(chooser.choose(SMALL), CommitTarget::Journal);
                chooser.record(CommitTarget::Journal, SMALL, Duration::from_millis(1));
                let target = chooser.choose(BULK);
                let ms = if target == CommitTarget::Segments { segments_ms } else { 20 };
                chooser.record(target, BULK, Duration::from_millis(ms));
                target == CommitTarget::Segments
            });
            groups.count()
        };
        assert!(in_segments(100) < 100);
        assert!(in_segments(25) > 5000);
    }

    #[test]
    fn dirty_pages_of_many_small_groups_do_not_count_against_the_segments() {
        let mut chooser = TargetChooser::new(CommitMode::Measured);
        assert_eq!(bulk_in_segments(&mut chooser, 20, 30), 620);
        for _ in 0..1000 {
            chooser.record(
                CommitTarget::Journal,
                GroupLoad { bytes: 100_000, files: 12 },
                Duration::from_millis(1),
            );
        }
        chooser.record(CommitTarget::Segments, BULK, Duration::from_secs(1));
        let in_segments = (0..PROBE_INTERVAL).filter(|_| {
            let target = chooser.choose(BULK);
            chooser.record(
                target,
                BULK,
                Duration::from_millis(if target == CommitTarget::Segments { 30 } else { 20 }),
            );
            target == CommitTarget::Segments
        });
        assert_eq!(
            in_segments.count() as u64,
            PROBE_INTERVAL - PROBE_GROUPS,
            "all but those that measure the journal"
        );
    }

    #[test]
    fn bytes_that_were_written_back_long_ago_do_not_make_the_segments_look_fast() {
        let mut chooser = TargetChooser::new(CommitMode::Measured);
        assert_eq!(bulk_in_segments(&mut chooser, 20, 30), 620);
        let usual = chooser.expected_sync_time(BULK);
        for _ in 0..10_000 {
            chooser.record_unmeasured(BULK);
        }
        chooser.record(CommitTarget::Segments, BULK, Duration::from_millis(30));
        assert!(chooser.expected_sync_time(BULK) > usual.mul_f64(0.9));
    }

    #[test]
    fn dirty_pages_of_other_programs_count_against_the_segments_only_for_a_moment() {
        let mut chooser = TargetChooser::new(CommitMode::Measured);
        assert_eq!(bulk_in_segments(&mut chooser, 20, 30), 620);
        let mut left = 4;
        let in_journal = (0..640).filter(|_| {
            let target = chooser.choose(BULK);
            let is_slow = target == CommitTarget::Segments && left > 0;
            left -= i32::from(is_slow);
            let ms = if is_slow { 3000 } else { 25 };
            chooser.record(target, BULK, Duration::from_millis(ms));
            target == CommitTarget::Journal
        });
        let in_journal = in_journal.count();
        assert!(in_journal < 160, "{in_journal} of 640");
    }

    #[test]
    fn a_slow_first_sync_of_the_segments_is_soon_forgotten() {
        let mut chooser = TargetChooser::new(CommitMode::Measured);
        let mut slow = 2;
        let in_journal = (0..64).filter(|_| {
            let target = chooser.choose(BULK);
            let is_slow = target == CommitTarget::Segments && slow > 0;
            slow -= i32::from(is_slow);
            chooser.record(target, BULK, Duration::from_millis(if is_slow { 300 } else { 25 }));
            target == CommitTarget::Journal
        });
        let in_journal = in_journal.count();
        assert!(in_journal < 20, "{in_journal} of 64");
    }

    #[test]
    fn small_groups_of_bulk_do_not_make_a_target_look_slow() {
        const SMALLEST: GroupLoad = GroupLoad { bytes: BULK_BYTES, files: 1 };
        let mut chooser = TargetChooser::new(CommitMode::Measured);
        assert_eq!(bulk_in_segments(&mut chooser, 20, 30), 620);
        for _ in 0..8 {
            let target = chooser.choose(SMALLEST);
            chooser.record(target, SMALLEST, Duration::from_millis(20));
        }
        assert_eq!((0..8).filter(|_| chooser.choose(BULK) == CommitTarget::Journal).count(), 0);
    }

    #[test]
    fn a_clock_that_sees_no_time_pass_does_not_decide_for_good() {
        let mut chooser = TargetChooser::new(CommitMode::Measured);
        assert!(bulk_in_segments(&mut chooser, 0, 20) <= 20);
        assert_eq!(bulk_in_segments(&mut chooser, 20, 25), 620);
    }

    #[test]
    fn dirty_pages_of_journaled_bulk_do_not_count_against_the_segments() {
        let mut chooser = TargetChooser::new(CommitMode::Measured);
        assert!(bulk_in_segments(&mut chooser, 20, 100) <= 4);
        let mut last = CommitTarget::Journal;
        let in_segments = (0..6400).filter(|_| {
            let target = chooser.choose(BULK);
            let ms = match (last, target) {
                (_, CommitTarget::Journal) => 20,
                (CommitTarget::Journal, CommitTarget::Segments) => 500,
                (CommitTarget::Segments, CommitTarget::Segments) => 25,
            };
            last = target;
            chooser.record(target, BULK, Duration::from_millis(ms));
            target == CommitTarget::Segments
        });
        assert!(in_segments.count() > 4000);
    }
}
