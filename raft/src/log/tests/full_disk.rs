//! The log on a disk without free space.

use super::super::frame;
use super::*;

#[test]
fn without_space_for_a_new_segment_the_current_one_is_extended() {
    let disk = SimDisk::new(1);
    block_on(async {
        let mut log = open(&disk).unwrap();
        Op::Append(1, 0..1, 900).run(&mut log).await.unwrap();
        disk.inject(SimFault::enospc(SimOp::Allocate).always());
        for index in 1..9 {
            Op::Append(1, index..index + 1, 300).run(&mut log).await.unwrap();
        }
        assert_eq!(disk.files().len(), 1);
        disk.clear_faults();
        for index in 9..16 {
            Op::Append(1, index..index + 1, 300).run(&mut log).await.unwrap();
        }
        assert!(disk.files().len() > 1, "with space again it rolls");
        assert_eq!(content(&mut open(&disk).unwrap()).await.entries.len(), 16);
    });
}

#[test]
fn a_write_that_finds_no_space_is_repeated_until_there_is_some() {
    let disk = disk(1);
    let host = ThreadHost::new(Arc::new(|_, error| panic!("{error}")));
    block_on(async {
        let mut log = LogStore::open(Arc::new(disk.clone()), &host, Path::new(DIR), &config(), 77).unwrap();
        Op::Append(1, 0..1, 10).run(&mut log).await.unwrap();
        let full = SimFault::enospc(SimOp::Write).always();
        let hits = full.hits();
        disk.inject(full);
        let append = Op::Append(1, 1..3, 10);
        let mut appending = Box::pin(append.run(&mut log));
        while hits.count() < 3 {
            let waits = tokio::time::timeout(std::time::Duration::from_millis(20), &mut appending).await;
            assert!(waits.is_err(), "nothing is acknowledged without space");
        }
        disk.clear_faults();
        appending.await.unwrap();
        let before = content(&mut log).await;
        assert_eq!(before.entries.len(), 3);
        host.stop();
        disk.power_loss_with(UnsyncedData::Lost);
        assert_eq!(content(&mut open(&disk).unwrap()).await, before);
    });
}

#[test]
fn a_stop_on_a_full_disk_responds_to_every_operation() {
    for raft_stops_first in [true, false] {
        let disk = disk(1);
        let host = ThreadHost::new(Arc::new(|_, error| panic!("{error}")));
        let log = LogStore::open(Arc::new(disk.clone()), &host, Path::new(DIR), &config(), 77).unwrap();
        block_on(async {
            Op::Vote(1).run(&mut log.clone()).await.unwrap();
            let full = SimFault::enospc(SimOp::Write).always();
            let hits = full.hits();
            disk.inject(full);
            let mut first = log.clone();
            let mut second = log.clone();
            let first_append = Op::Append(1, 0..2, 10);
            let second_append = Op::Append(1, 2..4, 10);
            let mut first = Box::pin(first_append.run(&mut first));
            assert!(futures::poll!(&mut first).is_pending());
            while hits.count() == 0 {
                tokio::time::sleep(std::time::Duration::from_millis(1)).await;
            }
            // This one is still in the queue when the node stops.
            let mut second = Box::pin(second_append.run(&mut second));
            assert!(futures::poll!(&mut second).is_pending());
            match raft_stops_first {
                true => log.fail_without_space(),
                false => host.stop(),
            }
            for response in [first.await, second.await] {
                assert!(response.unwrap_err().to_string().contains("no space"));
            }
            assert!(
                Op::Vote(2).run(&mut log.clone()).await.is_err(),
                "nothing waits for a writer that has stopped"
            );
            assert_eq!(log.queue_load(), 0.0);
        });
    }
}

#[test]
fn a_full_disk_limits_the_entries_that_wait_for_it() {
    let disk = disk(1);
    let config = LogConfig { queue_bytes: 1000, ..config() };
    let mut log = LogStore::open(Arc::new(disk.clone()), &InlineHost, Path::new(DIR), &config, 77).unwrap();
    block_on(async {
        Op::Vote(1).run(&mut log).await.unwrap();
        disk.inject(SimFault::enospc(SimOp::Write).always());
        log.append([entry(1, 0, 900)], IOFlushed::noop()).await.unwrap();
        assert_eq!(log.check_queue(), Ok(()));
        log.append([entry(1, 1, 900)], IOFlushed::noop()).await.unwrap();
        assert!(log.check_queue().is_err_and(|why| why.contains("make room")));
        disk.clear_faults();
        log.flushed().await.unwrap();
        assert_eq!(log.queue_load(), 0.0);
    });
}

#[test]
fn a_frame_that_was_written_in_part_is_completed_in_the_same_segment() {
    let disk = disk(1);
    block_on(async {
        let mut log = open(&disk).unwrap();
        Op::Append(1, 0..1, 900).run(&mut log).await.unwrap();
        let length = disk.files()[0].1;
        disk.inject(SimFault::enospc(SimOp::Write).always());
        // It fits neither into the segment nor into what a full disk adds to it.
        log.append([entry(1, 1, 600)], IOFlushed::noop()).await.unwrap();
        assert!(disk.files()[0].1 > length, "a part was written");
        disk.clear_faults();
        log.flushed().await.unwrap();
        Op::Append(1, 2..3, 600).run(&mut log).await.unwrap();
        assert_eq!(disk.files().len(), 2);
        assert_eq!(content(&mut open(&disk).unwrap()).await, content(&mut log).await);
    });
}

/// Earlier releases repeated an interrupted write in the next segment.
#[test]
fn a_part_of_a_frame_before_another_segment_is_skipped_if_no_frame_is_missing() {
    let disk = disk(1);
    block_on(async {
        let mut log = open(&disk).unwrap();
        Op::Append(1, 0..1, 900).run(&mut log).await.unwrap();
        let (first, _) = disk.files()[0].clone();
        let whole = disk.read_file(&first, 1 << 20).unwrap();
        Op::Append(1, 1..3, 600).run(&mut log).await.unwrap();
        let (second, _) = disk.files()[1].clone();
        let part = [&frame::encode_frame_header(5, 2, &[&[7; 600]])[..], &[7; 100]].concat();
        disk.write_file_atomically(&first, &[&whole[..], &part].concat()).unwrap();
        assert_eq!(content(&mut open(&disk).unwrap()).await, content(&mut log).await);

        // The frame with the first entry is missing.
        let damaged = disk.fork(2);
        damaged.write_file_atomically(&first, &[&whole[..frame::FIRST_BLOCK_BYTES], &part].concat()).unwrap();
        assert!(matches!(open(&damaged), Err(LogError::Damaged { .. })));
        // Nothing shows whether one is missing.
        let unclear = disk.fork(2);
        unclear.write_file_atomically(&second, &[0; 100]).unwrap();
        assert!(matches!(open(&unclear), Err(LogError::Damaged { .. })));
        assert_eq!(unclear.files().len(), 2, "nothing was removed");
    });
}
