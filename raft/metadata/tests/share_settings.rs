//! Settings of groups, and the topic keys of work queues.

use crate::common::{TOPIC, World, create_topic};
use strandline_metadata::configs::{DEAD_LETTERS_ENABLE, DELIVERY_DELAY_MAX_MS};
use strandline_metadata::links::LinkChange;
use strandline_metadata::share::*;
use strandline_metadata::{Command, LinkKind, MetadataVersion, Response, TopicSettings};

const COMPACT: (&str, &str) = ("cleanup.policy", "compact");
const LETTERS: (&str, &str) = (DEAD_LETTERS_ENABLE, "true");

fn alter(set: &[(&str, &str)], unset: &[&str]) -> Command {
    let set = set.iter().map(|&(key, value)| (key.into(), value.into())).collect();
    Command::AlterGroupConfigs {
        group: "q".into(),
        set,
        unset: unset.iter().map(|&key| key.into()).collect(),
    }
}

#[track_caller]
fn assert_refused(response: Response, says: &str) {
    assert!(matches!(&response, Response::Rejected(why) if why.to_string().contains(says)), "{response:?}");
}

fn topic_settings(world: &World) -> TopicSettings {
    TopicSettings::from_configs(&world.image.topics[&TOPIC].configs, 1)
}

#[test]
fn group_keys_are_sorted_and_documented_and_have_valid_defaults() {
    assert!(GROUP_CONFIGS.is_sorted_by(|a, b| a.name < b.name));
    for row in GROUP_CONFIGS {
        assert!(row.check(row.default).is_ok() && row.documentation.ends_with('.'), "{row:?}");
    }
    let ShareSettings { start, lock_ms, delivery_limit, max_locks, .. } = ShareSettings::default();
    assert_eq!((start, lock_ms, delivery_limit, max_locks), (ShareStart::Latest, 30_000, 5, 2000));
}

#[test]
fn defaults_of_a_new_group_fill_only_the_keys_without_a_value() {
    let mut world = World::formed();
    world.done(alter(&[(AUTO_OFFSET_RESET, "by_duration:P1DT2H3M4.5S"), (DEAD_LETTER_COPY, " TRUE ")], &[]));
    world.done(Command::create_share_group("q".into(), queue_defaults(), 1));
    let start = ShareStart::ByDuration(93_784_500);
    let expected =
        ShareSettings { start, read_committed: true, dead_letter_copy: true, ..Default::default() };
    assert_eq!(world.image.share_settings("q"), expected);
    world.done(alter(&[], &[AUTO_OFFSET_RESET, DEAD_LETTER_COPY, ISOLATION_LEVEL]));
    world.rejected(Command::create_share_group("q".into(), queue_defaults(), 1));
    assert!(world.image.group_configs.is_empty());
}

#[test]
fn a_refused_group_setting_says_what_is_allowed() {
    let mut world = World::formed();
    for (key, value, says) in [
        ("share.order", "key", "did you mean share.ordering?"),
        (ORDERING, "value", "one of: none, key"),
        ("share.delivery.count.limit", "1", "between 2 and 1000"),
        (DEAD_LETTER_TOPIC, "letters", "must begin with 'dlq.'"),
        (DEAD_LETTER_TOPIC, "dlq.a b", "only ASCII letters"),
        (SESSION_TIMEOUT_MS, "5000", "less than share.session.timeout.ms (5000)"),
        (RETRY_BACKOFF_MS, "900001", "at most share.retry.backoff.max.ms (900000)"),
    ] {
        assert_refused(world.apply(alter(&[(key, value), (DEAD_LETTER_COPY, "true")], &[])), says);
    }
    for age in ["", "P", "PT", "P1M", "PT-1H", "PT1M1H", "P1.5D", "PT1E3S", "P99999999999999999999D", "1h"] {
        let value = format!("by_duration:{age}");
        assert_refused(world.apply(alter(&[(AUTO_OFFSET_RESET, &value)], &[])), "by_duration:P1DT12H");
    }
}

#[test]
fn a_link_replaces_all_settings_of_a_group() {
    let mut world = World::copying(LinkKind::Strandline);
    world.done(alter(&[(ORDERING, "key")], &[]));
    let change = LinkChange::GroupConfigs { group: "q".into(), configs: queue_defaults() };
    world.done(Command::FollowLink { link: "old".into(), change, seen: world.image.index });
    assert_eq!(*world.image.group_configs["q"], queue_defaults());
}

#[test]
fn a_delay_is_set_at_creation_and_can_only_be_raised() {
    let delay = |ms| (DELIVERY_DELAY_MAX_MS, ms);
    assert_refused(World::with_partition(&[]).configure(&[delay("5")], &[]), "when a topic is created");
    let mut world = World::with_partition(&[delay("5")]);
    assert_refused(world.configure(&[delay("4")], &[]), "from 5 to 4");
    assert_refused(world.configure(&[], &[DELIVERY_DELAY_MAX_MS]), "from 5 to 0");
    assert_refused(world.configure(&[COMPACT], &[]), "before they are due");
    assert_eq!(world.configure(&[delay("6")], &[]), Response::Done);
    assert_eq!(topic_settings(&world).log.delay_max_ms, 6);
    let mut old = World::with_version(MetadataVersion::V9, 1);
    assert_refused(old.apply(create_topic("t", &[&[1]], &[delay("5")])), "cluster upgrade");
}

#[test]
fn a_compacted_topic_takes_no_dead_letters_and_one_that_a_group_uses_is_not_compacted() {
    let mut world = World::with_brokers(1);
    let both = create_topic("dlq.t", &[&[1]], &[LETTERS, COMPACT]);
    assert_eq!(world.apply(both), Response::TopicCreated { id: TOPIC });
    world.done(alter(&[(DEAD_LETTER_TOPIC, "dlq.t")], &[]));
    assert_eq!(world.configure(&[("segment.ms", "5")], &[]), Response::Done);
    assert!(!topic_settings(&world).takes_dead_letters);
    assert_eq!(world.configure(&[], &[COMPACT.0]), Response::Done);
    assert!(topic_settings(&world).takes_dead_letters);
    assert_refused(world.configure(&[COMPACT], &[]), "would remove dead letters");
    world.done(alter(&[], &[DEAD_LETTER_TOPIC]));
    assert_eq!(world.configure(&[COMPACT], &[]), Response::Done);
}
