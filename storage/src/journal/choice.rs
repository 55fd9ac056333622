//! Chooses for each step of bulk where its bytes become durable.
//!
//! ```text
//!   journal    every byte is written twice: here at once, in its segment later; one sync of one file
//!   segments   every byte is written once; one sync of a segment or of the file system, and one of a small group
//! ```
//! Small batches belong into the journal, and so does bulk that arrives no faster than the journal takes it: its sync
//! returns sooner, and everything on the node waits for it. For a backlog of bulk, the choice follows what this disk
//! has shown.
//!
//! The first sync of the segments after bulk in the journal is not measured (`Choice::took`). If it were, the journal
//! could look better permanently, at 60 % of the throughput.

use super::format::Place;
use super::write_back::ALLOWANCE_BYTES;
use crate::config::CommitMode;
use std::time::Duration;

/// A group is bulk from this size on, if it also has [`FILE_BYTES`] for each file on average. Below, the sync of
/// the file system costs more than writing the bytes twice.
pub const BULK_BYTES: usize = 128 << 10;
pub const FILE_BYTES: usize = 8 << 10;
/// A group of this size is large, and so many bytes behind a group are a backlog.
const BACKLOG_BYTES: usize = 1 << 20;
/// A large group is part of a backlog if one of this many groups before it was large too.
const BACKLOG_GROUPS: u32 = 4;
/// Bytes over which the measurements are averaged. A byte of a small group takes several times as long, so each group
/// counts by its size: the two places get groups of different sizes.
const AVERAGED: f64 = (64 << 20) as f64;
/// The same for the other place, where the last measurement is long ago. A faster one replaces it.
const LOOK_AVERAGED: f64 = (4 << 20) as f64;
/// A measurement counts as at most this many times the average. A sync also writes what other programs and topics without
/// syncs have left, possibly gigabytes, and the next one is fast again.
const OUTLIER: f64 = 4.0;
/// Of this many groups of bulk, the first [`LOOKS`] go to the other place, to measure it again. There are more in
/// between if these took long: other programs may have left gigabytes to be synced, and all appends wait.
const LOOK_AGAIN: u64 = 64;
/// The first of them does not count, see [`Choice::took`].
const LOOKS: u64 = 2;
/// After a change from the segments to the journal, this many looks come sooner: the first one after an eighth of the
/// groups and of the time, then a quarter, then half. The change may rest on a single sync that was slow by chance.
const DOUBTS: u32 = 3;
/// Cost of a journaled byte in relation to its commit. Soon the same disk writes it once more, among those of other
/// files.
const WRITTEN_AGAIN: f64 = 3.0;

/// Bytes and files of the appends in one group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Load {
    pub bytes: usize,
    pub files: usize,
}

impl Load {
    pub fn is_bulk(self) -> bool {
        self.bytes >= BULK_BYTES && self.bytes >= self.files * FILE_BYTES
    }
}

/// Tells a backlog of bulk from a single group that is large because one sync was slow.
#[derive(Debug, Default)]
pub struct Pressure {
    /// For how many more groups the last large one counts.
    groups_left: u32,
}

impl Pressure {
    /// Records the next group, behind which `waiting_bytes` are queued. Producers that wait for their acknowledgements
    /// may have all their bytes in one group, so the queue alone does not tell.
    pub fn is_backlog(&mut self, load: Load, waiting_bytes: usize) -> bool {
        let is_large = load.bytes >= BACKLOG_BYTES;
        let is_repeated = is_large && self.groups_left > 0;
        self.groups_left = if is_large { BACKLOG_GROUPS } else { self.groups_left.saturating_sub(1) };
        is_repeated || waiting_bytes >= BACKLOG_BYTES
    }
}

/// The disk's speed with each kind of commit, as measured so far.
#[derive(Debug)]
pub struct Choice {
    mode: CommitMode,
    /// Seconds for each byte of bulk; `None` before the first measurement.
    journal: Option<f64>,
    segments: Option<f64>,
    /// Groups of bulk since the last look at the other place began.
    groups: u64,
    /// Time that this look took, and that of the groups since then.
    looked: Duration,
    since: Duration,
    /// Whether the segments were the better place for bulk at the last decision.
    prefers_segments: bool,
    /// How many of the next looks come sooner than usual, see [`DOUBTS`].
    doubts: u32,
    /// Place of the last group of bulk.
    last: Option<Place>,
    /// Bytes of journaled groups that the next sync of the segments writes as well. Older ones have been written back.
    small: usize,
}

impl Choice {
    pub fn new(mode: CommitMode) -> Self {
        Choice {
            mode,
            journal: None,
            segments: None,
            groups: 0,
            looked: Duration::ZERO,
            since: Duration::ZERO,
            prefers_segments: true,
            doubts: 0,
            last: None,
            small: 0,
        }
    }

    pub fn place(&mut self, load: Load) -> Place {
        let segments = match self.mode {
            _ if load.files == 0 => false,
            CommitMode::Journal => false,
            CommitMode::Segments => true,
            CommitMode::Alternating => {
                self.groups += 1;
                !self.groups.is_multiple_of(3)
            }
            CommitMode::Measured if load.is_bulk() => {
                let journal = self.journal.unwrap_or(f64::MAX) * WRITTEN_AGAIN;
                let better = self.segments.is_none_or(|segments| segments <= journal);
                if std::mem::replace(&mut self.prefers_segments, better) != better {
                    self.doubts = if better { 0 } else { DOUBTS };
                }
                self.groups += 1;
                let groups = LOOK_AGAIN >> self.doubts;
                let times = (LOOK_AGAIN / LOOKS) >> self.doubts;
                if self.groups > groups && self.since >= self.looked * times as u32 {
                    self.doubts = self.doubts.saturating_sub(1);
                    (self.groups, self.looked, self.since) = (1, Duration::ZERO, Duration::ZERO);
                }
                better != (self.groups <= LOOKS)
            }
            CommitMode::Measured => false,
        };
        if segments { Place::Segments } else { Place::Journal }
    }

    /// Whether the choice depends on measurements, so that only a backlog of bulk may go to the segments.
    pub fn is_measured(&self) -> bool {
        self.mode == CommitMode::Measured
    }

    /// Whether the last group of bulk went to the other place to measure it.
    pub fn looks(&self) -> bool {
        self.is_measured() && self.groups <= LOOKS
    }

    /// The time that a sync of the segments usually takes for this group; zero before the first measurement.
    pub fn usual(&self, load: Load) -> Duration {
        Duration::try_from_secs_f64(self.segments.unwrap_or(0.0) * load.bytes as f64)
            .unwrap_or(Duration::MAX / 2)
    }

    /// Records a group that was written to the journal without a choice.
    pub fn passed(&mut self, load: Load) {
        self.small = self.small.saturating_add(load.bytes).min(ALLOWANCE_BYTES as usize);
    }

    /// Records how long a group took to become durable.
    pub fn took(&mut self, place: Place, load: Load, took: Duration) {
        if !load.is_bulk() {
            self.passed(load);
            return;
        }
        let looks = self.groups <= LOOKS;
        *(if looks { &mut self.looked } else { &mut self.since }) += took;
        let (known, others) = match place {
            Place::Journal => (&mut self.journal, 0),
            Place::Segments => (&mut self.segments, std::mem::take(&mut self.small)),
        };
        // The first sync of the segments after bulk in the journal also writes what that has left behind. Much of it
        // is on the disk already, so its size says nothing.
        if self.last.replace(place) != Some(place) {
            return;
        }
        // A coarse clock may see no time pass, and an average of 0 could never grow.
        let took = took.max(Duration::from_micros(1));
        let bytes = load.bytes.saturating_add(others) as f64;
        let measured = took.as_secs_f64() / bytes;
        *known = Some(match *known {
            Some(average) if !looks || measured > average => {
                let weight = bytes / (bytes + if looks { LOOK_AVERAGED } else { AVERAGED });
                average + weight * (measured.min(average * OUTLIER) - average)
            }
            _ => measured,
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BULK: Load = Load { bytes: 4 << 20, files: 12 };

    /// Lets groups of bulk take these times, in milliseconds. Returns how many of the last 640 went to the segments.
    fn bulk_in_segments(choice: &mut Choice, journal_ms: u64, segments_ms: u64) -> usize {
        let mut commit = || {
            let place = choice.place(BULK);
            let ms = if place == Place::Segments { segments_ms } else { journal_ms };
            choice.took(place, BULK, Duration::from_millis(ms));
            place == Place::Segments
        };
        for _ in 0..6400 {
            commit();
        }
        (0..640).filter(|_| commit()).count()
    }

    #[test]
    fn large_groups_are_a_backlog_if_they_repeat_or_more_waits_behind_them() {
        const SMALL: Load = Load { bytes: 100_000, files: 12 };
        let mut pressure = Pressure::default();
        let groups = [BULK, SMALL, SMALL, SMALL, SMALL, BULK, BULK, SMALL, BULK];
        let backlogs = groups.map(|load| pressure.is_backlog(load, 0));
        assert_eq!(backlogs, [false, false, false, false, false, false, true, false, true]);
        assert!(Pressure::default().is_backlog(BULK, BACKLOG_BYTES));
    }

    #[test]
    fn small_batches_go_to_the_journal_and_bulk_to_the_segments() {
        let mut choice = Choice::new(CommitMode::Measured);
        for load in [Load::default(), Load { bytes: 100_000, files: 1 }, Load { bytes: 4 << 20, files: 2000 }]
        {
            assert_eq!(choice.place(load), Place::Journal, "{load:?}");
        }
        assert_eq!(bulk_in_segments(&mut choice, 20, 30), 620, "the journal is measured now and then");
    }

    #[test]
    fn a_disk_that_syncs_segments_slowly_gets_bulk_in_the_journal_until_that_changes() {
        let mut choice = Choice::new(CommitMode::Measured);
        assert_eq!(bulk_in_segments(&mut choice, 20, 30), 620);
        let looks = bulk_in_segments(&mut choice, 20, 100);
        assert!((2..=4).contains(&looks), "{looks} in 640: a look takes at most a 32nd of the time");
        assert_eq!(bulk_in_segments(&mut choice, 20, 25), 620);
    }

    #[test]
    fn bulk_is_measured_also_with_small_groups_in_between() {
        const SMALL: Load = Load { bytes: 100_000, files: 12 };
        let mut choice = Choice::new(CommitMode::Measured);
        let mut in_segments = |segments_ms| {
            let groups = (0..6400).filter(|_| {
                assert_eq!(choice.place(SMALL), Place::Journal);
                choice.took(Place::Journal, SMALL, Duration::from_millis(1));
                let place = choice.place(BULK);
                let ms = if place == Place::Segments { segments_ms } else { 20 };
                choice.took(place, BULK, Duration::from_millis(ms));
                place == Place::Segments
            });
            groups.count()
        };
        assert!(in_segments(100) < 100);
        assert!(in_segments(25) > 5000);
    }

    #[test]
    fn what_many_small_groups_have_left_does_not_count_against_the_segments() {
        let mut choice = Choice::new(CommitMode::Measured);
        assert_eq!(bulk_in_segments(&mut choice, 20, 30), 620);
        for _ in 0..1000 {
            choice.took(Place::Journal, Load { bytes: 100_000, files: 12 }, Duration::from_millis(1));
        }
        choice.took(Place::Segments, BULK, Duration::from_secs(1));
        let in_segments = (0..LOOK_AGAIN).filter(|_| {
            let place = choice.place(BULK);
            choice.took(place, BULK, Duration::from_millis(if place == Place::Segments { 30 } else { 20 }));
            place == Place::Segments
        });
        assert_eq!(in_segments.count() as u64, LOOK_AGAIN - LOOKS, "all but those that measure the journal");
    }

    #[test]
    fn bytes_that_were_written_back_long_ago_do_not_make_the_segments_look_fast() {
        let mut choice = Choice::new(CommitMode::Measured);
        assert_eq!(bulk_in_segments(&mut choice, 20, 30), 620);
        let usual = choice.usual(BULK);
        for _ in 0..10_000 {
            choice.passed(BULK);
        }
        choice.took(Place::Segments, BULK, Duration::from_millis(30));
        assert!(choice.usual(BULK) > usual.mul_f64(0.9));
    }

    #[test]
    fn what_others_have_left_to_be_written_counts_against_the_segments_only_for_a_moment() {
        let mut choice = Choice::new(CommitMode::Measured);
        assert_eq!(bulk_in_segments(&mut choice, 20, 30), 620);
        let mut left = 4;
        let in_journal = (0..640).filter(|_| {
            let place = choice.place(BULK);
            let is_slow = place == Place::Segments && left > 0;
            left -= i32::from(is_slow);
            let ms = if is_slow { 3000 } else { 25 };
            choice.took(place, BULK, Duration::from_millis(ms));
            place == Place::Journal
        });
        let in_journal = in_journal.count();
        assert!(in_journal < 160, "{in_journal} of 640");
    }

    #[test]
    fn a_slow_first_sync_of_the_segments_is_soon_forgotten() {
        let mut choice = Choice::new(CommitMode::Measured);
        let mut slow = 2;
        let in_journal = (0..64).filter(|_| {
            let place = choice.place(BULK);
            let is_slow = place == Place::Segments && slow > 0;
            slow -= i32::from(is_slow);
            choice.took(place, BULK, Duration::from_millis(if is_slow { 300 } else { 25 }));
            place == Place::Journal
        });
        let in_journal = in_journal.count();
        assert!(in_journal < 20, "{in_journal} of 64");
    }

    #[test]
    fn small_groups_of_bulk_do_not_make_a_place_look_slow() {
        const SMALLEST: Load = Load { bytes: BULK_BYTES, files: 1 };
        let mut choice = Choice::new(CommitMode::Measured);
        assert_eq!(bulk_in_segments(&mut choice, 20, 30), 620);
        for _ in 0..8 {
            let place = choice.place(SMALLEST);
            choice.took(place, SMALLEST, Duration::from_millis(20));
        }
        assert_eq!((0..8).filter(|_| choice.place(BULK) == Place::Journal).count(), 0);
    }

    #[test]
    fn a_clock_that_sees_no_time_pass_does_not_decide_for_good() {
        let mut choice = Choice::new(CommitMode::Measured);
        assert!(bulk_in_segments(&mut choice, 0, 20) <= 20);
        assert_eq!(bulk_in_segments(&mut choice, 20, 25), 620);
    }

    #[test]
    fn what_groups_in_the_journal_leave_to_be_written_does_not_count_against_the_segments() {
        let mut choice = Choice::new(CommitMode::Measured);
        assert!(bulk_in_segments(&mut choice, 20, 100) <= 4);
        let mut last = Place::Journal;
        let in_segments = (0..6400).filter(|_| {
            let place = choice.place(BULK);
            let ms = match (last, place) {
                (_, Place::Journal) => 20,
                (Place::Journal, Place::Segments) => 500,
                (Place::Segments, Place::Segments) => 25,
            };
            last = place;
            choice.took(place, BULK, Duration::from_millis(ms));
            place == Place::Segments
        });
        assert!(in_segments.count() > 4000);
    }
}
