//! Links: their topics, groups and rewinds.

use crate::common::{TOPIC, World, create_topic, id};
use std::sync::Arc;
use strandline_metadata::command::tp;
use strandline_metadata::links::LinkState::{Closing, Copying, Open, Returning};
use strandline_metadata::links::*;
use strandline_metadata::transactions::{ProducerIdentity, TransactionFlow};
use strandline_metadata::{
    Command, CommittedOffset, Group, GroupMember, MetadataVersion, Rejection, Response, ScramMechanism,
    machine, snapshot,
};
use strandline_record::{Generation, LeaderEpoch, Offset, PartitionId, ProducerEpoch, ProducerId};

fn link(kind: LinkKind) -> Link {
    Link::new("old", kind, "there", vec!["old:9092".into()])
}

fn linked(state: LinkState) -> LinkedTopic {
    LinkedTopic::new(&link(LinkKind::Kafka), None, state, 0)
}

fn create(configs: &[(&str, &str)], seen: u64) -> Command {
    let Command::CreateTopic { id, name, assignments, configs, now_ms } =
        create_topic("events", &[&[1, 2, 3]], configs)
    else {
        unreachable!("the function makes this command")
    };
    Command::CreateLinkedTopic {
        id,
        name,
        assignments,
        configs,
        now_ms,
        linked: Box::new(linked(Copying)),
        seen,
    }
}

fn offset(at: i64) -> CommittedOffset {
    let leader_epoch = Some(LeaderEpoch(9));
    let origin = Default::default();
    CommittedOffset { offset: Offset(at), leader_epoch, metadata: None, commit_time_ms: 3, origin }
}

fn move_group(is_here: bool) -> Command {
    let (here, there) = if is_here { (vec!["g".into()], vec![]) } else { (vec![], vec!["g".into()]) };
    Command::SetLinkGroups { link: "old".into(), here, there }
}

fn is_outdated(rejection: Rejection) -> bool {
    matches!(rejection, Rejection::Outdated { .. })
}

impl World {
    /// Three brokers, and a topic with one partition that is copying.
    pub fn copying(kind: LinkKind) -> World {
        let mut world = World::with_brokers(3);
        world.done(world.put(link(kind)));
        assert_eq!(world.apply(create(&[], world.image.index)), Response::TopicCreated { id: TOPIC });
        world
    }

    fn put(&self, link: Link) -> Command {
        Command::PutLink { link: Box::new(link), seen: self.image.index }
    }

    fn change(&self, change: LinkTopicChange) -> Command {
        Command::SetLinkTopics { link: "old".into(), changes: vec![change], seen: self.image.index }
    }

    pub fn turn(&self, state: Option<LinkState>) -> Command {
        self.change(LinkTopicChange::new(TOPIC, state.map(linked)))
    }

    fn copy(&self, at: i64) -> Command {
        let offsets = vec![(self.tp(), offset(at))];
        let seen = self.image.index;
        Command::CopyOffsets { link: "old".into(), group: "g".into(), offsets, seen }
    }

    fn offset_of(&self, group: &str) -> Option<i64> {
        self.image.committed_offset(&group.into(), self.tp()).map(|committed| committed.offset.0)
    }

    pub fn rewind(&self, at: i64) -> Command {
        Command::RewindPartition {
            tp: self.tp(),
            leader_epoch: self.partition().leader_epoch,
            offset: Offset(at),
        }
    }
}

#[test]
fn a_link_keeps_its_cluster_and_a_late_command_undoes_nothing() {
    let mut world = World::with_brokers(1);
    let first = world.put(link(LinkKind::Kafka));
    world.done(first.clone());
    assert!(is_outdated(world.rejected(first.clone())));
    let other = Link { cluster_id: "other".into(), ..link(LinkKind::Kafka) };
    assert_eq!(world.rejected(world.put(other)), LinkRejection::OtherCluster("old".into()).into());
    let second = Link { name: "second".into(), ..link(LinkKind::Kafka) };
    assert_eq!(world.rejected(world.put(second)), LinkRejection::ClusterLinked("old".into()).into());
    let nameless = Link { name: "a b".into(), ..link(LinkKind::Kafka) };
    assert!(matches!(world.rejected(world.put(nameless)), Rejection::Invalid(_)));
    world.done(Command::DeleteLink { name: "old".into(), seen: world.image.index });
    assert!(is_outdated(world.rejected(first)));
}

#[test]
fn a_link_ends_after_its_topics_and_takes_its_groups_and_notes_along() {
    let mut world = World::copying(LinkKind::Kafka);
    world.done(move_group(true));
    world.done(Command::AlterLinkNotes {
        link: "old".into(),
        add: vec![LinkNote::User("u".into())],
        remove: vec![],
    });
    let delete = Command::DeleteLink { name: "old".into(), seen: world.image.index };
    assert_eq!(
        world.rejected(delete.clone()),
        LinkRejection::HasTopics { link: "old".into(), topics: 1 }.into()
    );
    world.apply(world.rewind(0));
    world.done(Command::DeleteTopic { id: TOPIC });
    world.done(delete);
    assert_eq!(world.image.links, Links { removed_at: world.image.index, ..Links::default() });
    assert_eq!((world.delta.links.groups.len(), world.delta.links.notes.len()), (1, 1));
}

#[test]
fn each_change_of_state_and_no_other_change_begins_a_leader_epoch() {
    let mut world = World::copying(LinkKind::Kafka);
    for state in [Some(Closing), Some(Open), Some(Returning), Some(Copying), None, Some(Open)] {
        let before = world.epochs();
        let roles = world.roles();
        let command = world.turn(state);
        world.done(command.clone());
        assert_eq!((world.epochs(), world.roles()), ((before.0 + 1, before.1 + 1), roles));
        assert_eq!(world.image.check_writable(TOPIC).is_ok(), matches!(state, None | Some(Open)));
        assert!(is_outdated(world.rejected(command)));
    }
    let before = world.epochs();
    let marked = LinkedTopic { mark: Some(TopicMark::Deleted), ..linked(Open) };
    world.done(world.change(LinkTopicChange::new(TOPIC, Some(marked))));
    assert_eq!(world.epochs(), before);
    let wrong = LinkRejection::WrongState { topic: "events".into(), from: Open, to: Closing };
    assert_eq!(world.rejected(world.turn(Some(Closing))), wrong.into());
}

#[test]
fn a_topic_does_not_open_on_log_ends_of_an_earlier_leader() {
    let mut world = World::copying(LinkKind::Kafka);
    let leader_epochs = vec![world.partition().leader_epoch];
    let open = world.change(LinkTopicChange { topic: TOPIC, next: Some(linked(Open)), leader_epochs });
    world.clone().done(open.clone());
    world.fence(1);
    assert_eq!(world.rejected(open), world.stale());
}

#[test]
fn only_the_link_adds_partitions_to_a_copy_and_it_may_have_a_dedup_key() {
    let mut world = World::copying(LinkKind::Kafka);
    let topic = TOPIC;
    let expected = 1;
    let assignments = vec![vec![id(1)]];
    let copied = LinkRejection::CopiedTopic { topic: "events".into(), link: "old".into() };
    let add = Command::AddPartitions { topic, expected, assignments: assignments.clone() };
    assert_eq!(world.rejected(add), copied.into());
    world.done(Command::AddLinkedPartitions { topic, expected, assignments });
    let dedup = [("dedup.key", "key")];
    assert_eq!(world.configure(&dedup, &[]), Response::Done);
    world.done(world.turn(Some(Open)));
    assert_eq!(world.apply(create(&[], 0)), Response::TopicCreated { id: TOPIC });
    assert_eq!(world.image.links.state(TOPIC), Some(Open), "a late copy of the creation changes nothing");
}

#[test]
fn a_topic_pulls_again_only_after_the_markers_of_its_transactions() {
    let mut world = World::copying(LinkKind::Kafka);
    world.apply(Command::BeginProducer { id: "t".into(), timeout_ms: 9, current: None, seen: 0, owner: 0 });
    let add = |world: &World| {
        let identity = world.image.transactions.get("t").unwrap().identity;
        let flow = TransactionFlow::Implicit;
        Command::AddToTransaction {
            id: "t".into(),
            identity,
            flow,
            partitions: vec![world.tp()],
            seen: 0,
            now_ms: 1,
        }
    };
    assert!(matches!(world.rejected(add(&world)), Rejection::Link(LinkRejection::CopiedTopic { .. })));
    world.done(world.turn(Some(Open)));
    assert!(matches!(world.apply(add(&world)), Response::Transaction(_)));
    let waits = Rejection::from(LinkRejection::TransactionsOpen("events".into()));
    assert_eq!(world.rejected(world.turn(Some(Copying))), waits);
    world.done(world.turn(Some(Returning)));
    assert_eq!((world.image.transactions.open_count(), world.delta.transactions.closing.len()), (0, 1));
    assert!(matches!(world.rejected(add(&world)), Rejection::Link(LinkRejection::Switching { .. })));
    assert_eq!(world.rejected(world.turn(Some(Copying))), waits);
    let markers = world.image.transactions.all_closing().map(|(tp, closing)| closing.written(tp)).collect();
    world.done(Command::MarkersWritten { markers });
    world.done(world.turn(Some(Copying)));
}

#[test]
fn offsets_are_copied_without_epochs_and_only_for_groups_that_run_there() {
    let mut world = World::copying(LinkKind::Kafka);
    let late = world.copy(4);
    world.done(world.copy(5));
    let copied = world.image.committed_offset(&"g".into(), world.tp()).unwrap();
    assert!(copied.leader_epoch.is_none() && copied.origin.is_copied());
    assert!(is_outdated(world.rejected(late)));
    let runs_here = Rejection::from(LinkRejection::GroupRunsHere("g".into()));
    world.done(move_group(true));
    assert_eq!(world.rejected(world.copy(6)), runs_here);
    world.done(move_group(false));
    world.done(world.copy(-1));
    assert_eq!(world.offset_of("g"), None);

    let member = GroupMember {
        instance_id: None,
        client_id: "c".into(),
        client_host: "h".into(),
        session_timeout_ms: 1,
        rebalance_timeout_ms: 1,
        protocols: Vec::new(),
        assignment: Arc::default(),
    };
    let next = Group {
        generation: Generation(1),
        protocol_type: "consumer".into(),
        protocol: "range".into(),
        leader: None,
        members: [("m".into(), member)].into(),
        changed_at_ms: 0,
        assigned: true,
    };
    world.apply(Command::PutGeneration { group: "g".into(), expected: None, next });
    assert_eq!(world.rejected(world.copy(6)), runs_here);
    assert_eq!(world.rejected(move_group(false)), Rejection::GroupNotEmpty);
}

#[test]
fn a_mirror_that_opens_forgets_its_groups_and_takes_no_offsets() {
    let mut world = World::copying(LinkKind::Strandline);
    world.done(move_group(true));
    world.done(world.turn(Some(Open)));
    world.done(world.copy(5));
    assert_eq!((world.image.links.groups.size(), world.offset_of("g")), (0, None));
}

#[test]
fn a_group_of_which_nothing_is_left_expires_from_its_link() {
    let mut world = World::copying(LinkKind::Kafka);
    world.done(move_group(true));
    for clock_ms in [0, 1000, 2000] {
        world.done(Command::ExpireOffsets { clock_ms, elapsed_ms: 1000, retention_ms: 1 });
    }
    assert!(world.image.links.groups.is_empty());
}

#[test]
fn a_rewind_begins_a_new_history_and_takes_groups_back_to_the_cut() {
    let mut world = World::copying(LinkKind::Kafka);
    for (group, at) in [("a", 30), ("b", 7), ("c", 11)] {
        let offsets = vec![(world.tp(), offset(at))];
        world.done(Command::CommitOffsets { group: group.into(), member: None, offsets });
    }
    let rewind = world.rewind(10);
    let copy = world.copy(30);
    let open = world.turn(Some(Open));
    world.apply(rewind.clone());
    let leader_epoch = world.partition().leader_epoch;
    assert_eq!((world.roles(), world.partition().unclean_epoch), ((1, vec![1], vec![]), leader_epoch));
    assert_eq!(["a", "b", "c"].map(|group| world.offset_of(group)), [Some(10), Some(7), Some(10)]);
    assert_eq!(world.rejected(rewind), world.stale());
    assert!(is_outdated(world.rejected(copy)) && is_outdated(world.rejected(open)));

    world.done(world.turn(Some(Open)));
    assert_eq!(world.rejected(world.rewind(10)), LinkRejection::NotCopied("events".into()).into());
    world.done(Command::EndRewind { tp: world.tp(), leader_epoch: LeaderEpoch(1) });
    assert_eq!(world.image.links.rewind(world.tp()), Some(Rewind { leader_epoch, offset: Offset(10) }));
    world.done(Command::EndRewind { tp: world.tp(), leader_epoch });
    assert_eq!(world.image.links.rewind(world.tp()), None);
}

#[test]
fn a_topic_that_opens_below_its_rewind_takes_groups_back_to_its_log_end() {
    let mut world = World::copying(LinkKind::Kafka);
    world.done(Command::CommitOffsets {
        group: "a".into(),
        member: None,
        offsets: vec![(world.tp(), offset(30))],
    });
    world.apply(world.rewind(10));
    world.done(world.turn(Some(Open)));
    world.apply(world.rewind(3));
    assert_eq!(world.offset_of("a"), Some(3));
    world.done(Command::EndRewind { tp: world.tp(), leader_epoch: world.partition().leader_epoch });
    assert_eq!(world.rejected(world.rewind(0)), LinkRejection::NotCopied("events".into()).into());
}

#[test]
fn a_recovered_cluster_copies_nothing_until_it_is_told_to() {
    let mut world = World::copying(LinkKind::Kafka);
    machine::pause_all_links(&mut world.image);
    assert!(world.image.links.iter().all(|link| link.paused));
}

#[test]
fn commands_and_snapshots_of_version_7_keep_their_bytes() {
    let mut world = World::with_brokers(3);
    let tls = LinkTls { certificate: Some("c".into()), key: Some(Secret::new("k")), ..LinkTls::default() };
    let sasl =
        LinkSasl::Scram { mechanism: ScramMechanism::Sha512, user: "u".into(), password: Secret::new("p") };
    let login = LinkLogin::Stored { tls: Some(tls), sasl: Some(sasl) };
    let producer = Some(ProducerIdentity { id: ProducerId(4), epoch: ProducerEpoch(1) });
    let next = LinkedTopic {
        skipped: [(PartitionId(0), Offset(3))].into(),
        mark: Some(TopicMark::StaleKeys),
        opened_at: vec![Offset(2)],
        ..linked(Closing)
    };
    let name = || Arc::from("old");
    let seen = 99;
    let held = LinkNote::HeldDeletes { topic: "t".into(), before: None };
    let commands = [
        Command::PutLink { link: Box::new(Link { login, producer, ..link(LinkKind::Kafka) }), seen },
        create(&[], seen),
        Command::SetLinkTopics { link: name(), changes: vec![LinkTopicChange::new(TOPIC, Some(next))], seen },
        Command::AddLinkedPartitions { topic: TOPIC, expected: 1, assignments: vec![vec![id(1)]] },
        Command::CopyOffsets {
            link: name(),
            group: "g".into(),
            offsets: vec![(tp(TOPIC, 0), offset(5))],
            seen,
        },
        move_group(true),
        Command::AlterLinkNotes {
            link: name(),
            add: vec![held],
            remove: vec![LinkNote::Fence { topic: "t".into() }],
        },
        Command::RewindPartition { tp: tp(TOPIC, 0), leader_epoch: LeaderEpoch(2), offset: Offset(1) },
        Command::EndRewind { tp: tp(TOPIC, 1), leader_epoch: LeaderEpoch(1) },
        Command::DeleteLink { name: name(), seen },
    ];
    let mut last = Response::Done;
    for command in &commands {
        assert_eq!(command.required_version(), MetadataVersion::V7);
        assert_eq!(Command::decode(&command.encode()).as_ref(), Ok(command));
        last = world.apply(command.clone());
    }
    assert_eq!(snapshot::decode(&snapshot::encode(&world.image)).as_ref(), Ok(&world.image));
    let hex = |bytes: Vec<u8>| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let found = [
        hex(commands.iter().flat_map(Command::encode).collect()),
        hex(postcard::to_vec(&world.image.links).unwrap()),
        hex(postcard::to_vec(&last).unwrap()),
    ];
    let agreed = [
        "2f036f6c640005746865726501086f6c643a3930393200010001016301016b0101010101750170000000000000000000\
         00c03e0001010802000063321000000000000000000000000000000070066576656e74730103010203000a036f6c6400\
         00000000000000000001006331036f6c6401100000000000000000000000000000007001036f6c640001000001000601\
         020104000000010000633310000000000000000000000000000000700201010135036f6c640167011000000000000000\
         000000000000000070000a011200066334036f6c640101670036036f6c64010301740001040174371000000000000000\
         000000000000000070000402381000000000000000000000000000000070020230036f6c6463",
        "01036f6c64036f6c640005746865726501086f6c643a3930393200010001016301016b01010101017501700000000000\
         0000000000c03e00010108020008011000000000000000000000000000000070036f6c64000100000100060102010400\
         0000010f01036f6c6401670d01100000000000000000000000000000007000060201036f6c64010301740000",
        "072305036f6c6401",
    ];
    assert_eq!(found, agreed);

    let set = [("a".into(), "b".into())].into();
    let unset = [name()].into();
    let of_copies = [
        Command::DeleteLinkedTopics { topics: [TOPIC].into(), seen },
        Command::AlterLinkedConfigs { topic: TOPIC, set, unset, seen },
    ];
    assert_eq!(
        hex(of_copies.iter().flat_map(Command::encode).collect()),
        "39011000000000000000000000000000000070633a1000000000000000000000000000000070010161016201036f6c6463"
    );
}

#[test]
fn a_late_deletion_or_setting_of_a_link_spares_a_topic_that_has_opened() {
    let commands = |seen| {
        let set = [("retention.ms".into(), "1".into())].into();
        [
            Command::AlterLinkedConfigs { topic: TOPIC, set, unset: Default::default(), seen },
            Command::DeleteLinkedTopics { topics: [TOPIC].into(), seen },
        ]
    };
    let mut world = World::copying(LinkKind::Strandline);
    let late = commands(world.image.index);
    world.done(world.turn(Some(Open)));
    for command in late.clone() {
        assert_eq!(command.required_version(), MetadataVersion::V7);
        assert_eq!(Command::decode(&command.encode()).as_ref(), Ok(&command));
        assert_eq!(world.rejected(command), LinkRejection::NotCopied("events".into()).into());
    }
    world.done(world.turn(Some(Copying)));
    for command in late {
        assert!(is_outdated(world.rejected(command)));
    }
    for command in commands(world.image.index) {
        world.done(command);
    }
    assert!(world.image.topics.is_empty());
}

#[test]
fn a_change_that_was_read_before_a_topic_closed_has_no_effect() {
    let mut world = World::copying(LinkKind::Strandline);
    let change = LinkChange::Notes { add: vec![LinkNote::User("u".into())], remove: vec![] };
    let late = Command::FollowLink { link: "old".into(), change, seen: world.image.index };
    assert_eq!(late.required_version(), MetadataVersion::V8);
    assert_eq!(late.encode()[1..11], *b"\x03old\x01\x01\x02\x01u\x00");
    world.done(late.clone());
    world.done(world.turn(Some(Closing)));
    assert!(is_outdated(world.rejected(late)));
}

#[test]
fn roles_and_deletions_are_stored_from_version_8_on() {
    for version in [MetadataVersion::V7, MetadataVersion::V8] {
        let mut world = World::with_version(version, 3);
        let stores = version == MetadataVersion::V8;
        world.done(world.put(link(LinkKind::Strandline)));
        world.apply(create(&[], world.image.index));
        for (state, role) in
            [(Open, LinkRole::Primary), (Copying, LinkRole::Mirror), (Open, LinkRole::Primary)]
        {
            let next = LinkedTopic { remote_id: Some(TOPIC.0), ..linked(state) };
            world.done(world.change(LinkTopicChange::new(TOPIC, Some(next))));
            let links = &world.image.links;
            assert_eq!((links.role("old"), links.stored_role("old")), (Some(role), stores.then_some(role)));
        }
        world.done(Command::DeleteTopic { id: TOPIC });
        assert_eq!(world.image.links.is_deleted_here("old", "events", Some(TOPIC.0)), stores);
        assert!(world.image.links.notes_of("old").all(|note| note.since() == version));
        assert_eq!(snapshot::decode(&snapshot::encode(&world.image)).as_ref(), Ok(&world.image));
    }
}

#[test]
fn a_mirror_whose_link_ends_skips_the_schema_ids_that_its_primary_may_have_given() {
    let mut world = World::copying(LinkKind::Strandline);
    let steps =
        vec![SchemaStep::Context { name: ".".into(), max_id: 5, listed: true, scope: Default::default() }];
    for change in [LinkChange::Role(LinkRole::Mirror), LinkChange::Schemas { steps, max_bytes: u64::MAX }] {
        world.done(Command::FollowLink { link: "old".into(), change, seen: world.image.index });
    }
    world.done(world.turn(None));
    world.done(Command::DeleteLink { name: "old".into(), seen: world.image.index });
    assert_eq!(world.image.registry.contexts().get(".").unwrap().max_id, 5 + SKIPPED_SCHEMA_IDS);
}
