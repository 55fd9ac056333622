//! The log on real and simulated disks: openraft's own storage suite, recovery from every kind of damage, and
//! a crash at every single I/O operation.

use super::{LogConfig, LogError, LogStore};
use crate::feed::ImageFeed;
use crate::snapshots::SnapshotStore;
use crate::state_machine::StateMachine;
use crate::state_store::MemoryStateStore;
use crate::types::{Entry, LogId, Proposal, TypeConfig, Vote, scope};
use openraft::EntryPayload;
use openraft::storage::{IOFlushed, RaftLogReader, RaftLogStorage, RaftLogStorageExt};
use openraft::testing::log::{StoreBuilder, Suite};
use parking_lot::Mutex;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use strandline_storage::disk::sim::{SimFault, SimOp, UnsyncedData};
use strandline_storage::disk::{Disk, OpenMode, SimDisk};
use strandline_storage::worker::{ThreadHost, Waker, Worker, WorkerHost};

mod damage;
mod full_disk;

/// Runs the worker in the calling thread, so that operations happen in the order in which they are written.
#[derive(Debug)]
struct InlineHost;

impl WorkerHost for InlineHost {
    fn spawn(&self, worker: Box<dyn Worker>) -> Waker {
        let worker = Mutex::new(worker);
        Waker::new(move || {
            // The error has been returned to all waiting callers.
            let _ = worker.lock().run();
        })
    }
}

/// Runs the worker only when the test says so.
#[derive(Clone, Default)]
struct HeldHost(Arc<Mutex<Option<Box<dyn Worker>>>>);

impl std::fmt::Debug for HeldHost {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("HeldHost")
    }
}

impl WorkerHost for HeldHost {
    fn spawn(&self, worker: Box<dyn Worker>) -> Waker {
        *self.0.lock() = Some(worker);
        Waker::new(|| {})
    }
}

const DIR: &str = "/data/raft/log";

fn config() -> LogConfig {
    LogConfig { segment_bytes: 1500, cache_bytes: 300, ..LogConfig::default() }
}

/// A disk with the node's data directory, which the node itself must make durable.
fn disk(seed: u64) -> SimDisk {
    let disk = SimDisk::new(seed);
    disk.create_dir_all(Path::new("/data")).unwrap();
    disk.sync_dir(Path::new("/")).unwrap();
    disk
}

fn open(disk: &SimDisk) -> Result<LogStore, LogError> {
    LogStore::open(Arc::new(disk.clone()), &InlineHost, Path::new(DIR), &config(), 77)
}

/// Opens the log so that even its small segments get zeros ahead of the frames.
fn open_prewriting(disk: &SimDisk) -> Result<LogStore, LogError> {
    let config = LogConfig { prewrite_bytes: 300, ..config() };
    LogStore::open(Arc::new(disk.clone()), &InlineHost, Path::new(DIR), &config, 77)
}

fn block_on<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(scope(1, work))
}

/// Start of the last frame.
fn last_frame(segment: &[u8]) -> usize {
    let magic = &super::frame::encode_frame_header(0, 0, &[])[..4];
    segment.windows(4).rposition(|w| w == magic).unwrap()
}

fn log_id(term: u64, index: u64) -> LogId {
    LogId::new(term.into(), index)
}

fn entry(term: u64, index: u64, bytes: usize) -> Entry {
    let fill = (term * 31 + index) as u8;
    Entry { log_id: log_id(term, index), payload: EntryPayload::Normal(Proposal(vec![fill; bytes].into())) }
}

/// The whole content of a log, with entries read one by one from memory or disk.
#[derive(Clone, Debug, Default, PartialEq)]
struct Content {
    vote: Option<Vote>,
    purged: Option<LogId>,
    entries: Vec<Entry>,
}

async fn content(log: &mut LogStore) -> Content {
    let state = log.get_log_state().await.unwrap();
    let entries = log.try_get_log_entries(..).await.unwrap();
    assert_eq!(state.last_log_id, entries.last().map(|e| e.log_id).or(state.last_purged_log_id));
    // On a start, everything up to this position is applied.
    let committed = log.read_committed().await.unwrap();
    assert!(
        committed.map(|id| id.index) <= state.last_log_id.map(|id| id.index),
        "{committed:?} of {state:?}"
    );
    Content { vote: log.read_vote().await.unwrap(), purged: state.last_purged_log_id, entries }
}

/// An operation on a log and on the expected content.
#[derive(Clone, Debug)]
enum Op {
    Vote(u64),
    Append(u64, std::ops::Range<u64>, usize),
    Committed(u64, u64),
    /// The committed position of entries that follow: openraft saves it while they wait for the disk.
    CommittedOnTheWay(u64, u64),
    Truncate(Option<(u64, u64)>),
    Purge(u64, u64),
}

impl Op {
    async fn run(&self, log: &mut LogStore) -> io::Result<()> {
        match self.clone() {
            Op::Vote(term) => log.save_vote(&Vote::new(term, 1)).await,
            Op::Append(term, indices, bytes) => {
                let entries = indices.map(|i| entry(term, i, bytes));
                log.blocking_append(entries).await.map_err(io::Error::other)
            }
            Op::Committed(term, index) | Op::CommittedOnTheWay(term, index) => {
                log.save_committed(Some(log_id(term, index))).await
            }
            Op::Truncate(last) => log.truncate_after(last.map(|(t, i)| log_id(t, i))).await,
            Op::Purge(term, index) => log.purge(log_id(term, index)).await,
        }
    }

    fn apply(&self, to: &mut Content) {
        match self.clone() {
            Op::Vote(term) => to.vote = Some(Vote::new(term, 1)),
            Op::Append(term, indices, bytes) => to.entries.extend(indices.map(|i| entry(term, i, bytes))),
            Op::Committed(..) | Op::CommittedOnTheWay(..) => {}
            Op::Truncate(last) => {
                to.entries.retain(|e| last.is_some_and(|(_, index)| e.log_id.index <= index));
            }
            Op::Purge(term, index) => {
                to.purged = Some(log_id(term, index));
                to.entries.retain(|e| e.log_id.index > index);
            }
        }
    }
}

/// Votes, appends over several segments, a rewritten tail, and purges within and beyond the log.
fn script() -> Vec<Op> {
    vec![
        Op::Vote(1),
        Op::Append(1, 0..1, 10),
        Op::Append(1, 1..6, 200),
        Op::Committed(1, 3),
        Op::Append(1, 6..7, 30),
        Op::Vote(2),
        Op::Truncate(Some((1, 4))),
        Op::Append(2, 5..9, 300),
        Op::Committed(2, 6),
        Op::Purge(1, 3),
        Op::Append(2, 9..12, 400),
        Op::Purge(2, 8),
        Op::Vote(3),
        Op::Append(3, 12..13, 2000),
        Op::Append(3, 13..20, 100),
        Op::Truncate(Some((3, 15))),
        Op::Purge(3, 30),
        Op::Vote(4),
        Op::Append(4, 31..35, 500),
        Op::CommittedOnTheWay(4, 39),
        Op::Append(4, 35..40, 500),
        Op::Vote(5),
    ]
}

#[test]
fn a_reopened_log_has_the_same_content() {
    let disk = SimDisk::new(1);
    block_on(async {
        let mut expected = Content::default();
        let mut log = open(&disk).unwrap();
        assert!(log.is_blank());
        for op in script() {
            op.run(&mut log).await.unwrap();
            op.apply(&mut expected);
            if matches!(op, Op::CommittedOnTheWay(..)) {
                continue;
            }
            assert_eq!(content(&mut log).await, expected, "{op:?}");
            // The committed position is not written alone, but together with the next frame.
            if !matches!(op, Op::Committed(..)) {
                log = open(&disk).unwrap();
                assert_eq!(content(&mut log).await, expected, "opened after {op:?}");
            }
        }
        assert!(!log.is_blank());
        assert_eq!(log.read_committed().await.unwrap(), Some(log_id(4, 39)));
    });
}

#[test]
fn power_loss_at_any_operation_leaves_the_log_before_or_after_the_running_operation() {
    lose_power_at_every_operation(open);
}

#[test]
fn power_loss_at_any_operation_is_survived_with_zeros_written_ahead() {
    lose_power_at_every_operation(open_prewriting);
}

fn lose_power_at_every_operation(open: fn(&SimDisk) -> Result<LogStore, LogError>) {
    let (first, total) = {
        let disk = disk(1);
        let first = disk.op_count();
        block_on(async {
            let mut log = open(&disk).unwrap();
            for op in script() {
                op.run(&mut log).await.unwrap();
            }
        });
        (first, disk.op_count())
    };
    assert!(total > 60, "{total} operations");
    for unsynced in [UnsyncedData::Random, UnsyncedData::Lost, UnsyncedData::Kept] {
        for crash_at in first..total {
            let disk = disk(crash_at);
            disk.set_crash_at_op(crash_at);
            block_on(async {
                let mut done = Content::default();
                let mut attempted = None;
                if let Ok(mut log) = open(&disk) {
                    for op in script() {
                        let mut after = done.clone();
                        op.apply(&mut after);
                        if op.run(&mut log).await.is_err() {
                            attempted = Some(after);
                            break;
                        }
                        done = after;
                    }
                }
                disk.power_loss_with(unsynced);
                // Twice, because opening the log must not change its content.
                for _ in 0..2 {
                    let mut log =
                        open(&disk).unwrap_or_else(|e| panic!("crash at {crash_at}, {unsynced:?}: {e}"));
                    let found = content(&mut log).await;
                    assert!(
                        found == done || Some(&found) == attempted.as_ref(),
                        "crash at {crash_at}, {unsynced:?}: found {found:?}, done {done:?}, under way {attempted:?}"
                    );
                }
                let mut log = open(&disk).unwrap();
                let next = content(&mut log).await.entries.last().map(|e| e.log_id.index + 1);
                let next = next.or(log.get_log_state().await.unwrap().last_log_id.map(|l| l.index + 1));
                let more = Op::Append(9, next.unwrap_or(0)..next.unwrap_or(0) + 3, 50);
                more.run(&mut log).await.unwrap();
                let before = content(&mut log).await;
                disk.power_loss_with(unsynced);
                assert_eq!(
                    content(&mut open(&disk).unwrap()).await,
                    before,
                    "crash at {crash_at}, {unsynced:?}"
                );
            });
        }
    }
}

#[test]
fn frames_replace_zeros_without_changing_the_length_of_the_file_also_after_a_start() {
    let disk = disk(1);
    block_on(async {
        Op::Append(1, 0..1, 10).run(&mut open_prewriting(&disk).unwrap()).await.unwrap();
        let files = disk.files();
        for index in 1..4 {
            Op::Append(1, index..index + 1, 10).run(&mut open_prewriting(&disk).unwrap()).await.unwrap();
            assert_eq!(disk.files(), files);
        }
        assert_eq!(content(&mut open(&disk).unwrap()).await.entries.len(), 4);
    });
}

#[test]
fn a_closed_segment_ends_with_its_last_frame_and_zeros_in_its_place_are_refused() {
    let disk = disk(1);
    block_on(async {
        let mut log = open_prewriting(&disk).unwrap();
        Op::Append(1, 0..1, 10).run(&mut log).await.unwrap();
        Op::Append(1, 1..2, 1200).run(&mut log).await.unwrap();
    });
    let (first, _) = disk.files()[0].clone();
    let mut bytes = disk.read_file(&first, 1 << 20).unwrap();
    assert!(disk.files().len() == 2 && !bytes.ends_with(&[0; 4]));
    assert_eq!(block_on(content(&mut open(&disk).unwrap())).entries.len(), 2);
    let frame = last_frame(&bytes);
    bytes[frame..].fill(0);
    disk.write_file_atomically(&first, &bytes).unwrap();
    assert!(matches!(open(&disk), Err(LogError::Damaged { .. })));
}

#[test]
fn a_stop_cuts_the_zeros() {
    let disk = disk(1);
    let host = HeldHost::default();
    block_on(async { Op::Append(1, 0..1, 10).run(&mut open_prewriting(&disk).unwrap()).await.unwrap() });
    let (_, with_zeros) = disk.files()[0];
    let _log = LogStore::open(Arc::new(disk.clone()), &host, Path::new(DIR), &config(), 77).unwrap();
    host.0.lock().as_mut().unwrap().stop();
    assert_eq!(disk.files()[0].1, with_zeros - 300);
    assert_eq!(block_on(content(&mut open(&disk).unwrap())).entries, [entry(1, 0, 10)]);
}

#[test]
fn purging_removes_segments_and_keeps_vote_and_positions() {
    let disk = SimDisk::new(1);
    block_on(async {
        let mut log = open(&disk).unwrap();
        Op::Vote(1).run(&mut log).await.unwrap();
        for index in 0..60 {
            Op::Append(1, index..index + 1, 200).run(&mut log).await.unwrap();
        }
        let before = disk.files().len();
        Op::Purge(1, 57).run(&mut log).await.unwrap();
        assert!(disk.files().len() <= 2 && before > 8, "{before} files, then {}", disk.files().len());
        assert_eq!(log.live_bytes(), content(&mut log).await.entries.len() as u64 * log.live_bytes() / 2);
        let of_one = log.live_bytes() / 2;
        assert_eq!([57, 58, 59].map(|index| log.bytes_after(index)), [2 * of_one, of_one, 0]);
        assert_eq!([0, of_one, 2 * of_one].map(|limit| log.surplus(59, limit)), [Some(59), Some(58), None]);
        assert_eq!(log.surplus(58, 0), Some(58));
        // A reader of purged entries does not get later ones instead.
        assert_eq!(log.limited_get_log_entries(50, 60).await.unwrap(), []);
        let gone = [None, Some(56), Some(57)]
            .map(|previous| log.has_purged_after(previous.map(|index| log_id(1, index)).as_ref()));
        assert_eq!(gone, [true, true, false]);
        assert_eq!(log.limited_get_log_entries(59, 60).await.unwrap(), [entry(1, 59, 200)]);
        let mut again = open(&disk).unwrap();
        assert_eq!(content(&mut again).await.entries, [entry(1, 58, 200), entry(1, 59, 200)]);
        assert_eq!(again.read_vote().await.unwrap(), Some(Vote::new(1, 1)));
    });
}

#[test]
fn entries_that_have_left_memory_are_read_from_disk() {
    let disk = SimDisk::new(1);
    block_on(async {
        let mut log = open(&disk).unwrap();
        Op::Append(1, 0..40, 100).run(&mut log).await.unwrap();
        let in_memory = |log: &LogStore| {
            let shared = log.shared.lock();
            (0..40).filter(|i| shared.state.slot(*i).unwrap().cached.is_some()).count()
        };
        assert!(in_memory(&log) <= 3, "{}", in_memory(&log));
        for range in [0..40, 5..6, 38..40] {
            let expected: Vec<Entry> = range.clone().map(|i| entry(1, i, 100)).collect();
            assert_eq!(log.try_get_log_entries(range).await.unwrap(), expected);
        }
        disk.flip_bit(&disk.files()[0].0, 800, 3).unwrap();
        let rotten = log.try_get_log_entries(0..40).await.unwrap_err();
        assert_eq!(rotten.kind(), io::ErrorKind::InvalidData);
    });
}

#[test]
fn a_failed_sync_fails_everything_after_it() {
    let disk = SimDisk::new(1);
    block_on(async {
        let mut log = open(&disk).unwrap();
        Op::Append(1, 0..1, 10).run(&mut log).await.unwrap();
        disk.inject(SimFault::eio(SimOp::Sync));
        assert!(Op::Append(1, 1..2, 10).run(&mut log).await.is_err());
        for op in [Op::Vote(2), Op::Append(1, 2..3, 10), Op::Purge(1, 0), Op::Truncate(None)] {
            assert!(op.run(&mut log).await.is_err(), "{op:?}");
        }
    });
}

#[test]
fn a_frame_that_could_not_be_synced_is_made_durable_before_another_follows() {
    // The first frame of the log, one in the middle of a segment, and the first of another segment.
    for before in [0, 2, 8] {
        let disk = disk(1);
        block_on(async {
            let mut log = open(&disk).unwrap();
            for index in 0..before {
                Op::Append(1, index..index + 1, 300).run(&mut log).await.unwrap();
            }
            disk.inject(SimFault::eio(SimOp::Sync));
            assert!(Op::Append(1, before..before + 1, 700).run(&mut log).await.is_err());
            disk.clear_faults();
            drop(log);
            // The process ends but the machine runs on, so the page cache still contains the frame.
            let mut log = open(&disk).unwrap();
            let kept = content(&mut log).await.entries.len() as u64;
            Op::Append(2, kept..kept + 1, 10).run(&mut log).await.unwrap();
            drop(log);
            disk.power_loss_with(UnsyncedData::Lost);
            assert_eq!(content(&mut open(&disk).unwrap()).await.entries.len() as u64, kept + 1, "{before}");
        });
    }
}

#[test]
fn concurrent_appends_share_a_sync() {
    let disk = SimDisk::new(1);
    let host = HeldHost::default();
    let mut log =
        LogStore::open(Arc::new(disk.clone()), &host, Path::new(DIR), &LogConfig::default(), 1).unwrap();
    block_on(async {
        let mut flushed = Vec::new();
        for index in 0..500 {
            let (done, wait) = <TypeConfig as openraft::type_config::TypeConfigExt>::oneshot();
            log.append([entry(1, index, 10)], openraft::storage::IOFlushed::signal(done)).await.unwrap();
            flushed.push(wait);
        }
        host.0.lock().as_mut().unwrap().run().unwrap();
        for wait in flushed {
            wait.await.unwrap().unwrap();
        }
        let frames = disk.counters().syncs;
        assert!(frames < 400, "500 appends took {frames} syncs");
        assert_eq!(log.try_get_log_entries(..).await.unwrap().len(), 500);
    });
}

struct Stores;

impl StoreBuilder<TypeConfig, LogStore, StateMachine> for Stores {
    async fn build(&self) -> Result<((), LogStore, StateMachine), openraft::StorageError<TypeConfig>> {
        let disk = disk(1);
        let log = open(&disk).unwrap();
        let snapshots = SnapshotStore::open(Arc::new(disk), Path::new("/data/raft/snapshots")).unwrap();
        let store = Box::new(MemoryStateStore::default());
        let machine =
            StateMachine::open(store, None, snapshots, &log, u64::MAX, &InlineHost, ImageFeed::default())
                .unwrap();
        Ok(((), log, machine))
    }
}

#[test]
fn openrafts_own_storage_suite_passes() {
    block_on(async {
        // The suite sleeps for a second after each purge.
        tokio::time::pause();
        Suite::test_all(Stores).await.unwrap();
    });
}

#[test]
fn a_half_written_first_block_is_written_again() {
    for len in [0, 1, 31, 32, 100, 511] {
        let disk = SimDisk::new(1);
        disk.create_dir_all(Path::new(DIR)).unwrap();
        let path = PathBuf::from(DIR).join(format!("{:020}.raftlog", 0));
        let file = disk.open(&path, OpenMode::CreateNew).unwrap();
        file.write_all_at(&[io::IoSlice::new(&vec![0x11; len])], 0).unwrap();
        block_on(async {
            let mut log = open(&disk).unwrap();
            Op::Vote(1).run(&mut log).await.unwrap();
            assert_eq!(open(&disk).unwrap().read_vote().await.unwrap(), Some(Vote::new(1, 1)));
        });
    }
}

/// A response that replaces the append's own, as after a skipped snapshot, must not come before the entries
/// are on disk.
#[test]
fn flushed_waits_for_all_earlier_appends() {
    let disk = disk(1);
    let host = HeldHost::default();
    let mut log = LogStore::open(Arc::new(disk.clone()), &host, Path::new(DIR), &config(), 77).unwrap();
    block_on(async {
        log.append([entry(1, 0, 10)], IOFlushed::noop()).await.unwrap();
        let mut flushed = std::pin::pin!(log.flushed());
        assert!(futures::poll!(&mut flushed).is_pending());
        host.0.lock().as_mut().unwrap().run().unwrap();
        flushed.await.unwrap();
    });
    disk.power_loss_with(UnsyncedData::Lost);
    assert_eq!(block_on(content(&mut open(&disk).unwrap())).entries, [entry(1, 0, 10)]);
}
