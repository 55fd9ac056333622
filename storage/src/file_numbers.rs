//! Numbers of a log's files. They never repeat within a log, and they never run out.
//!
//! ```text
//!              0 ..=  49 999 999    appended files
//!     50 000 000 ..=  99 999 999    files written by compaction
//!    100 000 000 ..   2^55          appended files, continued
//!           2^55 ..   2^56          files written by compaction, continued
//! ```
//!
//! Both kinds are counted separately, because recovery adopts appended files with consecutive numbers, and must
//! neither find a compacted one among them nor miss a number. Earlier releases know only the first two ranges.

/// First number of a compacted file, and the number of files in each of the first two ranges.
pub const COMPACTED: u64 = 50_000_000;
/// First appended file after the first range.
const APPENDED_AGAIN: u64 = 2 * COMPACTED;
/// First compacted file after the second range.
const COMPACTED_AGAIN: u64 = 1 << 55;
/// Upper bound for counts read from disk. No log ever counts this far, and higher numbers could overflow.
const COUNTED_MAX: u64 = 1 << 54;

pub fn is_compacted(number: u64) -> bool {
    (COMPACTED..APPENDED_AGAIN).contains(&number) || number >= COMPACTED_AGAIN
}

/// How many numbers of its kind are below this one.
fn count(number: u64) -> u64 {
    match number {
        0..COMPACTED => number,
        COMPACTED..COMPACTED_AGAIN => number - COMPACTED,
        COMPACTED_AGAIN.. => number - COMPACTED_AGAIN + COMPACTED,
    }
}

fn appended(count: u64) -> u64 {
    if count < COMPACTED { count } else { count + COMPACTED }
}

fn compacted(count: u64) -> u64 {
    if count < COMPACTED { COMPACTED + count } else { COMPACTED_AGAIN + (count - COMPACTED) }
}

/// The next number of the same kind.
pub fn after(number: u64) -> u64 {
    if is_compacted(number) { compacted(count(number) + 1) } else { appended(count(number) + 1) }
}

/// The previous number of the same kind; that of the first one is the first one itself.
pub fn before(number: u64) -> u64 {
    let before = count(number).saturating_sub(1);
    if is_compacted(number) { compacted(before) } else { appended(before) }
}

/// The compacted file with the same count as this appended one.
pub fn compacted_beside(number: u64) -> u64 {
    compacted(count(number))
}

/// The appended file with the same count as this compacted one.
pub fn appended_beside(number: u64) -> u64 {
    appended(count(number))
}

/// Whether a number that was read from disk is a valid file number.
pub fn is_sound(number: u64) -> bool {
    count(number) <= COUNTED_MAX
}

/// Returns the number of a log's next appended file, as read from disk; `None` if it is invalid. After the
/// first range, earlier releases wrote the number after it and then stopped.
pub fn read_next(number: u64) -> Option<u64> {
    match number {
        COMPACTED => Some(APPENDED_AGAIN),
        number => (is_sound(number) && !is_compacted(number)).then_some(number),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkpoint;
    use crate::disk::SimDisk;
    use crate::log::testing::{batch_of, open_store, partition};
    use strandline_record::{LeaderEpoch, LogConfig, Offset};

    #[test]
    fn both_kinds_go_on_behind_their_first_ranges() {
        for (number, next) in [
            (1, 2),
            (COMPACTED - 1, APPENDED_AGAIN),
            (APPENDED_AGAIN, APPENDED_AGAIN + 1),
            (u64::from(u32::MAX), 1 << 32),
            (COMPACTED, COMPACTED + 1),
            (APPENDED_AGAIN - 1, COMPACTED_AGAIN),
            (COMPACTED_AGAIN, COMPACTED_AGAIN + 1),
        ] {
            assert_eq!((after(number), before(next)), (next, number));
            assert_eq!(is_compacted(number), is_compacted(next));
            assert!(number < next && is_sound(number));
        }
        for number in [0, 7, COMPACTED - 1, APPENDED_AGAIN, 1 << 40] {
            assert!(is_compacted(compacted_beside(number)) && !is_compacted(number));
            assert_eq!(appended_beside(compacted_beside(number)), number);
        }
    }

    #[test]
    fn a_log_goes_on_when_the_numbers_of_the_first_range_are_used_up() {
        let disk = SimDisk::new(1);
        let (store, host, _) = open_store(&disk);
        store.shared().raise_number(COMPACTED - 3);
        let small = LogConfig { segment_bytes: 1, ..LogConfig::default() };
        let large = LogConfig::default();
        let logs =
            [(0, &small), (1, &large)].map(|(n, config)| store.open_log(partition(n), config).unwrap());
        let append = |at| {
            for log in &logs {
                log.check_and_append(&batch_of(1, 0, at, 1, b"value").into(), LeaderEpoch(1), 0).unwrap();
            }
            host.run_all().unwrap();
        };
        (0..6).for_each(append);
        // Entries that name the next number.
        logs[0].truncate_to(Offset(5)).unwrap();
        logs[0].advance_log_start(Offset(1)).unwrap();
        host.run_all().unwrap();
        drop((logs, store));
        disk.power_loss();
        for clean in [false, true, false] {
            let (store, host, report) = open_store(&disk);
            assert_eq!((report.damaged, report.clean), (vec![], clean));
            let ends =
                [0, 1].map(|n| store.get(partition(n)).unwrap()).map(|log| (log.log_start(), log.log_end()));
            assert_eq!(ends, [(Offset(1), Offset(5)), (Offset(0), Offset(6))]);
            host.run_all().unwrap();
            let outcome = checkpoint::run(store.shared(), checkpoint::Kind::Running).unwrap();
            assert_eq!(outcome, checkpoint::Outcome::Done);
            if !clean {
                store.close_clean(None).unwrap();
            }
            drop(store);
            disk.power_loss();
        }
    }

    #[test]
    fn impossible_numbers_are_not_read() {
        assert_eq!(read_next(7), Some(7));
        assert_eq!(read_next(COMPACTED), Some(APPENDED_AGAIN));
        assert_eq!(
            (read_next(COMPACTED + 1), read_next(COMPACTED_AGAIN), read_next(u64::MAX)),
            (None, None, None)
        );
        assert!(!is_sound(u64::MAX) && !is_sound(COMPACTED_AGAIN - 1));
    }
}
