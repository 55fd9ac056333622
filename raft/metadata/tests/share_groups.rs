//! Share groups: members, progress, and the effects of other commands on them.

use crate::common::{TOPIC, World, create_topic, id, ordered};
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use strandline_metadata::command::tp;
use strandline_metadata::configs::DEAD_LETTERS_ENABLE;
use strandline_metadata::links::{LinkChange, LinkNote, LinkRejection};
use strandline_metadata::share::*;
use strandline_metadata::transactions::TransactionFlow;
use strandline_metadata::{
    Command, CommittedOffset, ConsumerGroupChange, Election, Group, GroupEpoch, Image, LinkKind, LinkState,
    MetadataVersion, Rejection, Response, snapshot,
};
use strandline_record::{Generation, LeaderEpoch, Offset};

/// Offsets with their delivery count; `None` finishes them.
type Change = (Range<i64>, Option<u16>);

fn delivered(deliveries: u16) -> OpenState {
    OpenState { deliveries, ..OpenState::default() }
}

fn offsets(range: &Range<i64>) -> Range<Offset> {
    Offset(range.start)..Offset(range.end)
}

/// A position in which the open records have had one delivery.
fn position(next: i64, open: &[(i64, i64)]) -> SharePosition {
    let cursor = ShareCursor { next: Offset(next), ..ShareCursor::at(Offset(0)) };
    SharePosition { cursor, open: open.iter().map(|&(a, b)| (offsets(&(a..b)), delivered(1))).collect() }
}

fn create(group: &str) -> Command {
    Command::create_share_group(group.into(), queue_defaults(), 1)
}

fn delete() -> Command {
    Command::DeleteGroup { group: "q".into() }
}

impl World {
    /// One partition, and the share group `q` without progress.
    fn with_queue() -> World {
        let mut world = World::with_partition(&[]);
        world.done(create("q"));
        world
    }

    fn progress(&self) -> &ShareProgress {
        self.image.share_progress("q", self.tp()).unwrap()
    }

    /// The next save of the present leader.
    fn next_save(&self, next: i64, changes: &[Change]) -> ShareSave {
        ShareSave {
            group: "q".into(),
            partition: self.tp(),
            leader_epoch: self.partition().leader_epoch,
            expected: self.image.share_progress("q", self.tp()).map(ShareProgress::version),
            cursor: ShareCursor { next_epoch: Some(LeaderEpoch(1)), ..position(next, &[]).cursor },
            changes: changes.iter().map(|(range, count)| (offsets(range), count.map(delivered))).collect(),
        }
    }

    fn send_saves(&mut self, saves: &[&ShareSave]) -> Vec<bool> {
        let saves = saves.iter().copied().cloned().collect();
        match self.apply(Command::SaveShareProgress { saves, now_ms: 2 }) {
            Response::SharesSaved(counted) => counted,
            other => panic!("{other:?}"),
        }
    }

    fn save(&mut self, next: i64, changes: &[Change]) {
        assert_eq!(self.send_saves(&[&self.next_save(next, changes)]), [true]);
    }

    fn reset_to(&self, position: Option<SharePosition>) -> Command {
        let changes = vec![(self.tp(), position)];
        Command::ResetShareProgress { group: "q".into(), changes, seen: self.image.index, now_ms: 3 }
    }

    /// Lets a member subscribe to a topic, or leave.
    fn membership(&self, topic: Option<&str>) -> Command {
        let group = self.image.share_group("q").unwrap();
        let epoch = GroupEpoch(group.epoch.0 + 1);
        let member =
            topic.map(|topic| ShareMember { topics: [topic.into()].into(), epoch, ..Default::default() });
        let members = [("m".into(), member.map(Arc::new))].into();
        let change = ShareGroupChange { epoch, members, ..ShareGroupChange::default() };
        Command::AlterShareGroup { group: "q".into(), expected: Some(group.version), change }
    }

    fn pass_retention(&mut self) {
        let clock_ms = self.image.offset_clock.now_ms();
        self.done(Command::ExpireOffsets { clock_ms, elapsed_ms: 1000, retention_ms: 1000 });
    }

    fn copy_position(&self, position: Option<SharePosition>) -> Command {
        let changes = vec![(self.tp(), position.map(ShareCopy::from))];
        let change = LinkChange::ShareProgress { group: "q".into(), changes, now_ms: 4 };
        Command::FollowLink { link: "old".into(), change, seen: self.image.index }
    }
}

proptest! {
    #[test]
    fn open_ranges_equal_a_list_of_single_records_and_survive_a_snapshot(
        saves in prop::collection::vec(
            (25..40_i64, prop::collection::vec((0..40_i64, -1..9_i64, prop::option::of(0..3_u16)), 0..6)),
            1..12,
        ),
    ) {
        let mut world = World::with_queue();
        let mut model = BTreeMap::new();
        for (next, changes) in saves {
            let changes: Vec<Change> = changes.iter().map(|&(at, n, count)| (at..at + n, count)).collect();
            world.save(next, &changes);
            for (range, count) in changes {
                model.extend(range.map(|offset| (offset, count.map(delivered))));
            }
            model.retain(|offset, state| *offset < next && state.is_some());
            let progress = world.progress();
            for offset in 0..50 {
                prop_assert_eq!(progress.state(Offset(offset)), model.get(&offset).and_then(Option::as_ref));
            }
            prop_assert_eq!(progress.open_count(), model.len() as u64);
            prop_assert_eq!(progress.start_offset().0, *model.keys().next().unwrap_or(&next));
            let is_merged = progress.open().is_sorted_by(|a, b| a.0.end < b.0.start || a.1 != b.1);
            prop_assert!(is_merged);
        }
        let position = world.progress().position();
        prop_assert_eq!(SharePosition::decode(&position.encode()), Ok(position));
        prop_assert_eq!(snapshot::decode(&snapshot::encode(&world.image)), Ok(world.image));
    }
}

#[test]
fn a_repeated_save_or_one_from_before_an_election_or_a_reset_changes_nothing() {
    let mut world = World::with_queue();
    let first = world.next_save(0, &[]);
    let stranger = ShareSave { group: "other".into(), ..first.clone() };
    assert_eq!(world.send_saves(&[&stranger, &first, &first]), [false, true, false]);
    assert!(world.delta.groups.contains("q"), "members wait for the first progress");

    let second = world.next_save(9, &[(3..5, Some(1))]);
    assert_eq!(world.send_saves(&[&second, &second]), [true, true]);
    assert_eq!((world.progress().revision, world.delta.key_count()), (2, 1));
    world.save(9, &[(3..4, None)]);
    assert_eq!(world.send_saves(&[&second]), [false]);

    let of_old_leader = world.next_save(20, &[]);
    world.elect(Election::To(id(2)));
    assert_eq!(world.send_saves(&[&of_old_leader]), [false]);
    assert_eq!(world.progress().position(), position(9, &[(4, 5)]));

    world.done(world.reset_to(Some(position(1, &[]))));
    let before_reset = world.next_save(20, &[]);
    world.done(world.reset_to(Some(position(2, &[]))));
    assert_eq!(world.send_saves(&[&before_reset]), [false], "although the revision is the same");
    assert_eq!(world.progress().position(), position(2, &[]));
}

#[test]
fn a_reset_creates_its_group_needs_it_empty_and_does_not_come_twice() {
    let mut world = World::with_partition(&[]);
    assert_eq!(world.rejected(world.reset_to(None)), Rejection::UnknownGroup);
    let mut foreign = position(9, &[(3, 5)]);
    foreign.cursor.next_epoch = Some(LeaderEpoch(77));
    let reset = world.reset_to(Some(foreign));
    world.done(reset.clone());
    assert_eq!((world.progress().cursor.next_epoch, world.progress().start_offset()), (None, Offset(3)));
    assert!(matches!(world.rejected(reset), Rejection::Outdated { .. }));

    let join = world.membership(Some("events"));
    let removal = world.reset_to(None);
    world.done(join.clone());
    assert!(matches!(world.rejected(join), Rejection::StaleGroupVersion(Some(_))));
    assert_eq!(world.rejected(removal.clone()), Rejection::GroupNotEmpty);
    assert_eq!(world.rejected(delete()), Rejection::GroupNotEmpty);
    world.done(world.membership(None));
    world.save(10, &[]);
    world.done(removal);
    assert_eq!(world.image.progress, ProgressTable::default());
}

#[test]
fn malformed_positions_are_refused() {
    let mut world = World::with_partition(&[]);
    let mut wordy = position(9, &[(3, 5)]);
    wordy.open[0].1.dead = Some("x".repeat(MAX_REASON_BYTES + 1).into());
    for bad in [
        SharePosition::at(Offset(-1)),
        position(9, &[(8, 10)]),
        position(9, &[(4, 4)]),
        position(9, &[(2, 5), (4, 6)]),
        position(9, &[(i64::MIN, 5)]),
        position(i64::MAX, &[(0, i64::MAX)]),
        wordy,
    ] {
        assert!(SharePosition::decode(&bad.encode()).is_err(), "{bad:?}");
        assert!(matches!(world.rejected(world.reset_to(Some(bad))), Rejection::Invalid(_)));
    }
    world.done(world.reset_to(Some(position(10_000, &[(0, 10_000)]))));
}

#[test]
fn a_group_id_has_one_type_also_within_a_transaction() {
    let mut world = World::with_partition(&[]);
    let begin = Command::BeginProducer { id: "t".into(), timeout_ms: 9, current: None, seen: 99, owner: 0 };
    let Response::Transaction(producer) = world.apply(begin) else { panic!("no producer") };
    let group = Arc::<str>::from("q");
    let origin = Default::default();
    let offset =
        CommittedOffset { offset: Offset(1), leader_epoch: None, metadata: None, commit_time_ms: 0, origin };
    let offsets = vec![(world.tp(), offset)];
    let next = Group {
        generation: Generation(1),
        protocol_type: "consumer".into(),
        protocol: "".into(),
        leader: None,
        members: BTreeMap::new(),
        changed_at_ms: 0,
        assigned: true,
    };
    let epoch = GroupEpoch(1);
    let members = BTreeMap::new();
    let change =
        ConsumerGroupChange { epoch, target_epoch: epoch, topics_hash: 0, members, changed_at_ms: 0 };
    let other_type = |is_share| Rejection::OtherGroupType { group: group.clone(), is_share };
    for consume in [
        Command::PutGeneration { group: group.clone(), expected: None, next },
        Command::AlterConsumerGroup { group: group.clone(), expected: None, change },
        Command::CommitOffsets { group: group.clone(), member: None, offsets: offsets.clone() },
        Command::AddTransactionOffsets {
            id: "t".into(),
            identity: producer.identity,
            flow: TransactionFlow::Implicit,
            group: group.clone(),
            member: None,
            offsets,
            now_ms: 0,
        },
    ] {
        world.done(create("q"));
        assert_eq!(world.rejected(consume.clone()), other_type(true));
        world.done(delete());
        world.apply(consume);
        assert_eq!(world.rejected(create("q")), other_type(false));
        assert_eq!(world.rejected(world.reset_to(Some(position(0, &[])))), other_type(false));
        world.done(delete());
    }
}

#[test]
fn new_partitions_begin_at_zero_and_progress_goes_with_its_topic_or_group() {
    let mut world = World::with_queue();
    let late = ordered(1, 1, world.image.index, delete());
    world.save(9, &[(3..5, Some(1))]);
    world.done(Command::AddPartitions { topic: TOPIC, expected: 1, assignments: vec![vec![id(1)]; 2] });
    let starts: Vec<_> = world.image.progress.of_group("q").map(|(_, one)| one.start_offset().0).collect();
    assert_eq!(starts, [3, 0, 0]);
    assert_eq!(world.image.progress.of_partition(tp(TOPIC, 1)).count(), 1);
    assert!(matches!(world.rejected(late), Rejection::Outdated { .. }));

    for (command, groups) in [(Command::DeleteTopic { id: TOPIC }, 1), (delete(), 0)] {
        let mut world = world.clone();
        world.done(command);
        assert_eq!((world.delta.progress.len(), world.image.share_groups.size()), (3, groups));
        assert_eq!(world.image.progress, ProgressTable::default());
        assert_eq!(world.image.share_settings("q").start, ShareStart::Earliest);
    }
}

#[test]
fn progress_expires_only_before_version_13_and_if_its_loss_skips_no_record() {
    let stays = |prepare: fn(&mut World)| {
        let mut world = World::with_queue();
        world.image.metadata_version = MetadataVersion::V12;
        world.save(9, &[]);
        prepare(&mut world);
        world.pass_retention();
        world.pass_retention();
        (!world.image.progress.is_empty(), world.image.share_group("q").is_some())
    };
    assert_eq!(stays(|_| {}), (false, false));
    assert_eq!(stays(|world| world.image.metadata_version = LASTING_QUEUES_SINCE), (true, true));
    assert_eq!(stays(|world| world.done(world.membership(Some("other")))), (false, true));
    assert_eq!(stays(|world| world.done(world.membership(Some("events")))), (true, true));
    assert_eq!(stays(|world| world.save(9, &[(3..4, Some(1))])), (true, true));
    assert_eq!(stays(|world| drop(world.configure(&[(DEAD_LETTERS_ENABLE, "true")], &[]))), (true, true));
    let with_delayed_record = |world: &mut World| {
        let mut save = world.next_save(9, &[]);
        save.cursor.delayed_from = Some(Offset(4));
        world.send_saves(&[&save]);
    };
    assert_eq!(stays(with_delayed_record), (true, true));
    let at_latest = |world: &mut World| {
        let unset = [AUTO_OFFSET_RESET.into()].into();
        world.done(Command::AlterGroupConfigs { group: "q".into(), set: GroupConfigs::new(), unset });
    };
    assert_eq!(stays(at_latest), (true, true));
}

#[test]
fn an_empty_save_postpones_the_expiry_of_the_whole_topic() {
    let mut world = World::with_queue();
    world.image.metadata_version = MetadataVersion::V12;
    world.save(9, &[]);
    world.done(Command::AddPartitions { topic: TOPIC, expected: 1, assignments: vec![vec![id(1)]] });
    world.pass_retention();
    world.save(9, &[]);
    world.pass_retention();
    assert_eq!(world.image.progress.iter().count(), 2);
    world.pass_retention();
    assert!(world.image.progress.is_empty());
}

#[test]
fn full_memory_refuses_new_groups_and_larger_imports_but_no_save() {
    let mut world = World::with_brokers(1);
    world.apply(create_topic("events", &[&[1_u64][..]; 40], &[]));
    world.done(create("q"));
    let dead = OpenState { dead: Some("x".repeat(MAX_REASON_BYTES).into()), ..delivered(1) };
    let open = (0..10_000).map(|n| (offsets(&(2 * n..2 * n + 1)), dead.clone())).collect();
    let large = ShareProgress::new(&SharePosition { open, ..position(20_000, &[]) }, 1, 0);
    assert_eq!(world.image.share_open_limit(), MAX_OPEN_RECORDS);
    (1..40).for_each(|number| world.image.progress.put(&"q".into(), tp(TOPIC, number), Some(large.clone())));
    assert_eq!(world.image.share_open_limit(), MAX_OPEN_RECORDS_WHEN_FULL);

    assert!(matches!(world.rejected(create("new")), Rejection::TooManyGroups(_)));
    world.save(9, &[(3..5, Some(1))]);
    assert!(matches!(world.rejected(world.reset_to(Some(large.position()))), Rejection::TooManyGroups(_)));
    world.done(world.reset_to(Some(position(0, &[]))));
    world.done(delete());
    world.done(create("new"));
}

#[test]
fn a_link_copies_progress_unless_it_has_changed_here_and_a_rewind_cuts_it() {
    let mut world = World::copying(LinkKind::Strandline);
    let mut copied = position(20, &[(3, 5), (8, 12), (15, 16)]);
    copied.cursor.delayed_from = Some(Offset(10));
    world.done(world.copy_position(Some(copied.clone())));
    assert_eq!(world.progress().position(), copied);
    world.apply(world.rewind(10));
    assert_eq!(world.progress().position(), position(10, &[(3, 5), (8, 10)]));
    assert_eq!(world.progress().version(), (world.image.index, 1));

    let late = world.copy_position(None);
    world.save(9, &[]);
    assert!(world.progress().is_copied, "a cut is no work");
    world.save(9, &[(3..4, None)]);
    assert!(!world.progress().is_copied);
    assert!(matches!(world.rejected(late), Rejection::Outdated { .. }));
    world.done(world.membership(Some("events")));
    assert_eq!(world.rejected(world.copy_position(None)), LinkRejection::GroupRunsHere("q".into()).into());
    world.done(world.membership(None));
    world.done(world.copy_position(None));
    assert!(world.image.share_groups.is_empty());

    world.done(world.turn(Some(LinkState::Closing)));
    world.done(world.turn(Some(LinkState::Open)));
    world.done(world.copy_position(Some(copied)));
    assert!(world.image.progress.is_empty(), "an open topic follows nobody");
}

#[test]
fn a_snapshot_with_stray_progress_or_invalid_settings_is_refused() {
    let mut world = World::with_queue();
    world.save(9, &[(3..5, Some(1))]);
    let damages: [fn(&mut Image, ShareProgress); 4] = [
        |image, progress| image.progress.put(&"other".into(), tp(TOPIC, 0), Some(progress)),
        |image, progress| image.progress.put(&"q".into(), tp(TOPIC, 1), Some(progress)),
        |image, mut progress| {
            progress.cursor.next = Offset(4);
            image.progress.put(&"q".into(), tp(TOPIC, 0), Some(progress));
        },
        |image, _| {
            image.group_configs.insert_mut("q".into(), Arc::new([(ORDERING.into(), "x".into())].into()))
        },
    ];
    for damage in damages {
        let mut image = world.image.clone();
        damage(&mut image, world.progress().clone());
        let read = snapshot::decode(&snapshot::encode(&image));
        assert!(matches!(read, Err(snapshot::SnapshotError::Inconsistent(_))));
    }
}

#[test]
fn the_commands_of_version_10_keep_their_bytes() {
    let world = World::with_queue();
    let configs = GroupConfigs::from([("k".into(), "v".into())]);
    let follow = |change| Command::FollowLink { link: "l".into(), change, seen: 1 };
    let mut whole = position(9, &[(3, 5)]);
    (whole.cursor.due, whole.cursor.delayed_from) = (Due { time_ms: 6, offset: Offset(7) }, Some(Offset(8)));
    whole.open[0].1 = OpenState { deliveries: 2, not_before_ms: Some(4), dead: Some("x".into()), lock: None };
    let save =
        ShareSave { expected: Some((5, 6)), cursor: whole.cursor, ..world.next_save(9, &[(3..5, None)]) };
    let tp = "100000000000000000000000000000007000";
    let cursor = "0012000c0e0110";
    for (command, agreed) in [
        (
            Command::AlterGroupConfigs {
                group: "q".into(),
                set: configs.clone(),
                unset: ["u".into()].into(),
            },
            "3f017101016b0176010175".to_owned(),
        ),
        (world.membership(Some("t")), "40017101090201016d01000000010174020000".to_owned()),
        (
            Command::SaveShareProgress { saves: vec![save], now_ms: 2 },
            format!("41010171{tp}02010506{cursor}01060a0004"),
        ),
        (world.reset_to(Some(whole)), format!("42017101{tp}01{cursor}01060a0201080101780906")),
        (world.copy_position(None), format!("3d036f6c6407017101{tp}000809")),
        (
            follow(LinkChange::GroupConfigs { group: "q".into(), configs }),
            "3d016c06017101016b017601".to_owned(),
        ),
        (
            follow(LinkChange::Notes { add: vec![LinkNote::GroupConfigs("q".into())], remove: Vec::new() }),
            "3d016c01010b01710001".to_owned(),
        ),
    ] {
        let digits: Vec<_> = command.encode().iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!((command.required_version(), digits.concat()), (MetadataVersion::V10, agreed));
        assert_eq!(Command::decode(&command.encode()), Ok(command));
    }
}

#[test]
fn a_lock_needs_version_13_and_is_no_part_of_a_position() {
    let mut world = World::with_queue();
    let member = Some("m".into());
    let lock = SavedLock {
        member,
        serial: 7,
        delivery: 2,
        duration_ms: 9,
        until_ms: 4,
        fetches_ahead: true,
        origin: Some((id(3), LeaderEpoch(1))),
    };
    let locked = OpenState { lock: Some(Arc::new(lock)), ..delivered(1) };
    let mut save = world.next_save(9, &[(3..6, Some(1))]);
    save.changes.push((offsets(&(4..5)), Some(locked.clone())));
    world.send_saves(&[&save]);
    assert_eq!(world.progress().state(Offset(4)), Some(&locked));
    assert_eq!(world.progress().position(), position(9, &[(3, 6)]));
    assert!(SharePosition { open: vec![(offsets(&(4..5)), locked)], ..position(9, &[]) }.check().is_err());

    let command = Command::SaveShareProgress { saves: vec![save], now_ms: 0 };
    assert_eq!(command.required_version(), MetadataVersion::V13);
    assert!(command.encode().ends_with(&[1, 0, 2, 1, 1, b'm', 7, 2, 9, 8, 1, 1, 3, 2, 0]));
    assert_eq!(Command::decode(&command.encode()), Ok(command));
}
