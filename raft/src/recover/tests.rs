//! Recovery on a simulated disk.

use super::*;
use crate::types::{Entry, Proposal, scope};
use openraft::storage::RaftLogStorageExt;
use strandline_metadata::{BrokerEndpoints, Response};
use strandline_record::{BrokerEpoch, BrokerId, PartitionId, TopicId, TopicPartition};
use strandline_storage::disk::SimDisk;
use strandline_storage::disk::sim::{SimFault, SimOp, UnsyncedData};
use uuid::Uuid;

const DIR: &str = "/data/raft";
const ME: u64 = 3;
const TOPIC: TopicId = TopicId(Uuid::from_u128(7));

fn block_on<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(scope(1, work))
}

fn register(id: u64) -> Command {
    Command::RegisterBroker {
        id: BrokerId(id),
        directory: Uuid::from_u128(id.into()),
        cluster_id: Uuid::from_u128(9),
        endpoints: BrokerEndpoints { peer: format!("node-{id}:1").into(), ..BrokerEndpoints::default() },
        rack: None,
        clean_epoch: None,
        process: Default::default(),
    }
}

/// The log of a node in a cluster of three: the registrations are entries 2 to 4, and the last entries are
/// not committed.
fn entries() -> Vec<Entry> {
    let unfence = |id: u64| Command::UnfenceBroker { id: BrokerId(id), epoch: BrokerEpoch(id + 1) };
    let mut commands = vec![Command::FormCluster {
        cluster_id: Uuid::from_u128(9),
        now_ms: 1,
        metadata_version: MetadataVersion::V2,
    }];
    commands.extend((1..=3).map(register));
    commands.extend((1..=3).map(unfence));
    commands.push(Command::CreateTopic {
        id: TOPIC,
        name: "orders".into(),
        assignments: vec![vec![BrokerId(1), BrokerId(3)], vec![BrokerId(1), BrokerId(2)]],
        configs: Default::default(),
        now_ms: 2,
    });
    commands.push(Command::AllocateProducerIds { count: 1000 });
    let nodes: BTreeMap<u64, BasicNode> =
        (1..=3).map(|id| (id, BasicNode::new(format!("node-{id}:1")))).collect();
    let membership = Membership::new(vec![nodes.keys().copied().collect()], nodes).unwrap();
    let first = EntryPayload::Membership(membership);
    let payloads = std::iter::once(first)
        .chain(commands.iter().map(|command| EntryPayload::Normal(Proposal::new(command))));
    let entry = |(index, payload)| Entry { log_id: LogId::new(4_u64.into(), index as u64), payload };
    payloads.enumerate().map(entry).collect()
}

fn stopped_node(seed: u64) -> SimDisk {
    let disk = SimDisk::new(seed);
    disk.create_dir_all(Path::new("/data")).unwrap();
    disk.sync_dir(Path::new("/")).unwrap();
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    let host = host();
    SnapshotStore::open(shared.clone(), &Path::new(DIR).join("snapshots")).unwrap();
    let mut log =
        LogStore::open(shared, &host, &Path::new(DIR).join("log"), &LogConfig::default(), 5).unwrap();
    block_on(async {
        log.save_vote(&Vote::new(6, 1)).await.unwrap();
        log.blocking_append(entries()).await.unwrap();
    });
    host.stop();
    disk
}

fn read_copy(disk: &SimDisk) -> Result<MetadataCopy, StartError> {
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    let scratch = Path::new("/scratch");
    if disk.exists(scratch).unwrap() {
        disk.remove_dir_all(scratch).unwrap();
    }
    block_on(read(&shared, Path::new(DIR), scratch))
}

fn recover(disk: &SimDisk) -> Result<PathBuf, StartError> {
    finish(disk, Path::new(DIR))?;
    let copy = read_copy(disk)?;
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    block_on(become_only_voter(&shared, Path::new(DIR), ME, "node-3:1", &copy))
}

fn partition(image: &Image, number: i32) -> strandline_metadata::Partition {
    let tp = TopicPartition { topic: TOPIC, partition: PartitionId(number) };
    (**image.partition(tp).unwrap()).clone()
}

#[test]
fn the_recovered_state_has_everything_that_was_logged_and_one_voter() {
    let disk = stopped_node(1);
    let before = read_copy(&disk).unwrap();
    assert_eq!(before.position, Position { term: 4, index: 9 });
    assert_eq!(before.voters.keys().copied().collect::<Vec<_>>(), [1, 2, 3]);
    let backup = recover(&disk).unwrap();
    assert!(disk.exists(&backup).unwrap());
    let after = read_copy(&disk).unwrap();
    assert_eq!(after.voters, BTreeMap::from([(ME, "node-3:1".to_owned())]));
    assert_eq!(after.position, Position { term: GAP, index: GAP }, "the vote for term 6 counts as well");
    assert_eq!((recovered_times(before.position.term), recovered_times(after.position.term)), (0, 1));

    let image = &after.image;
    assert_eq!((image.cluster_id, image.topics.size()), (before.image.cluster_id, 1));
    assert!(image.brokers.values().all(|broker| broker.fenced));
    assert_eq!(image.next_producer_id, before.image.next_producer_id + PRODUCER_ID_GAP);
    for number in 0..2 {
        let old = partition(&before.image, number);
        let new = partition(image, number);
        assert_eq!((new.leader, new.isr.len(), &new.elr), (None, 0, &old.isr));
        assert!(new.leader_epoch > old.leader_epoch && new.partition_epoch > old.partition_epoch);
        assert_eq!(new.unclean_epoch, new.leader_epoch, "acknowledged records may be missing");
    }

    // Its node registers and leads the partition for which it was in sync, and no other.
    let mut next = image.clone();
    let mut apply = |index, command| machine::apply(&mut next, GAP + index, &command, &mut Delta::default());
    let Response::Registered { epoch } = apply(1, register(ME)) else { panic!("it is registered") };
    assert_eq!(apply(2, Command::UnfenceBroker { id: BrokerId(ME), epoch }), Response::Done);
    assert_eq!(partition(&next, 0).leader, Some(BrokerId(ME)));
    assert_eq!(partition(&next, 1).leader, None);
    assert!(recover(&disk).is_ok(), "a second recovery continues from the first");
    let again = read_copy(&disk).unwrap();
    assert_eq!(again.position, Position { term: 2 * GAP, index: 2 * GAP });
    assert_eq!(again.image.recoveries, [(4, 9), (GAP, GAP)]);
}

#[test]
fn a_full_disk_ends_a_recovery_with_an_error_and_changes_nothing() {
    let disk = stopped_node(1);
    let copy = read_copy(&disk).unwrap();
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    disk.inject(SimFault::enospc(SimOp::Write).on("recovering/log").after(1).always());
    let recovering = become_only_voter(&shared, Path::new(DIR), ME, "node-3:1", &copy);
    assert!(block_on(recovering).is_err_and(|error| error.to_string().contains("no space")));
    disk.clear_faults();
    assert_eq!(read_copy(&disk).unwrap().position, copy.position);
}

#[test]
fn an_interrupted_recovery_leaves_the_old_state_or_the_new_one_and_can_be_repeated() {
    let (first, last) = {
        let disk = stopped_node(1);
        let first = disk.op_count();
        recover(&disk).unwrap();
        (first, disk.op_count())
    };
    for unsynced in [UnsyncedData::Lost, UnsyncedData::Kept] {
        for crash_at in first..last {
            let disk = stopped_node(1);
            disk.set_crash_at_op(crash_at);
            let interrupted = recover(&disk);
            disk.power_loss_with(unsynced);
            // As a node does it at its start.
            finish(&disk, Path::new(DIR)).unwrap();
            let found = read_copy(&disk).unwrap_or_else(|error| panic!("crash at {crash_at}: {error}"));
            let is_new = found.position.index == GAP;
            assert!(is_new || found.position.index == 9, "crash at {crash_at}: {:?}", found.position);
            assert!(is_new || interrupted.is_err(), "crash at {crash_at}: a finished recovery was lost");
            recover(&disk).unwrap_or_else(|error| panic!("crash at {crash_at}, repeated: {error}"));
            assert_eq!(read_copy(&disk).unwrap().voters.len(), 1);
        }
    }
}

#[test]
fn a_recovered_cluster_skips_the_schema_ids_that_lost_copies_may_have_given() {
    let mut image = Image { metadata_version: MetadataVersion::V4, ..Image::default() };
    assert!(take_over(image.clone(), Position::default(), GAP).unwrap().registry.contexts().is_empty());
    image.metadata_version = MetadataVersion::V5;
    image
        .registry
        .put_context(".old".into(), Arc::new(ContextState { max_id: 7, ..ContextState::default() }));
    let recovered = take_over(image, Position::default(), GAP).unwrap();
    let max_ids: Vec<u32> = recovered.registry.contexts().values().map(|context| context.max_id).collect();
    assert_eq!(max_ids, [SCHEMA_ID_GAP, SCHEMA_ID_GAP + 7]);
}

#[test]
fn a_recovered_cluster_gives_transactional_ids_producer_ids_that_no_lost_copy_has_given() {
    let mut image = Image { cluster_id: Some(uuid::Uuid::nil()), ..Image::default() };
    let begin = Command::BeginProducer { id: "t".into(), timeout_ms: 1, current: None, seen: 0, owner: 0 };
    machine::apply(&mut image, 1, &begin, &mut Delta::default());
    let recovered = take_over(image, Position::default(), GAP).unwrap();
    assert_eq!(recovered.transactions.get("t").unwrap().identity.id.0, PRODUCER_ID_GAP + 1);
    assert_eq!(recovered.check(), Ok(()));
}

#[test]
fn a_recovered_cluster_has_no_session_because_it_may_lack_a_logout() {
    use strandline_metadata::sessions::{Session, SessionId};
    let mut image = Image::default();
    let session =
        Session { user: "u".into(), email: None, groups: Vec::new(), groups_problem: None, expires_at_ms: 9 };
    image.sessions.insert(SessionId([1; 32]), Arc::new(session));
    let recovered = take_over(image, Position::default(), GAP).unwrap();
    assert_eq!((recovered.sessions.count(), recovered.session_ends.latest()), (0, GAP));
}

#[test]
fn a_candidate_that_left_a_sufficient_isr_does_not_lead_the_recovered_cluster() {
    let metadata_version = MetadataVersion::V14;
    let mut commands =
        vec![Command::FormCluster { cluster_id: Uuid::from_u128(9), now_ms: 1, metadata_version }];
    commands.extend((1..=3).map(register));
    commands
        .extend((1..=3).map(|id| Command::UnfenceBroker { id: BrokerId(id), epoch: BrokerEpoch(id + 1) }));
    commands.push(Command::CreateTopic {
        id: TOPIC,
        name: "orders".into(),
        assignments: vec![vec![BrokerId(1), BrokerId(2), BrokerId(ME)]],
        configs: Default::default(),
        now_ms: 2,
    });
    commands.push(Command::FenceBroker { id: BrokerId(ME), epoch: BrokerEpoch(ME + 1) });
    let mut image = Image::default();
    for (index, command) in (1..).zip(&commands) {
        machine::apply(&mut image, index, command, &mut Default::default());
    }
    let tp = TopicPartition { topic: TOPIC, partition: PartitionId(0) };
    assert_eq!(image.partition(tp).unwrap().elr, [BrokerId(ME)].into());

    let recovered = take_over(image, Position { term: 1, index: 9 }, 100).unwrap();
    assert_eq!(recovered.partition(tp).unwrap().elr, [BrokerId(1), BrokerId(2)].into());
}
