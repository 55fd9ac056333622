//! CreateTopic, DeleteTopic, AddPartitions, AlterTopicConfigs and the table of configurations.

use crate::common;
use crate::common::{TOPIC, World, create_topic, id};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use strandline_metadata::configs;
use strandline_metadata::{
    Command, CommittedOffset, MetadataVersion, Rejection, Response, TopicSettings, command::tp, snapshot,
};
use strandline_record::{
    CompactionConfig, DedupConfig, DedupKey, FlushMode, LeaderEpoch, LogConfig, Offset, PartitionEpoch,
    TimestampType, TopicId,
};
use uuid::Uuid;

#[test]
fn a_new_topic_has_its_live_replicas_in_sync_and_its_first_one_leading() {
    let mut world = World::with_brokers(3);
    world.fence(2);
    let created = world.apply(create_topic("events", &[&[1, 2, 3], &[2, 3, 1]], &[]));
    assert_eq!(created, Response::TopicCreated { id: TOPIC });
    assert_eq!(world.roles(), (1, vec![1, 3], vec![]));
    let second = world.image.partition(tp(TOPIC, 1)).unwrap();
    assert_eq!(second.leader, Some(id(3)));
    assert_eq!((second.leader_epoch, second.partition_epoch), (LeaderEpoch(1), PartitionEpoch(1)));
    assert_eq!(second.unclean_epoch, LeaderEpoch(0));
    assert_eq!(world.image.topic_by_name("events").map(|t| t.partitions), Some(2));
}

#[test]
fn a_repeated_creation_gets_the_same_response_and_another_topic_cannot_take_the_name() {
    let mut world = World::with_partition(&[]);
    let image = world.image.clone();
    assert_eq!(world.apply(create_topic("events", &[&[1, 2, 3]], &[])), Response::TopicCreated { id: TOPIC });
    assert_eq!(world.image.topics, image.topics);
    let other = TopicId(Uuid::from_u128(3));
    let mut namesake = create_topic("events", &[&[1]], &[]);
    let Command::CreateTopic { id, .. } = &mut namesake else { panic!() };
    *id = other;
    assert_eq!(world.rejected(namesake), Rejection::TopicExists("events".into()));
    assert!(matches!(world.rejected(create_topic("others", &[&[1]], &[])), Rejection::Invalid(_)));
}

#[test]
fn topic_names_follow_kafkas_rule() {
    let long = "x".repeat(249);
    for good in ["a", "A.b_c-9", "..a", long.as_str()] {
        let mut world = World::with_brokers(1);
        let created = world.apply(create_topic(good, &[&[1]], &[]));
        assert!(matches!(created, Response::TopicCreated { .. }), "{good}");
    }
    let too_long = "x".repeat(250);
    for bad in ["", ".", "..", "a b", "a/b", "ä", too_long.as_str()] {
        let mut world = World::with_brokers(1);
        assert!(
            matches!(world.rejected(create_topic(bad, &[&[1]], &[])), Rejection::InvalidName(_)),
            "{bad}"
        );
    }
}

#[test]
fn assignments_that_cannot_work_are_refused() {
    let mut world = World::with_brokers(3);
    world.fence(3);
    assert!(matches!(world.rejected(create_topic("t", &[], &[])), Rejection::Invalid(_)));
    for bad in [&[&[][..]][..], &[&[1, 1]], &[&[1, 9]], &[&[1], &[1, 2]]] {
        assert!(
            matches!(world.rejected(create_topic("t", bad, &[])), Rejection::InvalidReplicas(_)),
            "{bad:?}"
        );
    }
    assert_eq!(world.rejected(create_topic("t", &[&[3]], &[])), Rejection::NoEligibleReplica);
}

#[test]
fn partitions_are_added_if_the_count_is_the_expected_one() {
    let mut world = World::with_partition(&[]);
    let add = |expected| Command::AddPartitions {
        topic: TOPIC,
        expected,
        assignments: vec![vec![id(2), id(1)], vec![id(3), id(1)]],
    };
    assert_eq!(world.rejected(add(2)), Rejection::PartitionCountChanged(1));
    world.done(add(1));
    assert_eq!(world.image.topics.get(&TOPIC).unwrap().partitions, 3);
    assert_eq!(world.image.partition(tp(TOPIC, 2)).unwrap().leader, Some(id(3)));
    assert_eq!(world.rejected(add(1)), Rejection::PartitionCountChanged(3));
}

#[test]
fn deleting_a_topic_removes_its_partitions_and_committed_offsets_and_frees_its_name() {
    let mut world = World::with_partition(&[]);
    let offset = CommittedOffset {
        offset: Offset(4),
        leader_epoch: None,
        metadata: None,
        commit_time_ms: 0,
        origin: Default::default(),
    };
    world.done(Command::CommitOffsets {
        group: "readers".into(),
        member: None,
        offsets: vec![(tp(TOPIC, 0), offset)],
    });
    world.done(Command::DeleteTopic { id: TOPIC });
    assert_eq!(world.image.partitions.size(), 0);
    assert_eq!(world.image.offsets.size(), 0);
    assert_eq!(world.image.topic_by_name("events"), None);
    assert!(world.delta.offsets.contains("readers"));
    assert!(world.delta.offsets.iter().any(|(_, partitions)| partitions.contains(&tp(TOPIC, 0))));
    assert_eq!(world.rejected(Command::DeleteTopic { id: TOPIC }), Rejection::UnknownTopic);
    let mut successor = create_topic("events", &[&[1]], &[]);
    let Command::CreateTopic { id, .. } = &mut successor else { panic!() };
    *id = TopicId(Uuid::from_u128(0x71));
    assert!(matches!(world.apply(successor), Response::TopicCreated { .. }));
}

#[test]
fn an_unknown_configuration_is_refused_with_the_nearest_name() {
    let mut world = World::with_partition(&[]);
    for (wrong, nearest) in [
        ("retention.m", Some("retention.ms")),
        ("min.isync.replicas", Some("min.insync.replicas")),
        ("Cleanup.Policy", Some("cleanup.policy")),
        ("frobnicate.the.whole.thing", None),
    ] {
        let response = world.configure(&[(wrong, "1")], &[]);
        let Response::Rejected(Rejection::InvalidConfig { key, reason }) = response else {
            panic!("{response:?}")
        };
        assert_eq!(key, wrong);
        match nearest {
            Some(nearest) => assert!(reason.contains(nearest), "{reason}"),
            None => assert!(!reason.contains("mean"), "{reason}"),
        }
        let response = world.configure(&[], &[wrong]);
        assert!(matches!(response, Response::Rejected(Rejection::InvalidConfig { .. })));
    }
}

#[test]
fn configuration_values_are_checked() {
    for (key, good, bad) in [
        (
            "cleanup.policy",
            &["delete", "compact", "compact,delete", "delete,compact"][..],
            &["Compact", "compact,", "none"][..],
        ),
        (
            "dedup.key",
            &["none", "key", "header:id", "header:a:b"],
            &["", "header", "header:", "value", "Key"],
        ),
        ("dedup.window.ms", &["1", "86400000"], &["0", "-1", "1h"]),
        ("delete.retention.ms", &["0", "86400000"], &["-1"]),
        ("max.compaction.lag.ms", &["1", "9223372036854775807"], &["0"]),
        ("min.cleanable.dirty.ratio", &["0", "0.01", "0.5", "1.0"], &["-0.1", "1.1", "NaN", "half"]),
        ("min.compaction.lag.ms", &["0", "60000"], &["-1"]),
        ("retention.ms", &["-1", "0", "604800000"], &["-2", "x", "1.5", ""]),
        ("retention.bytes", &["-2", "-1", "1000"], &["many"]),
        ("segment.bytes", &["0", "4096", "1073741824"], &["-1", "99999999999"]),
        ("segment.ms", &["1"], &["0", "-1"]),
        ("max.message.bytes", &["0", "1048588", "2147483647"], &["-1", "2147483648", "1g"]),
        ("min.insync.replicas", &["1", "3"], &["0", "-1"]),
        ("message.timestamp.type", &["CreateTime", "LogAppendTime"], &["createtime"]),
        ("unclean.leader.election.enable", &["true", "false"], &["1", "yes", "True"]),
        ("flush", &["ack", "interval", "os"], &["always", ""]),
        ("flush.ms", &["0", "1", "60000"], &["-1"]),
        ("compression.type", &["producer", "zstd", "uncompressed"], &["", "ZSTD"]),
        ("segment.jitter.ms", &["0", "1000"], &["-1", "soon"]),
        ("leader.replication.throttled.replicas", &["", "*", "0:1,1:2"], &[]),
        ("remote.storage.enable", &["false", "true"], &["yes"]),
        ("index.interval.bytes", &["0", "512", "4096"], &["-1"]),
    ] {
        let mut world = World::with_partition(&[]);
        for value in good {
            assert_eq!(world.configure(&[(key, value)], &[]), Response::Done, "{key}={value}");
        }
        for value in bad {
            let response = world.configure(&[(key, value)], &[]);
            assert!(
                matches!(&response, Response::Rejected(Rejection::InvalidConfig { key: k, .. }) if k == key),
                "{key}={value}: {response:?}"
            );
        }
    }
    let mut world = World::with_partition(&[]);
    let lags = world.configure(&[("min.compaction.lag.ms", "6"), ("max.compaction.lag.ms", "5")], &[]);
    assert!(matches!(lags, Response::Rejected(Rejection::InvalidConfig { .. })), "{lags:?}");
    let compacted = world.configure(&[("cleanup.policy", "compact,delete"), ("dedup.key", "key")], &[]);
    assert!(matches!(compacted, Response::Rejected(Rejection::InvalidConfig { .. })), "{compacted:?}");
    let both = world.configure(&[("retention.ms", "1")], &["retention.ms"]);
    assert!(matches!(both, Response::Rejected(Rejection::InvalidConfig { .. })));
}

#[test]
fn every_default_is_a_value_that_its_key_accepts_and_the_table_is_sorted() {
    for row in configs::TOPIC_CONFIGS.iter().chain(configs::STORED_CONFIGS) {
        row.check(row.default).unwrap();
        assert!(!row.documentation.is_empty());
    }
    assert!(configs::TOPIC_CONFIGS.is_sorted_by(|a, b| a.name < b.name));
    assert!(configs::STORED_CONFIGS.is_sorted_by(|a, b| a.name < b.name));
    assert!(configs::has_effect("retention.ms", "1") && configs::has_effect("compression.type", "producer"));
    assert!(!configs::has_effect("preallocate", "true") && configs::has_effect("compression.type", "zstd"));
    assert!(configs::is_optional("segment.jitter.ms", "5") && !configs::is_optional("segment.ms", "5"));
}

#[test]
fn a_number_beyond_its_limits_is_stored_as_declared_and_acts_as_the_nearest_limit() {
    for (key, declared, in_effect) in [
        ("flush.ms", "0", "1"),
        ("index.interval.bytes", "0", "512"),
        ("max.message.bytes", "0", "1024"),
        ("max.message.bytes", "104857600", "62914560"),
        ("retention.bytes", "-2", "-1"),
        ("segment.bytes", "100", "4096"),
    ] {
        let world = World::with_partition(&[(key, declared)]);
        let stored = &world.image.topics.get(&TOPIC).unwrap().configs;
        assert_eq!(&*stored[key], declared);
        let limited = [(key.into(), in_effect.into())].into();
        assert_eq!(TopicSettings::from_configs(stored, 3), TopicSettings::from_configs(&limited, 3), "{key}");

        assert_eq!(configs::storable(key, declared, MetadataVersion::V15), declared);
        assert_eq!(configs::storable(key, declared, MetadataVersion::V14), in_effect);
        assert_eq!(configs::since(key, Some(in_effect)), MetadataVersion::V1);
    }
}

#[test]
fn settings_combine_defaults_and_configured_values() {
    let defaults = TopicSettings::from_configs(&BTreeMap::new(), 3);
    let log = LogConfig {
        compaction: None,
        dedup: None,
        delay_max_ms: 0,
        flush: FlushMode::Ack,
        flush_interval: Duration::from_secs(1),
        index_interval_bytes: 4096,
        max_message_bytes: 1_048_588,
        message_timestamp_type: TimestampType::CreateTime,
        retention_bytes: None,
        retention_ms: Some(604_800_000),
        segment_bytes: 1 << 30,
        segment_jitter_ms: 0,
        segment_ms: 604_800_000,
    };
    assert_eq!(
        defaults,
        TopicSettings {
            log,
            intake: Default::default(),
            deletes: true,
            min_insync_replicas: 2,
            unclean_leader_election: false,
            takes_dead_letters: false,
            tier: None,
        }
    );
    let set: BTreeMap<Arc<str>, Arc<str>> = [
        ("flush", "os"),
        ("retention.ms", "-1"),
        ("retention.bytes", "5000"),
        ("message.timestamp.type", "LogAppendTime"),
        ("unclean.leader.election.enable", "true"),
        ("dedup.key", "header:id"),
        ("dedup.window.ms", "60000"),
    ]
    .map(|(k, v)| (k.into(), v.into()))
    .into();
    let log = LogConfig {
        dedup: Some(DedupConfig { key: DedupKey::Header("id".into()), window_ms: 60_000 }),
        flush: FlushMode::Os,
        retention_ms: None,
        retention_bytes: Some(5000),
        message_timestamp_type: TimestampType::LogAppendTime,
        ..defaults.log.clone()
    };
    let expected = TopicSettings { log, unclean_leader_election: true, ..defaults };
    assert_eq!(TopicSettings::from_configs(&set, 3), expected);
}

#[test]
fn keys_that_a_topic_does_not_set_use_the_nodes_defaults() {
    let configs =
        |pairs: &[(&str, &str)]| pairs.iter().map(|(k, v)| (Arc::from(*k), Arc::from(*v))).collect();
    let defaults = configs(&[("retention.ms", "-1"), ("segment.ms", "5")]);
    let settings = TopicSettings::with_defaults(&configs(&[("segment.ms", "7")]), &defaults, 3);
    assert_eq!((settings.log.retention_ms, settings.log.segment_ms), (None, 7));
}

#[test]
fn a_stored_jitter_that_is_not_a_valid_number_counts_as_none() {
    for (stored, jitter_ms) in [("250", 250), ("-1", 0), ("soon", 0)] {
        let configs = [("segment.jitter.ms".into(), stored.into())].into();
        assert_eq!(TopicSettings::from_configs(&configs, 3).log.segment_jitter_ms, jitter_ms);
    }
}

#[test]
fn retention_applies_with_the_delete_policy_and_compaction_with_the_compact_policy() {
    let settings = |policy: &str| {
        let configs =
            [("cleanup.policy", policy), ("retention.bytes", "5000"), ("min.cleanable.dirty.ratio", "0.01")];
        TopicSettings::from_configs(&configs.map(|(k, v)| (k.into(), v.into())).into(), 3)
    };
    let compaction = CompactionConfig {
        min_lag_ms: 0,
        max_lag_ms: i64::MAX,
        delete_retention_ms: 86_400_000,
        min_dirty_ppm: 10_000,
    };
    for (policy, compacts, deletes) in [
        ("delete", false, true),
        ("compact", true, false),
        ("compact,delete", true, true),
        ("", false, false),
    ] {
        let settings = settings(policy);
        assert_eq!(settings.log.compaction, compacts.then_some(compaction), "{policy}");
        assert_eq!(settings.log.retention_bytes, deletes.then_some(5000), "{policy}");
        assert_eq!(settings.log.retention_ms, deletes.then_some(604_800_000), "{policy}");
    }
}

#[test]
fn the_minimum_of_in_sync_replicas_is_lowered_to_the_replica_count() {
    let minimum = |configs: &[(&str, &str)], replication| {
        let configs = configs.iter().map(|(k, v)| (Arc::from(*k), Arc::from(*v))).collect();
        TopicSettings::from_configs(&configs, replication).min_insync_replicas
    };
    assert_eq!([1, 2, 3, 5].map(|replication| minimum(&[], replication)), [1, 2, 2, 2]);
    assert_eq!(minimum(&[("min.insync.replicas", "5")], 1), 1);
    assert_eq!(minimum(&[("min.insync.replicas", "5")], 3), 3);
    assert_eq!(minimum(&[("min.insync.replicas", "1")], 3), 1);
}

#[test]
fn flush_ack_can_be_disabled_but_not_enabled_again() {
    let mut world = World::with_partition(&[]);
    assert_eq!(world.configure(&[("flush", "interval")], &[]), Response::Done);
    assert_eq!(world.configure(&[("flush", "os")], &[]), Response::Done);
    for response in [world.configure(&[("flush", "ack")], &[]), world.configure(&[], &["flush"])] {
        assert!(matches!(response, Response::Rejected(Rejection::InvalidConfig { .. })), "{response:?}");
    }
    assert_eq!(world.configure(&[("retention.ms", "1000")], &[]), Response::Done);
}

#[test]
fn inherited_settings_are_marked_until_a_request_names_them() {
    let mut world = World::with_partition(&[("flush", "os"), ("min.insync.replicas", "1")]);
    let inherit = |keys: &[&str]| {
        let keys = keys.iter().map(|key| Arc::from(*key)).collect();
        Command::InheritConfigs { topic: TOPIC, keys }
    };
    let inherited = |world: &World| {
        let keys = world.image.inherited_configs.get(&TOPIC).into_iter().flatten();
        keys.map(|key| key.to_string()).collect::<Vec<_>>()
    };
    assert!(matches!(world.rejected(inherit(&["retention.ms"])), Rejection::InvalidConfig { .. }));
    world.done(inherit(&["flush", "min.insync.replicas"]));
    assert_eq!(snapshot::decode(&snapshot::encode(&world.image)).unwrap(), world.image);
    world.configure(&[("flush", "os"), ("retention.ms", "5")], &[]);
    assert_eq!(inherited(&world), ["min.insync.replicas"]);
    world.configure(&[], &["min.insync.replicas"]);
    assert!(inherited(&world).is_empty() && world.image.inherited_configs.is_empty());
    world.done(inherit(&["flush"]));
    world.done(Command::DeleteTopic { id: TOPIC });
    assert!(world.image.inherited_configs.is_empty());
}

#[test]
fn a_late_copy_of_a_creation_does_not_bring_back_a_deleted_topic() {
    let mut world = World::with_partition(&[]);
    world.done(Command::DeleteTopic { id: TOPIC });
    let copy = common::create_topic("events", &[&[1, 2, 3]], &[]);
    assert!(matches!(world.rejected(copy), Rejection::Invalid(_)));
}

#[test]
fn topics_of_the_first_version_keep_the_retention_that_they_had() {
    let mut world = World::with_partition(&[("retention.ms", "5")]);
    world.image.metadata_version = MetadataVersion::V1;
    world.done(Command::SetMetadataVersion { version: MetadataVersion::LATEST });
    let configs = &world.image.topic_by_name("events").expect("the topic").configs;
    let value = |key: &str| configs.get(key).map(|value| &**value);
    assert_eq!((value("retention.ms"), value("retention.bytes")), (Some("5"), Some("-1")));
    assert_eq!(value("segment.bytes"), None, "nothing is deleted by its default");
}

/// Topic keys of Apache Kafka 4.4 with their defaults, as its `LogConfig` lists them.
const KEYS_OF_KAFKA: &str = include_str!("kafka_topic_keys.txt");

#[test]
fn every_topic_key_of_kafka_exists_and_accepts_kafkas_default() {
    for row in KEYS_OF_KAFKA.lines() {
        let (key, default) = row.split_once('=').unwrap();
        configs::find(key).and_then(|known| known.check(default)).unwrap();
    }
}

#[test]
fn an_older_version_rejects_a_whole_command_that_names_a_newer_setting() {
    use MetadataVersion as V;
    let stored = [
        (("compression.type", "gzip"), V::V1, V::V2),
        (("cleanup.policy", ""), V::V12, V::V13),
        (("segment.jitter.ms", "5"), V::V1, V::V2),
        (("errors.deadletterqueue.group.enable", "true"), V::V3, V::V4),
        (("max.decompressed.message.bytes", "5"), V::V3, V::V4),
        (("remote.copy.lag.bytes", "-1"), V::V3, V::V4),
        (("remote.copy.lag.ms", "5"), V::V3, V::V4),
        (("flush.ms", "0"), V::V14, V::V15),
        (("index.interval.bytes", "511"), V::V14, V::V15),
        (("max.message.bytes", "1023"), V::V14, V::V15),
        (("max.message.bytes", "62914561"), V::V14, V::V15),
        (("min.insync.replicas", "1001"), V::V14, V::V15),
        (("retention.bytes", "-2"), V::V14, V::V15),
        (("segment.bytes", "4095"), V::V14, V::V15),
    ];
    for (setting, before, since) in stored {
        let mut world = World::with_partition(&[]);
        world.image.metadata_version = before;
        let mixed = [setting, ("retention.ms", "60000")];
        let refused = |response| matches!(response, Response::Rejected(Rejection::InvalidConfig { key, .. }) if key == setting.0);
        assert!(refused(world.configure(&mixed, &[])), "{setting:?}");
        assert!(world.image.topics.get(&TOPIC).unwrap().configs.is_empty(), "{setting:?}");

        let mut other = create_topic("others", &[&[1]], &mixed);
        let Command::CreateTopic { id, .. } = &mut other else { panic!() };
        *id = TopicId(Uuid::from_u128(0x71));
        assert!(refused(world.apply(other.clone())), "{setting:?}");

        world.image.metadata_version = since;
        assert_eq!(world.configure(&mixed, &[]), Response::Done);
        assert!(matches!(world.apply(other), Response::TopicCreated { .. }));
    }
    let mut world = World::with_partition(&[]);
    world.image.metadata_version = MetadataVersion::V1;
    assert_eq!(world.configure(&[("compression.type", "producer")], &[]), Response::Done);
    assert_eq!(world.configure(&[], &["compression.type"]), Response::Done);
    assert!(matches!(world.configure(&[], &["segment.jitter.ms"]), Response::Rejected(_)));
}
