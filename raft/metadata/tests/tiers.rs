//! Tiered storage: remote logs, their settings, and deleted tiers.

use crate::common::{TOPIC, World, create_topic, id};
use proptest::prelude::*;
use strandline_metadata::command::tp;
use strandline_metadata::tier::{RemoteLog, Run, TierCommand, TierSettings};
use strandline_metadata::{
    Command, Election, LinkKind, MetadataVersion, Rejection, Response, TopicSettings, configs, snapshot,
};
use strandline_record::{LeaderEpoch, Offset, RunName, TIME_UNKNOWN, TierId};
use uuid::Uuid;

const ON: (&str, &str) = ("remote.storage.enable", "true");
const OFF: (&str, &str) = ("remote.storage.enable", "false");

fn run(epoch: LeaderEpoch, number: u64, base: i64, end: i64) -> Run {
    let name = RunName { epoch, number, base: Offset(base) };
    Run { name, end: Offset(end), objects: 1, bytes: 100, max_timestamp_ms: end, age_time_ms: -end }
}

#[track_caller]
fn assert_refused(response: Response, cause: &str) {
    let Response::Rejected(Rejection::InvalidConfig { reason, .. }) = response else {
        panic!("{response:?}")
    };
    assert!(reason.contains(cause), "{reason}");
}

impl World {
    fn remote(&self) -> &RemoteLog {
        self.image.remote_log(self.tp()).unwrap()
    }

    /// The present leader's upload of one object with records of its epoch.
    fn upload(&self, number: u64, base: i64, end: i64) -> Command {
        let tier = self.remote().tier;
        let after = self.remote().end();
        let leader_epoch = self.partition().leader_epoch;
        let run = run(leader_epoch, number, base, end);
        let epochs = vec![(leader_epoch, after)];
        Command::Tier(TierCommand::AddRemote { tp: self.tp(), tier, leader_epoch, after, run, epochs })
    }

    fn trim_remote(&self, start: i64, first: Option<Run>) -> Command {
        let tier = self.remote().tier;
        let leader_epoch = self.partition().leader_epoch;
        Command::Tier(TierCommand::TrimRemote {
            tp: self.tp(),
            tier,
            leader_epoch,
            start: Offset(start),
            first,
        })
    }

    fn date_remote(&self, end: i64, time_ms: i64) -> Command {
        let tier = self.remote().tier;
        let leader_epoch = self.partition().leader_epoch;
        Command::Tier(TierCommand::DateRemote {
            tp: self.tp(),
            tier,
            leader_epoch,
            end: Offset(end),
            time_ms,
        })
    }

    fn cut_remote(&self, end: i64) -> Command {
        let tier = self.remote().tier;
        let leader_epoch = self.partition().leader_epoch;
        Command::Tier(TierCommand::RewindRemote { tp: self.tp(), tier, leader_epoch, end: Offset(end) })
    }
}

#[test]
fn uploads_continue_at_the_remote_end_and_count_once() {
    let mut world = World::with_partition(&[ON]);
    let epochs = world.epochs();
    let first = world.upload(1, 0, 10);
    world.done(first.clone());
    assert!(world.delta.partitions.contains(&world.tp()));
    world.rejected(first);
    world.done(world.upload(1, 0, 20));
    let both = Run { objects: 2, bytes: 200, age_time_ms: -10, ..run(LeaderEpoch(1), 1, 0, 20) };
    assert_eq!(world.remote().runs, [both]);
    for (number, base, end) in [(1, 0, 20), (2, 19, 30), (0, 20, 30), (2, 30, 30)] {
        world.rejected(world.upload(number, base, end));
    }
    world.done(world.upload(2, 25, 30));
    assert_eq!(world.remote().gaps().collect::<Vec<_>>(), [(Offset(20), Offset(25))]);
    assert_eq!((world.remote().log_start, world.remote().bytes(), world.epochs()), (Offset(0), 300, epochs));
    assert_eq!(snapshot::decode(&snapshot::encode(&world.image)).unwrap(), world.image);
}

#[test]
fn an_old_leader_and_an_old_tier_agree_on_nothing() {
    for is_election in [true, false] {
        let mut world = World::with_partition(&[ON]);
        let late = [world.upload(0, 0, 10), world.trim_remote(5, None)];
        if is_election {
            world.elect(Election::To(id(2)));
        } else {
            world.configure(&[OFF], &[]);
            world.configure(&[ON], &[]);
        }
        for command in late {
            assert_eq!(world.rejected(command), world.stale());
        }
    }
}

#[test]
fn a_trim_never_lowers_the_start_and_ignores_outdated_sizes() {
    let mut world = World::with_partition(&[ON]);
    world.done(world.upload(0, 0, 10));
    world.done(world.upload(0, 0, 20));
    for (start, end, expected) in
        [(10, 10, (10, 200)), (5, 20, (10, 200)), (10, 20, (10, 100)), (25, 20, (25, 0))]
    {
        world.done(world.trim_remote(start, Some(run(LeaderEpoch(1), 0, 0, end))));
        assert_eq!((world.remote().log_start.0, world.remote().bytes()), expected);
    }
    assert_eq!((world.remote().end(), world.remote().epochs.len()), (Offset(25), 0));
}

#[test]
fn only_a_rewind_lowers_the_remote_end_and_a_late_copy_spares_new_uploads() {
    let mut world = World::copying(LinkKind::Kafka);
    world.configure(&[ON], &[]);
    world.done(world.upload(0, 0, 20));
    world.elect(Election::To(id(2)));
    world.rejected(world.cut_remote(8));
    world.apply(world.rewind(10));
    world.done(world.cut_remote(8));
    assert_eq!(world.remote().end(), Offset(8));
    world.done(world.upload(0, 8, 10));
    world.rejected(world.cut_remote(8));
}

#[test]
fn a_run_loses_its_size_only_if_a_cut_shortens_it() {
    let mut log = RemoteLog::new(TierId(1));
    log.add(run(LeaderEpoch(1), 0, 0, 10), &[]).unwrap();
    log.add(run(LeaderEpoch(1), 1, 10, 20), &[]).unwrap();
    for (end, bytes) in [(25, 200), (20, 200), (11, 100), (10, 100)] {
        log.cut(Offset(end));
        assert_eq!(log.bytes(), bytes, "cut at {end}");
    }
}

#[test]
fn disabling_needs_consent_and_leaves_a_deleted_tier_as_deletion_does() {
    let mut world = World::with_partition(&[ON]);
    let first = world.remote().tier;
    world.done(world.upload(0, 0, 10));
    world.done(Command::AddPartitions { topic: TOPIC, expected: 1, assignments: vec![vec![id(1)]] });
    assert_eq!(**world.image.remote_log(tp(TOPIC, 1)).unwrap(), RemoteLog::new(first));
    assert_refused(world.configure(&[OFF], &[]), "remote.log.delete.on.disable=true");
    assert_refused(world.configure(&[], &[ON.0]), "remote.log.delete.on.disable=true");
    assert_eq!(world.configure(&[("remote.log.delete.on.disable", "true")], &[ON.0]), Response::Done);
    world.configure(&[ON], &[]);
    let second = TierId(world.image.index);
    assert_eq!(*world.remote(), RemoteLog::new(second));
    world.done(Command::DeleteTopic { id: TOPIC });
    world.done(Command::Tier(TierCommand::AgeDeletedTiers {
        ages: vec![(TOPIC, first, 7), (TOPIC, first, 3)],
    }));
    let ages = |world: &World| -> Vec<_> {
        world.image.tiers.deleted.iter().map(|((_, tier), deleted)| (*tier, deleted.age_ms)).collect()
    };
    assert_eq!(ages(&world), [(first, 7), (second, 0)]);
    world.done(Command::Tier(TierCommand::ForgetTier { topic: TOPIC, tier: first }));
    assert_eq!(ages(&world), [(second, 0)]);
}

#[test]
fn a_tier_that_ends_and_begins_again_in_one_batch_is_not_deleted() {
    let mut world = World::with_partition(&[]);
    let alter = |(key, value): (&str, &str)| Command::AlterTopicConfigs {
        topic: TOPIC,
        set: [(key.into(), value.into())].into(),
        unset: Default::default(),
    };
    world.apply(Command::Batch([ON, OFF, ON].map(alter).into()));
    assert_eq!((world.image.tiers.logs.size(), world.image.tiers.deleted.size()), (1, 0));
}

#[test]
fn the_bucket_changes_only_while_no_topic_is_tiered() {
    let mut world = World::with_partition(&[ON]);
    let set = |id| Command::Tier(TierCommand::SetBucket { id: Uuid::from_u128(id) });
    world.done(set(1));
    world.rejected(set(2));
    world.configure(&[OFF], &[]);
    world.done(set(2));
}

#[test]
fn compaction_and_delays_exclude_tiering() {
    let compact = ("cleanup.policy", "compact,delete");
    assert_refused(World::with_partition(&[ON]).configure(&[compact], &[]), compact.0);
    for other in [compact, ("delivery.delay.max.ms", "1000")] {
        assert_refused(World::with_partition(&[other]).configure(&[ON], &[]), other.0);
    }
    assert_eq!(World::with_partition(&[compact]).configure(&[ON], &[compact.0]), Response::Done);
}

#[test]
fn keys_from_before_the_upgrade_take_effect_when_tiering_is_enabled() {
    let mut world = World::with_version(MetadataVersion::V10, 1);
    assert_refused(world.apply(create_topic("t", &[&[1]], &[ON])), "metadata version 11");
    world.apply(create_topic(
        "t",
        &[&[1]],
        &[OFF, ("local.retention.ms", "5"), ("local.retention.bytes", "-2")],
    ));
    assert_refused(world.configure(&[ON], &[]), "metadata version 11");
    assert!(configs::is_optional(OFF.0, OFF.1) && !configs::is_optional(ON.0, ON.1));
    world.done(Command::SetMetadataVersion { version: MetadataVersion::V11 });
    let settings = |world: &World| TopicSettings::from_configs(&world.image.topics[&TOPIC].configs, 1).tier;
    assert_eq!(settings(&world), None);
    world.configure(&[ON], &[]);
    assert_eq!(settings(&world), Some(TierSettings { local_retention_ms: Some(5), ..Default::default() }));
}

#[test]
fn a_date_applies_once_and_only_to_the_undated_runs_that_its_leader_has_seen() {
    let mut world = World::with_partition(&[ON]);
    world.done(world.upload(1, 0, 10));
    for (number, base, end) in [(2, 10, 20), (3, 20, 30)] {
        let mut command = world.upload(number, base, end);
        let Command::Tier(TierCommand::AddRemote { run, .. }) = &mut command else { unreachable!() };
        run.age_time_ms = TIME_UNKNOWN;
        world.done(command);
    }
    let times = |world: &World| world.remote().runs.iter().map(|run| run.age_time_ms).collect::<Vec<_>>();
    world.done(world.date_remote(25, 100));
    assert_eq!(times(&world), [-10, 100, TIME_UNKNOWN]);
    world.done(world.date_remote(30, 200));
    assert_eq!(times(&world), [-10, 100, 200]);
}

#[test]
fn a_date_keeps_its_encoding() {
    let command = World::with_partition(&[ON]).date_remote(4, 5);
    let digits: Vec<_> = command.encode().iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(digits.concat(), "43061000000000000000000000000000000070000802080a");
    assert_eq!(command.required_version(), MetadataVersion::V15);
    assert_eq!(Command::decode(&command.encode()), Ok(command));
}

#[test]
fn the_commands_keep_their_encoding() {
    let world = World::with_partition(&[ON]);
    let topic = "1000000000000000000000000000000070";
    let tier = TierId(8);
    let first = Some(run(LeaderEpoch(1), 3, 4, 5));
    for (command, agreed) in [
        (world.upload(3, 4, 5), format!("4300{topic}000802000203080a01640a09010200")),
        (world.trim_remote(4, first), format!("4301{topic}00080208010203080a01640a09")),
        (world.cut_remote(4), format!("4302{topic}00080208")),
        (Command::Tier(TierCommand::SetBucket { id: TOPIC.0 }), format!("4303{topic}")),
        (
            Command::Tier(TierCommand::AgeDeletedTiers { ages: vec![(TOPIC, tier, 7)] }),
            format!("430401{topic}0807"),
        ),
        (Command::Tier(TierCommand::ForgetTier { topic: TOPIC, tier }), format!("4305{topic}08")),
    ] {
        let digits: Vec<_> = command.encode().iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!((command.required_version(), digits.concat()), (MetadataVersion::V11, agreed));
        assert_eq!(Command::decode(&command.encode()), Ok(command));
    }
}

proptest! {
    #[test]
    fn a_remote_log_has_the_bounds_and_epochs_of_a_plain_list(
        steps in prop::collection::vec((0_u8..5, 1_usize..9), 1..40),
    ) {
        let mut log = RemoteLog::new(TierId(1));
        let mut start = 0_usize;
        let mut epoch = LeaderEpoch(1);
        let mut plain: Vec<LeaderEpoch> = Vec::new();
        for (number, (kind, count)) in (0..).zip(steps) {
            let end = plain.len();
            match kind {
                0 => epoch.0 += 1,
                1 => {
                    start += count;
                    plain.resize(end.max(start), epoch);
                    log.trim(Offset(start as i64), None);
                }
                2 => {
                    plain.truncate(end.saturating_sub(count));
                    start = start.min(plain.len());
                    log.cut(Offset(plain.len() as i64));
                }
                _ => {
                    plain.resize(end + count, epoch);
                    let added = run(epoch, number, end as i64, plain.len() as i64);
                    log.add(added, &[(epoch, added.name.base)]).unwrap();
                }
            }
            prop_assert_eq!((log.log_start.0, log.end().0), (start as i64, plain.len() as i64));
            prop_assert_eq!(log.gaps().count(), 0);
            for offset in start..=plain.len() {
                prop_assert_eq!(log.epoch_at(Offset(offset as i64)), plain.get(offset).copied());
            }
        }
    }
}
