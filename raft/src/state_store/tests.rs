//! Tests of the contract for both stores, and of damage to files.
// Reason: sled works on real files, and so do these tests.
#![allow(clippy::disallowed_methods)]

use super::{AppliedPosition, MemoryStateStore, SledStore, StateStore, StoredState};
use crate::types::LogId;
use proptest::prelude::*;
use std::path::Path;
use std::sync::Arc;
use strandline_metadata::links::{Link, LinkKind, LinkNote, LinkState, LinkTopicChange, LinkedTopic};
use strandline_metadata::registry::{NewVersion, SchemaKind, ScopeChange, StoredSchema, Subject, Versions};
use strandline_metadata::tier::TierCommand;
use strandline_metadata::transactions::TransactionFlow;
use strandline_metadata::{
    BrokerEndpoints, Command, CommittedOffset, ConsumerGroupChange, ConsumerMember, Delta, Group, GroupEpoch,
    Image, MetadataVersion, ProposalOrder, Response, command::tp, machine,
};
use strandline_record::{
    BrokerEpoch, BrokerId, Generation, LeaderEpoch, Offset, TierId, TopicId, TransactionOutcome,
};
use uuid::Uuid;

const CLUSTER: Uuid = Uuid::from_u128(1);

fn step() -> impl Strategy<Value = Command> {
    let topic = |n: u8| TopicId(Uuid::from_u128(n.into()));
    prop_oneof![
        (0_u64..3).prop_map(|id| Command::RegisterBroker {
            id: BrokerId(id),
            directory: Uuid::from_u128(id.into()),
            cluster_id: CLUSTER,
            endpoints: BrokerEndpoints::default(),
            rack: None,
            clean_epoch: None,
            process: Default::default(),
        }),
        (0_u64..3, 1_u64..40)
            .prop_map(|(id, epoch)| Command::UnfenceBroker { id: BrokerId(id), epoch: BrokerEpoch(epoch) }),
        (0_u64..3).prop_map(|id| Command::UnregisterBroker { id: BrokerId(id) }),
        (0_u8..3, 0_u64..3).prop_map(move |(n, id)| Command::CreateTopic {
            id: topic(n),
            name: format!("t{n}").into(),
            assignments: vec![vec![BrokerId(id)]; 3],
            configs: Default::default(),
            now_ms: 1,
        }),
        (0_u8..3).prop_map(move |n| Command::DeleteTopic { id: topic(n) }),
        (0_u8..3, 0_u8..3, 0_i32..3, 0_i64..9).prop_map(move |(g, n, p, offset)| {
            let offset = CommittedOffset {
                offset: Offset(offset),
                leader_epoch: None,
                metadata: None,
                commit_time_ms: 0,
                origin: Default::default(),
            };
            let order = ProposalOrder { proposer: 1, sequence: offset.offset.0 as u64, seen: 0 };
            let group = format!("g{g}").into();
            let commit =
                Command::CommitOffsets { group, member: None, offsets: vec![(tp(topic(n), p), offset)] };
            Command::Ordered { order, command: Box::new(commit) }
        }),
        (0_u8..3, prop::option::of(0_i32..3)).prop_map(|(g, expected)| Command::PutGeneration {
            group: format!("g{g}").into(),
            expected: expected.map(Generation),
            next: Group {
                generation: Generation(expected.map_or(0, |before| before + 1)),
                protocol_type: "consumer".into(),
                protocol: "".into(),
                leader: None,
                members: Default::default(),
                changed_at_ms: 1,
                assigned: true,
            },
        }),
        (0_u8..3, prop::option::of(1_u64..20), 1_i32..5).prop_map(|(g, expected, epoch)| {
            Command::AlterConsumerGroup {
                group: format!("g{g}").into(),
                expected,
                change: ConsumerGroupChange {
                    epoch: GroupEpoch(epoch),
                    target_epoch: GroupEpoch(epoch),
                    topics_hash: 7,
                    members: Default::default(),
                    changed_at_ms: 1,
                },
            }
        }),
        (0_u8..3).prop_map(|g| Command::DeleteGroup { group: format!("g{g}").into() }),
        (1_u32..9).prop_map(|count| Command::AllocateProducerIds { count }),
    ]
}

/// A change of the schema registry that is never outdated.
fn registry_step() -> impl Strategy<Value = Command> {
    let seen = u64::MAX;
    let max_bytes = u64::MAX;
    (0..4, prop::sample::select(vec!["a", ":.c:a"]), 0_u8..4).prop_map(move |(kind, subject, mark)| {
        let subject = Subject::parse(subject);
        let schema = Arc::new(StoredSchema {
            kind: SchemaKind::Avro,
            // Larger than one of sled's segments.
            text: vec![mark; usize::from(mark) * 30_000].into(),
            references: Vec::new(),
            metadata: None,
            rule_set: None,
            digest: [mark; 32],
            text_digest: [mark; 32],
            resolved_digest: None,
            guid: Uuid::from_u128(mark.into()),
            record_name: None,
        });
        match kind {
            0 => {
                let new = NewVersion { schema, id: None, version: None, now_ms: 1 };
                Command::RegisterSchema { subject, new, seen, max_bytes }
            }
            1 | 2 => Command::DeleteSchemas { subject, versions: Versions::All, permanent: kind == 2, seen },
            _ => {
                let change = ScopeChange::Settings([("alias".into(), mark.to_string().into())].into());
                Command::AlterRegistryScope { scope: subject, change, seen, max_bytes }
            }
        }
    })
}

fn formed() -> (Image, Delta) {
    let mut image = Image::default();
    let mut delta = Delta::default();
    let form = Command::FormCluster { cluster_id: CLUSTER, now_ms: 3, metadata_version: MetadataVersion::V2 };
    assert_eq!(machine::apply(&mut image, 1, &form, &mut delta), Response::Done);
    (image, delta)
}

/// Commands that follow [`formed`].
fn topic_on_one_broker(partitions: usize) -> [Command; 3] {
    let register = Command::RegisterBroker {
        id: BrokerId(1),
        directory: CLUSTER,
        cluster_id: CLUSTER,
        endpoints: BrokerEndpoints::default(),
        rack: None,
        clean_epoch: None,
        process: Default::default(),
    };
    let create = Command::CreateTopic {
        id: TopicId(CLUSTER),
        name: "t".into(),
        assignments: vec![vec![BrokerId(1)]; partitions],
        configs: Default::default(),
        now_ms: 1,
    };
    let unfence = Command::UnfenceBroker { id: BrokerId(1), epoch: BrokerEpoch(2) };
    [register, unfence, create]
}

fn stored(image: &Image) -> StoredState {
    let log_id = Some(LogId::new(4_u64.into(), image.index));
    StoredState {
        applied: AppliedPosition { log_id, membership: Default::default() },
        image: Arc::new(image.clone()),
    }
}

/// Writes the changes of each run of commands, reopens the store now and then, and checks that it returns the
/// last state.
fn check_store(
    mut reopen: impl FnMut(Option<Box<dyn StateStore>>) -> Box<dyn StateStore>,
    runs: &[Vec<Command>],
    full_at: usize,
) {
    let mut store = reopen(None);
    assert_eq!(store.load().unwrap(), None);
    let (mut image, mut delta) = formed();
    delta.full = true;
    for (position, run) in runs.iter().enumerate() {
        for command in run {
            let index = image.index + 1;
            machine::apply(&mut image, index, command, &mut delta);
        }
        delta.full |= position == full_at;
        let state = stored(&image);
        store.write(&state, &std::mem::take(&mut delta)).unwrap();
        if position % 3 == 2 {
            store.flush().unwrap();
            store = reopen(Some(store));
        }
        assert_eq!(store.load().unwrap(), Some(state));
    }
    store.wipe().unwrap();
    assert_eq!(store.load().unwrap(), None);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]

    #[test]
    fn both_stores_return_the_last_state_written(
        runs in prop::collection::vec(prop::collection::vec(prop_oneof![2 => step(), 1 => registry_step()], 1..18), 1..10),
        full_at in 0_usize..10,
    ) {
        check_store(|store| store.unwrap_or_else(|| Box::new(MemoryStateStore::default())), &runs, full_at);
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state");
        check_store(|old| { drop(old); Box::new(SledStore::new(&path)) }, &runs, full_at);
    }
}

#[test]
fn transactions_are_restored_after_each_of_their_steps() {
    let topic = TopicId(CLUSTER);
    let partitions = vec![tp(topic, 0), tp(topic, 1)];
    let (mut image, _) = formed();
    let mut runs = Vec::new();
    let mut run = |image: &mut Image, command: Command| {
        let response = machine::apply(image, image.index + 1, &command, &mut Delta::default());
        assert!(!matches!(response, Response::Rejected(_)), "{command:?}: {response:?}");
        runs.push(vec![command]);
    };
    topic_on_one_broker(2).into_iter().for_each(|command| run(&mut image, command));
    let flow = TransactionFlow::Implicit;
    for id in ["a", "b"].map(Arc::<str>::from) {
        run(
            &mut image,
            Command::BeginProducer { id: id.clone(), timeout_ms: 9, current: None, seen: 0, owner: 3 },
        );
        let identity = image.transactions.get(&id).unwrap().identity;
        let offset = CommittedOffset {
            offset: Offset(5),
            leader_epoch: None,
            metadata: Some("m".into()),
            commit_time_ms: 1,
            origin: Default::default(),
        };
        let group = "g".into();
        let offsets = vec![(partitions[0], offset)];
        let partitions = partitions.clone();
        for command in [
            Command::AddToTransaction { id: id.clone(), identity, flow, partitions, seen: 0, now_ms: 1 },
            Command::AddTransactionOffsets {
                id: id.clone(),
                identity,
                flow,
                group,
                member: None,
                offsets,
                now_ms: 1,
            },
            Command::EndTransaction { id, identity, flow, outcome: TransactionOutcome::Committed, seen: 0 },
        ] {
            run(&mut image, command);
        }
    }
    let markers = image.transactions.all_closing().take(3).map(|(tp, closing)| closing.written(tp)).collect();
    run(&mut image, Command::MarkersWritten { markers });
    run(&mut image, Command::DeleteTopic { id: topic });
    for clock_ms in [0, 5] {
        run(&mut image, Command::ExpireTransactionalIds { clock_ms, elapsed_ms: 5, expiration_ms: 1 });
    }
    assert!(image.transactions.is_empty());
    // The whole state is written while one transaction is closing and one is open.
    for full_at in [9, usize::MAX] {
        let dir = tempfile::tempdir().unwrap();
        let reopen = |old| -> Box<dyn StateStore> {
            drop(old);
            Box::new(SledStore::new(&dir.path().join("state")))
        };
        check_store(reopen, &runs, full_at);
    }
}

#[test]
fn assignment_epochs_and_the_limit_of_transactions_are_restored() {
    let alter = |epoch, expected| {
        let epoch = GroupEpoch(epoch);
        let assigned = [tp(TopicId(CLUSTER), 0)].into_iter().collect();
        let member = ConsumerMember {
            instance_id: None,
            rack: None,
            client_id: "c".into(),
            client_host: "h".into(),
            topics: Default::default(),
            regex: None,
            assignor: None,
            rebalance_timeout_ms: 1,
            away: false,
            epoch,
            previous_epoch: epoch,
            assigned,
            revoking: Default::default(),
            target: Default::default(),
        };
        let members = [("m".into(), Some(Arc::new(member)))].into();
        let change =
            ConsumerGroupChange { epoch, target_epoch: epoch, topics_hash: 7, members, changed_at_ms: 1 };
        Command::AlterConsumerGroup { group: "g".into(), expected, change }
    };
    let upgrade = Command::SetMetadataVersion { version: MetadataVersion::V8 };
    let limit = Command::SetTransactionLimit { max_bytes: 9 };
    let runs = [vec![alter(1, None), upgrade], vec![alter(2, Some(formed().0.index + 1)), limit]];
    for full_at in [1, usize::MAX] {
        let dir = tempfile::tempdir().unwrap();
        check_store(|_| Box::new(SledStore::new(&dir.path().join("state"))), &runs, full_at);
    }
}

#[test]
fn links_are_restored_after_each_of_their_steps() {
    let topic = TopicId(CLUSTER);
    let name = || Arc::<str>::from("old");
    let seen = u64::MAX;
    let link = Link::new("old", LinkKind::Kafka, "there", vec!["old:9092".into()]);
    let linked = LinkedTopic::new(&link, None, LinkState::Copying, 0);
    let notes = || vec![LinkNote::User("u".into()), LinkNote::Fence { topic: "t".into() }];
    let steps = topic_on_one_broker(2).into_iter().chain([
        Command::PutLink { link: Box::new(link), seen },
        Command::SetLinkTopics {
            link: name(),
            changes: vec![LinkTopicChange::new(topic, Some(linked))],
            seen,
        },
        Command::SetLinkGroups { link: name(), here: vec!["g".into()], there: vec![] },
        Command::AlterLinkNotes { link: name(), add: notes(), remove: vec![] },
        Command::RewindPartition { tp: tp(topic, 1), leader_epoch: LeaderEpoch(2), offset: Offset(0) },
        Command::AlterLinkNotes { link: name(), add: vec![], remove: notes().split_off(1) },
        Command::DeleteTopic { id: topic },
        Command::DeleteLink { name: name(), seen },
    ]);
    check_each_step(steps);
}

#[test]
fn roles_are_restored_after_each_of_their_steps() {
    use strandline_metadata::roles::{RoleChange, RoleEdit, RoleMembers};
    let members = RoleMembers { users: ["u".into()].into(), provider_groups: ["g".into()].into() };
    let alter =
        |role: &str, edit| Command::AlterRoles { changes: vec![RoleChange { role: role.into(), edit }] };
    let steps = [
        Command::SetMetadataVersion { version: MetadataVersion::V15 },
        alter("a", RoleEdit::Add(members.clone())),
        alter("b", RoleEdit::Replace(members.clone())),
        alter("a", RoleEdit::Remove(members)),
        alter("b", RoleEdit::Delete),
    ];
    check_each_step(steps.into_iter());
}

#[test]
fn sessions_are_restored_after_each_of_their_steps() {
    use strandline_metadata::sessions::{Session, SessionId};
    let begin = |number: u8, now_ms| {
        let groups = vec!["g".into()];
        let session = Session {
            user: "u".into(),
            email: None,
            groups,
            groups_problem: None,
            expires_at_ms: now_ms + 5,
        };
        Command::BeginSession { id: SessionId([number; 32]), session: Arc::new(session), now_ms, seen: 0 }
    };
    let steps = [
        Command::SetMetadataVersion { version: MetadataVersion::V15 },
        begin(1, 0),
        begin(2, 1),
        Command::EndSessions { ids: vec![SessionId([2; 32])] },
        // It removes the first one, which has expired.
        begin(3, 5),
    ];
    check_each_step(steps.into_iter());
}

#[test]
fn tiers_are_restored_after_each_of_their_steps() {
    let topic = TopicId(CLUSTER);
    let tier = TierId(6);
    let leader_epoch = LeaderEpoch(1);
    let start = Offset(3);
    let set = [("remote.storage.enable".into(), "true".into())].into();
    check_each_step(topic_on_one_broker(2).into_iter().chain([
        Command::SetMetadataVersion { version: MetadataVersion::V11 },
        Command::AlterTopicConfigs { topic, set, unset: Default::default() },
        Command::Tier(TierCommand::SetBucket { id: CLUSTER }),
        Command::Tier(TierCommand::TrimRemote { tp: tp(topic, 1), tier, leader_epoch, start, first: None }),
        Command::DeleteTopic { id: topic },
        Command::Tier(TierCommand::ForgetTier { topic, tier }),
    ]));
}

/// Checks that all commands are accepted, and that the store has the state after each.
fn check_each_step(steps: impl Iterator<Item = Command>) {
    let runs: Vec<_> = steps.map(|command| vec![command]).collect();
    let (mut image, _) = formed();
    for (index, command) in (image.index + 1..).zip(runs.iter().flatten()) {
        let response = machine::apply(&mut image, index, command, &mut Delta::default());
        assert!(!matches!(response, Response::Rejected(_)), "{command:?}: {response:?}");
    }
    for full_at in [runs.len() - 3, usize::MAX] {
        let dir = tempfile::tempdir().unwrap();
        let reopen = |old| -> Box<dyn StateStore> {
            drop(old);
            Box::new(SledStore::new(&dir.path().join("state")))
        };
        check_store(reopen, &runs, full_at);
    }
}

#[test]
fn an_unreadable_state_is_removed_and_the_store_stays_usable() {
    type Ruin = fn(&Path);
    let ruins: [(&str, Ruin); 6] = [
        ("a missing item", |path| edit(path, |db| assert!(db.remove(b"q").unwrap().is_some()))),
        ("items without meta", |path| edit(path, |db| assert!(db.remove(b"m").unwrap().is_some()))),
        ("an unknown key", |path| put(path, b"x", b"")),
        ("a value that cannot be decoded", |path| put(path, b"b\0\0\0\0\0\0\0\x01", b"\xff\xff\xff")),
        ("a broker key of the wrong length", |path| put(path, b"b1", b"")),
        ("meta of nonsense", |path| put(path, b"m", b"\xff\xff\xff\xff\xff\xff")),
    ];
    for (what, ruin) in ruins {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state");
        let (image, delta) = formed();
        let state = stored(&image);
        let mut store = SledStore::new(&path);
        store.write(&state, &Delta { full: true, ..delta }).unwrap();
        store.flush().unwrap();
        drop(store);
        ruin(&path);
        let mut store = SledStore::new(&path);
        assert_eq!(store.load().unwrap(), None, "{what}");
        assert!(!path.exists(), "{what}");
        store.write(&state, &Delta { full: true, ..Delta::default() }).unwrap();
        assert_eq!(store.load().unwrap(), Some(state), "{what}");
    }
}

#[test]
fn former_members_that_an_earlier_build_stored_as_a_whole_are_kept() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("state");
    let (mut image, mut delta) = formed();
    for command in topic_on_one_broker(1) {
        let index = image.index + 1;
        machine::apply(&mut image, index, &command, &mut delta);
    }
    let mut store = SledStore::new(&path);
    store.write(&stored(&image), &Delta { full: true, ..Delta::default() }).unwrap();
    drop(store);
    image.former_members.insert_mut(tp(TopicId(CLUSTER), 0), [BrokerId(1)].into());
    put(&path, b"x\0\0\0\x02", &postcard::to_vec(&image.former_members).unwrap());
    remove_checksum(&path);
    // The second time from the store that this build has written.
    for _ in 0..2 {
        let mut store = SledStore::new(&path);
        assert_eq!(store.load().unwrap(), Some(stored(&image)));
        store.write(&stored(&image), &Delta::default()).unwrap();
    }
}

#[test]
fn a_store_that_is_still_being_closed_is_waited_for_and_not_removed() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("state");
    let (image, delta) = formed();
    let state = stored(&image);
    let mut before = SledStore::new(&path);
    before.write(&state, &Delta { full: true, ..delta }).unwrap();
    before.flush().unwrap();
    let closes = std::thread::spawn(move || {
        std::thread::sleep(std::time::Duration::from_millis(50));
        drop(before);
    });
    assert_eq!(SledStore::new(&path).load().unwrap(), Some(state));
    closes.join().unwrap();
}

#[test]
fn a_store_without_a_checksum_is_read_and_gets_one_with_the_next_write() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("state");
    let state = stored(&formed().0);
    SledStore::new(&path).write(&state, &Delta { full: true, ..Delta::default() }).unwrap();
    remove_checksum(&path);
    for _ in 0..2 {
        let mut store = SledStore::new(&path);
        assert_eq!(store.load().unwrap().as_ref(), Some(&state));
        store.write(&state, &Delta::default()).unwrap();
    }
    edit(&path, |db| assert!(db.remove(b"q").unwrap().is_some()));
    assert_eq!(SledStore::new(&path).load().unwrap(), None);
}

#[test]
fn a_lost_file_of_a_large_value_gives_an_earlier_state_or_none() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("state");
    let (mut image, _) = formed();
    let mut written = vec![stored(&image)];
    let mut store = SledStore::new(&path);
    store.write(&written[0], &Delta { full: true, ..Delta::default() }).unwrap();
    // Settings, because nothing else in the image shows that they are missing. Enough for sled to split pages.
    for number in 0..24 {
        let change = ScopeChange::Settings([("note".into(), "x".repeat(40_000).into())].into());
        let scope = Subject::parse(&format!("s{}", number % 20));
        let command = Command::AlterRegistryScope { scope, change, seen: u64::MAX, max_bytes: u64::MAX };
        let index = image.index + 1;
        let mut delta = Delta::default();
        machine::apply(&mut image, index, &command, &mut delta);
        store.write(&stored(&image), &delta).unwrap();
        written.push(stored(&image));
    }
    store.flush().unwrap();
    let files = |dir: &Path| -> Vec<_> {
        let entries = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap());
        entries.filter(|entry| entry.path().is_file()).map(|entry| entry.file_name()).collect()
    };
    let blobs = Path::new("blobs");
    let mut rebuilt = 0;
    // A power loss takes the name of a file, or only its content.
    for (lost, keeps_name) in files(&path.join(blobs)).iter().flat_map(|name| [(name, false), (name, true)]) {
        let copy = tempfile::tempdir().unwrap();
        std::fs::create_dir(copy.path().join(blobs)).unwrap();
        for part in [Path::new(""), blobs] {
            for name in files(&path.join(part)).iter().filter(|name| *name != lost) {
                std::fs::copy(path.join(part).join(name), copy.path().join(part).join(name)).unwrap();
            }
        }
        if keeps_name {
            std::fs::write(copy.path().join(blobs).join(lost), b"").unwrap();
        }
        match SledStore::new(copy.path()).load().unwrap() {
            Some(found) => assert!(written.contains(&found), "{lost:?}, {keeps_name}"),
            None => rebuilt += 1,
        }
    }
    assert!(rebuilt > 0);
}

/// Leaves `m` as an earlier build writes it.
fn remove_checksum(path: &Path) {
    edit(path, |db| {
        let meta = db.get(b"m").unwrap().unwrap();
        db.insert(b"m", &meta[..meta.len() - 8]).unwrap();
    });
}

fn put(path: &Path, key: &[u8], value: &[u8]) {
    edit(path, |db| drop(db.insert(key, value).unwrap()));
}

fn edit(path: &Path, change: impl FnOnce(&sled::Db)) {
    let config = sled::Config::new().path(path).segment_size(64 << 10);
    // Its previous user may still be closing it.
    let db = loop {
        match config.open() {
            Err(sled::Error::Io(error)) if error.to_string().starts_with("could not acquire lock") => {
                std::thread::sleep(std::time::Duration::from_millis(2));
            }
            opened => break opened.unwrap(),
        }
    };
    change(&db);
    db.flush().unwrap();
}

#[test]
fn a_store_that_was_never_flushed_returns_an_earlier_state_or_none() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("state");
    let (mut image, _) = formed();
    let mut written = Vec::new();
    let mut store = SledStore::new(&path);
    for count in 1..50 {
        let index = image.index + 1;
        let mut delta = Delta { full: count == 1, ..Delta::default() };
        machine::apply(&mut image, index, &Command::AllocateProducerIds { count }, &mut delta);
        store.write(&stored(&image), &delta).unwrap();
        written.push(stored(&image));
        if count == 20 {
            store.flush().unwrap();
        }
    }
    // As after a kill, data that the process had not written yet is missing.
    let copy = dir.path().join("copy");
    std::fs::create_dir(&copy).unwrap();
    for file in std::fs::read_dir(&path).unwrap().map(|f| f.unwrap()).filter(|f| f.path().is_file()) {
        std::fs::copy(file.path(), copy.join(file.file_name())).unwrap();
    }
    let found = SledStore::new(&copy).load().unwrap().expect("the flushed state at least");
    assert!(written[19..].contains(&found));
}
