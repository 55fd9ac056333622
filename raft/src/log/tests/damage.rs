//! The start of a log with torn, damaged, missing or unreadable segments.

use super::*;
use crate::log::end_note::EndNote;
use crate::log::{Salvage, frame};

#[test]
fn a_damaged_frame_before_another_one_and_zeros_is_refused() {
    let disk = disk(1);
    block_on(async {
        let mut log = open_prewriting(&disk).unwrap();
        Op::Append(1, 0..1, 10).run(&mut log).await.unwrap();
        Op::Append(1, 1..2, 10).run(&mut log).await.unwrap();
    });
    let (path, _) = disk.files()[0].clone();
    assert!(disk.read_file(&path, 1 << 20).unwrap().ends_with(&[0; 100]));
    disk.flip_bit(&path, 540, 1).unwrap();
    assert!(matches!(open(&disk), Err(LogError::Damaged { .. })));
}

#[test]
fn a_torn_tail_is_cut_wherever_it_was_torn() {
    let disk = SimDisk::new(1);
    let (full, before) = block_on(async {
        let mut log = open(&disk).unwrap();
        Op::Vote(1).run(&mut log).await.unwrap();
        Op::Append(1, 0..2, 50).run(&mut log).await.unwrap();
        let before = content(&mut log).await;
        Op::Append(1, 2..5, 50).run(&mut log).await.unwrap();
        (content(&mut log).await, before)
    });
    let path = PathBuf::from(DIR).join(format!("{:020}.raftlog", 0));
    let bytes = disk.read_file(&path, 1 << 20).unwrap();
    let mut found = Vec::new();
    for len in (513..=bytes.len()).rev() {
        let copy = SimDisk::new(2);
        copy.create_dir_all(Path::new(DIR)).unwrap();
        copy.write_file_atomically(&path, &bytes[..len]).unwrap();
        let content = block_on(async { content(&mut open(&copy).unwrap()).await });
        if found.last() != Some(&content) {
            found.push(content);
        }
    }
    assert_eq!(found[0], full);
    assert_eq!(found[1], before, "a frame is there as a whole or not at all");
    // Half a frame of zeros, as when the length reached the disk before the data.
    let copy = SimDisk::new(3);
    copy.create_dir_all(Path::new(DIR)).unwrap();
    let mut torn = bytes.clone();
    let tail = torn.len() - 40;
    torn[tail..].fill(0);
    copy.write_file_atomically(&path, &torn).unwrap();
    assert_eq!(block_on(async { content(&mut open(&copy).unwrap()).await }), before);
}

#[test]
fn a_log_of_one_block_keeps_its_vote_after_a_flipped_bit() {
    let vote = Some(Vote::new(3, 1));
    let checkpoint = frame::Record::Checkpoint { vote, purged: None, committed: None };
    let block = frame::encode_first_block(frame::SegmentHeader { number: 0, salt: 7 }, 0, &checkpoint);
    let path = PathBuf::from(DIR).join(format!("{:020}.raftlog", 0));
    for at in 0..=block.iter().rposition(|byte| *byte != 0).unwrap() {
        let disk = disk(1);
        disk.create_dir_all(Path::new(DIR)).unwrap();
        disk.write_file_atomically(&path, &block).unwrap();
        disk.flip_bit(&path, at as u64, (at % 8) as u8).unwrap();
        assert_eq!(block_on(async { content(&mut open(&disk).unwrap()).await }).vote, vote, "byte {at}");
        assert!(disk.read_file(&path, 1 << 20).unwrap().starts_with(&block), "byte {at}");
    }
}

#[test]
fn a_last_segment_of_one_block_that_was_durable_is_not_removed_as_torn() {
    for last in [0, 1] {
        let disk = disk(1);
        let dir = Path::new(DIR);
        let vote_in = |number| Some(Vote::new(3 + number, 1));
        disk.create_dir_all(dir).unwrap();
        for number in 0..=last {
            let checkpoint =
                frame::Record::Checkpoint { vote: vote_in(number), purged: None, committed: None };
            let header = frame::SegmentHeader { number, salt: frame::segment_salt(7, number) };
            let mut block = frame::encode_first_block(header, number, &checkpoint);
            if number == last {
                block[0] ^= 0b11;
            }
            disk.write_file_atomically(&dir.join(format!("{number:020}.raftlog")), &block).unwrap();
        }
        let note = EndNote { next_lsn: last + 1, salt: 7, vote: vote_in(last), last: None };
        note.write(&*EndNote::open_file(&disk, dir).unwrap()).unwrap();

        let error = block_on(async { open(&disk).err() });
        assert!(matches!(error, Some(LogError::Damaged { .. })), "segment {last}: {error:?}");
        assert_eq!(Salvage::read(&disk, dir).unwrap().vote, vote_in(last));
    }
}

#[test]
fn any_flipped_bit_before_the_last_frame_is_refused_and_nothing_is_changed() {
    let disk = SimDisk::new(1);
    block_on(async {
        let mut log = open(&disk).unwrap();
        for op in script().into_iter().take(9) {
            op.run(&mut log).await.unwrap();
        }
    });
    let files = disk.files();
    assert!(files.len() > 1, "{files:?}");
    let mut refused = 0;
    for (file, (path, _)) in files.iter().enumerate() {
        let good = disk.read_file(path, 1 << 20).unwrap();
        let last = file + 1 == files.len();
        // A damaged last frame of the last segment cannot be distinguished from a torn tail.
        let end = if last { last_frame(&good) } else { good.len() };
        let checkpoint = u32::from_le_bytes(good[36..40].try_into().unwrap()) as usize;
        let padding = 32 + 20 + checkpoint..512;
        for at in (0..end).filter(|at| !padding.contains(at)).step_by(7) {
            let copy = disk.fork(5);
            copy.flip_bit(path, at as u64, (at % 8) as u8).unwrap();
            let damaged = copy.read_file(path, 1 << 20).unwrap();
            match open(&copy) {
                Err(LogError::Damaged { .. } | LogError::Version { .. }) => refused += 1,
                other => panic!("{}, byte {at}: {other:?}", path.display()),
            }
            assert_eq!(copy.read_file(path, 1 << 20).unwrap(), damaged);
        }
    }
    assert!(refused > 200, "{refused}");
}

#[test]
fn a_missing_segment_is_refused() {
    let disk = SimDisk::new(1);
    block_on(async {
        let mut log = open(&disk).unwrap();
        for op in script().into_iter().take(9) {
            op.run(&mut log).await.unwrap();
        }
    });
    let files = disk.files();
    assert!(files.len() >= 3, "{files:?}");
    let middle = disk.fork(2);
    middle.remove_file(&files[1].0).unwrap();
    assert!(matches!(open(&middle), Err(LogError::Damaged { .. })));
    let first = disk.fork(2);
    first.remove_file(&files[0].0).unwrap();
    assert!(matches!(open(&first), Err(LogError::Damaged { .. })));
}

#[test]
fn a_stored_command_that_looks_like_a_frame_is_not_taken_for_one() {
    let disk = SimDisk::new(1);
    let path = PathBuf::from(DIR).join(format!("{:020}.raftlog", 0));
    block_on(async {
        let mut log = open(&disk).unwrap();
        Op::Vote(1).run(&mut log).await.unwrap();
        // A client can know only the format: this is a frame with a later LSN and a guessed salt.
        let mut forged = super::super::frame::encode_frame_header(0, 999, &[]).to_vec();
        forged.resize(64, 0);
        let payload = EntryPayload::Normal(Proposal(forged.into()));
        log.blocking_append([Entry { log_id: log_id(1, 0), payload }]).await.unwrap();
    });
    let mut bytes = disk.read_file(&path, 1 << 20).unwrap();
    let frame = bytes.windows(4).enumerate().skip(513).find(|(_, w)| *w == &bytes[32..36]).unwrap().0;
    bytes[frame + 30] ^= 3;
    let len = bytes.len();
    disk.write_file_atomically(&path, &bytes[..len]).unwrap();
    // The frame with the command is the last one, so this is a torn tail and not damage.
    open(&disk).unwrap();
}

#[test]
fn a_read_error_that_passes_does_not_prevent_a_start() {
    let disk = SimDisk::new(1);
    block_on(async {
        Op::Append(1, 0..3, 10).run(&mut open(&disk).unwrap()).await.unwrap();
        disk.make_unreadable(&disk.files()[0].0, 0, Some(3)).unwrap();
        assert_eq!(content(&mut open(&disk).unwrap()).await.entries.len(), 3);
    });
}

#[test]
fn a_read_error_that_lasts_is_damage_and_changes_nothing() {
    let disk = SimDisk::new(1);
    block_on(async {
        Op::Append(1, 0..3, 10).run(&mut open(&disk).unwrap()).await.unwrap();
        let (path, len) = disk.files().pop().unwrap();
        disk.make_unreadable(&path, len - 1, None).unwrap();
        let error = open(&disk).expect_err("entries may be missing").to_string();
        assert!(error.contains("the disk does not return it"), "{error}");
        disk.heal();
        assert_eq!(content(&mut open(&disk).unwrap()).await.entries.len(), 3);
    });
}

#[test]
fn a_file_with_a_foreign_name_is_no_segment() {
    let disk = disk(1);
    block_on(async {
        let mut log = open(&disk).unwrap();
        Op::Append(1, 0..2, 10).run(&mut log).await.unwrap();
        let before = content(&mut log).await;
        drop(log);
        for name in ["0.raftlog", "+0000000000000000000.raftlog"] {
            disk.write_file_atomically(&Path::new(DIR).join(name), &[0]).unwrap();
        }
        assert_eq!(content(&mut open(&disk).unwrap()).await, before);
    });
}
