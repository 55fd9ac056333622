//! Compares the encodings of commands, responses and snapshots with those of the first released version.

use super::*;
use crate::access::{AclOperation, AclPermission, PatternType, ResourceType, ScramMechanism};
use crate::consumer_group::{ConsumerMember, GroupEpoch, Partitions};
use crate::image::{BrokerEndpoints, DamageReport, GroupMember};
use crate::quotas::QuotaName;
use crate::registry::{Mode, Refusal, SchemaKind, SchemaReference, StoredSchema};
use crate::snapshot;
use crate::transactions::{EndedTransaction, TransactionRejection};
use strandline_record::{Offset, ProducerEpoch};

fn topic() -> TopicId {
    TopicId(Uuid::from_u128(0x70))
}

fn group_member() -> GroupMember {
    GroupMember {
        instance_id: Some("i".into()),
        client_id: "c".into(),
        client_host: "h".into(),
        session_timeout_ms: 45_000,
        rebalance_timeout_ms: 300_000,
        protocols: vec![("range".into(), [0, 1, 2].as_slice().into())],
        assignment: [7_u8].as_slice().into(),
    }
}

fn consumer_member() -> ConsumerMember {
    let partitions: Partitions = [tp(topic(), 0)].into_iter().collect();
    ConsumerMember {
        instance_id: None,
        rack: Some("r".into()),
        client_id: "c".into(),
        client_host: "h".into(),
        topics: ["events".into()].into(),
        regex: None,
        assignor: Some("uniform".into()),
        rebalance_timeout_ms: 300_000,
        away: false,
        epoch: GroupEpoch(1),
        previous_epoch: GroupEpoch(0),
        assigned: partitions.clone(),
        revoking: Partitions::default(),
        target: partitions,
    }
}

/// Every command, with nearly every form of its fields.
fn commands() -> Vec<Command> {
    let id = BrokerId(1);
    let epoch = BrokerEpoch(2);
    let tp = tp(topic(), 0);
    let endpoints =
        BrokerEndpoints { peer: "a:1".into(), grpc: "a:2".into(), kafka: Some("a:3".into()), http: None };
    let offset = CommittedOffset {
        offset: Offset(300),
        leader_epoch: Some(LeaderEpoch(1)),
        metadata: Some("m".into()),
        commit_time_ms: 1_700_000_000_000,
        origin: Default::default(),
    };
    let group = Group {
        generation: Generation(1),
        protocol_type: "consumer".into(),
        protocol: "range".into(),
        leader: Some("m".into()),
        members: [("m".into(), group_member())].into(),
        changed_at_ms: 7,
        assigned: false,
    };
    vec![
        Command::FormCluster {
            cluster_id: Uuid::from_u128(0xC1),
            now_ms: 1_700_000_000_000,
            metadata_version: Default::default(),
        },
        Command::RegisterBroker {
            id,
            directory: Uuid::from_u128(1),
            cluster_id: Uuid::from_u128(0xC1),
            endpoints,
            rack: Some("r".into()),
            clean_epoch: Some(epoch),
            process: Default::default(),
        },
        Command::UnfenceBroker { id, epoch },
        Command::FenceBroker { id, epoch },
        Command::SetDraining { id, draining: true },
        Command::UnregisterBroker { id: BrokerId(300) },
        Command::CreateTopic {
            id: topic(),
            name: "events".into(),
            assignments: vec![vec![id]],
            configs: [("retention.ms".into(), "-1".into())].into(),
            now_ms: 5,
        },
        Command::DeleteTopic { id: topic() },
        Command::AddPartitions { topic: topic(), expected: 1, assignments: vec![vec![id]] },
        Command::AlterTopicConfigs {
            topic: topic(),
            set: [("retention.ms".into(), "9".into())].into(),
            unset: ["retention.bytes".into()].into(),
        },
        Command::AlterPartition {
            tp,
            requester: id,
            leader_epoch: LeaderEpoch(1),
            partition_epoch: PartitionEpoch(2),
            isr: [(id, epoch)].into(),
        },
        Command::ElectLeader { tp, kind: Election::Preferred },
        Command::ElectLeader { tp, kind: Election::Unclean },
        Command::ElectLeader { tp, kind: Election::To(id) },
        Command::ReplicaDamaged { id, epoch, tp, from: Offset(5) },
        Command::SetReplicas { tp, partition_epoch: PartitionEpoch(2), replicas: vec![id] },
        Command::SetReassignment { tp, target: Some(vec![id]) },
        Command::AllocateProducerIds { count: 1000 },
        Command::PutGeneration { group: "g".into(), expected: None, next: group },
        Command::CommitOffsets {
            group: "g".into(),
            member: Some(CommitMember { generation: Generation(1), member_id: "m".into() }),
            offsets: vec![(tp, offset)],
        },
        Command::DeleteOffsets { group: "g".into(), partitions: vec![tp] },
        Command::DeleteGroup { group: "g".into() },
        Command::Batch(vec![Command::UnregisterBroker { id }, Command::DeleteGroup { group: "g".into() }]),
        Command::PutAssignment {
            group: "g".into(),
            generation: Generation(1),
            assignments: [("m".into(), [1_u8, 2].as_slice().into())].into(),
        },
        Command::ReplaceMember {
            group: "g".into(),
            generation: Generation(1),
            from: "m".into(),
            to: "n".into(),
            member: group_member(),
        },
        Command::AlterQuotas {
            entity: QuotaEntity {
                user: Some(QuotaName::Default),
                client_id: Some(QuotaName::Named("c".into())),
            },
            changes: [("producer_byte_rate".into(), Some(1 << 20)), ("consumer_byte_rate".into(), None)]
                .into(),
        },
        Command::AlterConsumerGroup {
            group: "k".into(),
            expected: None,
            change: ConsumerGroupChange {
                epoch: GroupEpoch(1),
                target_epoch: GroupEpoch(1),
                topics_hash: 9,
                members: [("m".into(), Some(Arc::new(consumer_member())))].into(),
                changed_at_ms: 7,
            },
        },
    ]
}

fn responses() -> Vec<Response> {
    let partition = crate::Partition {
        replicas: vec![BrokerId(1)],
        leader: Some(BrokerId(1)),
        leader_epoch: LeaderEpoch(1),
        partition_epoch: PartitionEpoch(2),
        isr: [BrokerId(1)].into(),
        elr: BTreeSet::new(),
        unclean_epoch: LeaderEpoch(0),
        reassignment: None,
        damage_reports: [(
            BrokerId(1),
            DamageReport { broker_epoch: BrokerEpoch(2), from: Offset(5), leader_epoch: LeaderEpoch(1) },
        )]
        .into(),
    };
    let rejections = [
        Rejection::AlreadyFormed,
        Rejection::NotFormed,
        Rejection::WrongCluster(Uuid::nil()),
        Rejection::WrongDirectory { id: BrokerId(1), registered: Uuid::nil() },
        Rejection::UnknownBroker(BrokerId(1)),
        Rejection::StaleBrokerEpoch { current: BrokerEpoch(1) },
        Rejection::BrokerFenced(BrokerId(1)),
        Rejection::BrokerNotFenced(BrokerId(1)),
        Rejection::BrokerHoldsReplicas { id: BrokerId(1), replicas: 2 },
        Rejection::TopicExists("t".into()),
        Rejection::UnknownTopic,
        Rejection::UnknownPartition,
        Rejection::StalePartition { leader_epoch: LeaderEpoch(1), partition_epoch: PartitionEpoch(2) },
        Rejection::NotLeader,
        Rejection::NotReplica(BrokerId(1)),
        Rejection::NoEligibleReplica,
        Rejection::PartitionCountChanged(1),
        Rejection::InvalidReplicas("r".to_owned()),
        Rejection::InvalidConfig { key: "k".to_owned(), reason: "r".to_owned() },
        Rejection::InvalidName("n".to_owned()),
        Rejection::UnknownGroup,
        Rejection::StaleGeneration(Some(Generation(1))),
        Rejection::IllegalGeneration { current: Generation(1) },
        Rejection::UnknownMember,
        Rejection::GroupNotEmpty,
        Rejection::Invalid("i".to_owned()),
        Rejection::RebalanceInProgress,
        Rejection::AlreadyAssigned,
        Rejection::StaleGroupVersion(Some(1)),
        Rejection::OtherGroupProtocol,
        Rejection::StaleMemberEpoch { current: GroupEpoch(1) },
    ];
    let mut responses = vec![
        Response::Done,
        Response::Registered { epoch: BrokerEpoch(1) },
        Response::Partition(partition),
        Response::TopicCreated { id: topic() },
        Response::ProducerIds { first: 1000, count: 1000 },
        Response::Generation(Generation(1)),
        Response::Batch(vec![Response::Done]),
    ];
    responses.extend(rejections.map(Response::Rejected));
    responses
}

/// Encodings of [`commands`] by 645cf40, the first released version.
const RELEASED_COMMANDS: [&str; 27] = [
    "0010000000000000000000000000000000c180a0abfef962",
    "0101100000000000000000000000000000000110000000000000000000000000000000c103613a3103613a320103613a3300010\
     1720102",
    "020102",
    "030102",
    "040101",
    "05ac02",
    "061000000000000000000000000000000070066576656e7473010101010c726574656e74696f6e2e6d73022d310a",
    "071000000000000000000000000000000070",
    "08100000000000000000000000000000007002010101",
    "091000000000000000000000000000000070010c726574656e74696f6e2e6d730139010f726574656e74696f6e2e6279746573",
    "0a100000000000000000000000000000007000010204010102",
    "0b10000000000000000000000000000000700000",
    "0b10000000000000000000000000000000700001",
    "0b1000000000000000000000000000000070000201",
    "0c01021000000000000000000000000000000070000a",
    "0d100000000000000000000000000000007000040101",
    "0e100000000000000000000000000000007000010101",
    "0fe807",
    "100167000208636f6e73756d65720572616e676501016d01016d01016901630168c8df02e0a712010572616e676503000102010\
     70e00",
    "1101670102016d01100000000000000000000000000000007000d804010201016d80a0abfef962",
    "12016701100000000000000000000000000000007000",
    "130167",
    "14020501130167",
    "1501670201016d020102",
    "16016702016d016e01016901630168c8df02e0a712010572616e6765030001020107",
    "170100010101630212636f6e73756d65725f627974655f72617465001270726f64756365725f627974655f7261746501808040",
    "18016b0002020901016d01000101720163016801066576656e7473000107756e69666f726de0a71200020001100000000000000\
     000000000000000007001000001100000000000000000000000000000007001000e",
];

/// The same version's encoding of [`responses`], as sent to a node that forwarded the commands.
const RELEASED_RESPONSES: &str = "\
    260001010201010101020401010000000101020a0203100000000000000000000000000000007004d00fe8070502060100070007\
    01070210000000000000000000000000000000000703011000000000000000000000000000000000070401070501070601070701\
    0708010207090174070a070b070c0204070d070e01070f071002071101720712016b01720713016e071407150102071602071707\
    1807190169071a071b071c0101071d071e02";

/// The same version's snapshot of an image that contains every kind of item.
const RELEASED_SNAPSHOT: &str = "\
    5354524e44494d4703000000451d16eca101000000000000160110000000000000000000000000000000c180a0abfef962010101\
    100000000000000000000000000000000103613a3103613a320103613a3300010172020000011000000000000000000000000000\
    0000701000000000000000000000000000000070066576656e747304010c726574656e74696f6e2e6d7301390a01066576656e74\
    73100000000000000000000000000000007002100000000000000000000000000000007000010100040a000000000101020a0410\
    0000000000000000000000000000007002010101010202010100000000d00f0101670208636f6e73756d65720572616e67650101\
    6e01016e01016901630168c8df02e0a712010572616e6765030001020201020e0101016710000000000000000000000000000000\
    7000d804010201016d80a0abfef96201010001010163011270726f64756365725f627974655f7261746580804001016b16020209\
    01016d000101720163016801066576656e7473000107756e69666f726de0a7120002000110000000000000000000000000000000\
    7001000001100000000000000000000000000000007001000e";

fn bytes(hex: &str) -> Vec<u8> {
    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect()
}

#[test]
fn released_commands_keep_their_bytes() {
    let mut batch = vec![20, 27];
    for (command, released) in commands().into_iter().zip(RELEASED_COMMANDS.map(bytes)) {
        assert_eq!(command.encode(), released, "{command:?}");
        assert_eq!(Command::decode(&released), Ok(command.clone()));
        assert_eq!(command.required_version(), MetadataVersion::V1);
        batch.extend(released);
    }
    assert_eq!(Command::decode(&batch), Ok(Command::Batch(commands())));
}

#[test]
fn commands_of_later_versions_keep_their_bytes() {
    let recovery = Command::RecoverPartition {
        tp: tp(topic(), 0),
        partition_epoch: PartitionEpoch(2),
        leader: BrokerId(1),
        broker_epoch: BrokerEpoch(2),
        ordered: true,
    };
    let order = ProposalOrder { proposer: 1, sequence: 2, seen: 3 };
    let deletion = Box::new(Command::DeleteGroup { group: "g".into() });
    for (command, released) in [
        (recovery, "1a10000000000000000000000000000000700004010201"),
        (Command::ExpireOffsets { clock_ms: 1, elapsed_ms: 2, retention_ms: 300 }, "1b0102ac02"),
        (Command::Ordered { order, command: deletion }, "1c010203130167"),
    ] {
        let released = bytes(released);
        assert_eq!((command.encode(), command.required_version()), (released.clone(), MetadataVersion::V2));
        assert_eq!(Command::decode(&released), Ok(command));
    }
}

#[test]
fn commands_of_version_4_keep_their_encoding() {
    let command = Command::InheritConfigs { topic: topic(), keys: ["flush".into()].into() };
    let released = bytes(
        "23100000000000000000000000000000007001\
          05666c757368",
    );
    assert_eq!((command.encode(), command.required_version()), (released.clone(), MetadataVersion::V4));
    assert_eq!(Command::decode(&released).unwrap(), command);
}

#[test]
fn commands_of_version_3_keep_their_bytes() {
    let acl = Acl {
        resource: ResourceType::Topic,
        pattern: PatternType::Prefixed,
        name: "t".into(),
        principal: "User:a".into(),
        host: "*".into(),
        operation: AclOperation::Read,
        permission: AclPermission::Allow,
    };
    let removal = CredentialChange { user: "u".into(), mechanism: ScramMechanism::Sha256, credential: None };
    let topic = topic();
    let partition = Some(PartitionId(1));
    let tp = tp(topic, 1);
    for (command, released) in [
        (
            Command::OrderReassignment { tp, target: Some(vec![BrokerId(4)]) },
            "211000000000000000000000000000000070020101\
          04",
        ),
        (Command::SetStandby { id: BrokerId(1), standby: true }, "220101"),
        (
            Command::SetReplication { topic, partition, replicas: 3 },
            "1d1000000000000000000000000000000070010203",
        ),
        (Command::SetCordoned { id: BrokerId(1), cordoned: true }, "1e0101"),
        (Command::AlterCredentials { changes: vec![removal] }, "1f0101750000"),
        (
            Command::AlterAcls { add: vec![acl], remove: vec![] },
            "2001000101740655736572\
          3a61012a010100",
        ),
    ] {
        let released = bytes(released);
        assert_eq!((command.encode(), command.required_version()), (released.clone(), MetadataVersion::V3));
        assert_eq!(Command::decode(&released), Ok(command));
    }
}

#[test]
fn commands_of_version_4_keep_their_bytes() {
    let set = [("a".into(), "1".into())].into();
    let command = Command::AlterNodeConfigs { node: Some(BrokerId(1)), set, unset: ["b".into()].into() };
    let agreed = bytes("2401010101610131010162");
    assert_eq!((command.encode(), command.required_version()), (agreed.clone(), MetadataVersion::V4));
    assert_eq!(Command::decode(&agreed), Ok(command));
}

fn registration() -> Command {
    let schema = StoredSchema {
        kind: SchemaKind::Json,
        text: [9].into(),
        references: vec![SchemaReference { name: "n".into(), subject: "r".into(), version: 3 }],
        metadata: Some("m".into()),
        rule_set: None,
        digest: [1; 32],
        text_digest: [2; 32],
        resolved_digest: None,
        guid: Uuid::from_u128(0x70),
        record_name: Some("o".into()),
    };
    let new = NewVersion { schema: Arc::new(schema), id: Some(4), version: None, now_ms: 1 };
    Command::RegisterSchema { subject: Subject::parse("s"), new, seen: 5, max_bytes: 6 }
}

#[test]
fn commands_of_version_5_keep_their_bytes() {
    let subject = || Subject::parse("s");
    let alter = |change| Command::AlterRegistryScope { scope: subject(), change, seen: 5, max_bytes: 6 };
    let rule = Acl {
        resource: ResourceType::Subject,
        pattern: PatternType::Literal,
        name: "s".into(),
        principal: "User:a".into(),
        host: "*".into(),
        operation: AclOperation::Write,
        permission: AclPermission::Allow,
    };
    let digests = "01".repeat(32) + &"02".repeat(32);
    let registered = format!(
        "25012e017302010901016e01720301016d00{digests}00100000000000000000000000000000007001016f010400020506"
    );
    let deletion =
        Command::DeleteSchemas { subject: subject(), versions: Versions::One(2), permanent: true, seen: 5 };
    for (command, agreed) in [
        (registration(), &*registered),
        (deletion, "26012e017301020105"),
        (alter(ScopeChange::Settings([("a".into(), "1".into())].into())), "27012e01730001016101310506"),
        (alter(ScopeChange::Mode { mode: Some(Mode::Import), force: true }), "27012e0173010103010506"),
        (alter(ScopeChange::DeleteContext), "27012e0173020506"),
        (Command::AlterAcls { add: vec![], remove: vec![rule] }, "2000010500017306557365723a61012a0201"),
    ] {
        let agreed = bytes(agreed);
        assert_eq!((command.encode(), command.required_version()), (agreed.clone(), MetadataVersion::V5));
        assert_eq!(Command::decode(&agreed), Ok(command));
    }
    let responses = [
        Response::SchemaRegistered { id: 1, version: 2 },
        Response::SchemasDeleted(vec![3]),
        Response::Rejected(Rejection::Registry(Refusal::Full { bytes: 4, max_bytes: 5 })),
    ];
    assert_eq!(postcard::to_vec(&responses).unwrap(), bytes("08010209010307210d0405"));
}

#[test]
fn commands_responses_and_snapshots_of_version_6_keep_their_bytes() {
    let id = || Arc::from("t");
    let identity = ProducerIdentity { id: ProducerId(0), epoch: ProducerEpoch(0) };
    let flow = TransactionFlow::Implicit;
    let outcome = TransactionOutcome::Aborted;
    let number = TransactionNumber(1);
    let mut image = snapshot::decode(&bytes(RELEASED_SNAPSHOT)).unwrap();
    image.next_producer_id = 0;
    let (tp, offset) = image.offsets.iter().map(|((_, tp), offset)| (*tp, offset.clone())).next().unwrap();
    let next = ProducerIdentity { epoch: ProducerEpoch(1), ..identity };
    let group = "g".into();
    let offsets = vec![(tp, offset)];
    let commands = [
        Command::BeginProducer { id: id(), timeout_ms: 9, current: None, seen: 5, owner: 0 },
        Command::AddToTransaction { id: id(), identity, flow, partitions: vec![tp], seen: 5, now_ms: 1 },
        Command::EndTransaction { id: id(), identity, flow, outcome, seen: 5 },
        Command::AddTransactionOffsets {
            id: id(),
            identity: next,
            flow,
            group,
            member: None,
            offsets,
            now_ms: 1,
        },
        Command::AbortTransaction { id: id(), producer: identity.id, number, reason: EndReason::Operator },
        Command::MarkersWritten { markers: vec![WrittenMarker { tp, identity, number: 7 }] },
        Command::ExpireTransactionalIds { clock_ms: 0, elapsed_ms: 2, expiration_ms: 3 },
    ];
    for command in &commands {
        assert_eq!(command.required_version(), MetadataVersion::V6);
        assert_eq!(Command::decode(&command.encode()).as_ref(), Ok(command));
        crate::machine::apply(&mut image, 100, command, &mut crate::Delta::default());
    }
    let ended = EndedTransaction {
        identity,
        number,
        outcome,
        reason: EndReason::Fence,
        raised_epoch: true,
        index: 4,
    };
    let rejections = [
        TransactionRejection::UnknownProducer,
        TransactionRejection::Fenced,
        TransactionRejection::Aborted(EndReason::Timeout),
        TransactionRejection::OtherOutcome(TransactionOutcome::Committed),
        TransactionRejection::NotOpen,
        TransactionRejection::MarkersPending { index: 2 },
        TransactionRejection::LateRequest { changed: 3 },
        TransactionRejection::Full,
    ];
    let reply = Response::Transaction(crate::transactions::TransactionReply {
        identity: next,
        index: 4,
        ended: Some(ended),
    });
    let responses = (reply, rejections.map(|rejection| Response::Rejected(rejection.into())));
    let hex = |bytes: Vec<u8>| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let found = [
        hex(commands.iter().flat_map(Command::encode).collect()),
        hex(postcard::to_vec(&responses).unwrap()),
        hex(snapshot::encode(&image).split_off(RELEASED_SNAPSHOT.len() / 2)),
    ];
    let agreed = [
        "2801740900052901740000010110000000000000000000000000000000700005022b017400000101052a017400020101\
         670001100000000000000000000000000000007000d804010201016d80a0abfef962022c01740001032d011000000000\
         000000000000000000000070000000072e000203",
        "0a000204010000010102010407220007220107220201072203000722040722050207220603072207",
        "04020102646e570101740002010000090100000101000164010201020001016710000000000000000000000000000000\
         7000d804010201016d80a0abfef96200006464640110000000000000000000000000000000700001740000020101",
    ];
    assert_eq!(found, agreed);
}

#[test]
fn transaction_commands_of_version_8_keep_their_bytes() {
    for (command, agreed) in [
        (
            Command::BeginProducer { id: "t".into(), timeout_ms: 9, current: None, seen: 5, owner: 3 },
            "7f09280174090005010103",
        ),
        (Command::SetTransactionLimit { max_bytes: 9 }, "3b09"),
        (Command::AgeTransactions { ages: vec![(ProducerId(1), TransactionNumber(3), 4)] }, "3c01020304"),
    ] {
        assert_eq!((command.required_version(), command.encode()), (MetadataVersion::V8, bytes(agreed)));
        assert_eq!(Command::decode(&bytes(agreed)), Ok(command));
    }
}

#[test]
fn the_listeners_of_version_9_keep_their_bytes() {
    let protocol = crate::ListenerProtocol::Kafka;
    let listeners = vec![crate::BrokerListener { name: "A".into(), protocol, address: "h:1".into() }];
    let command = Command::SetListeners { id: BrokerId(1), epoch: BrokerEpoch(2), listeners };
    let agreed = bytes("3e01020101410103683a31");
    assert_eq!((command.required_version(), command.encode()), (MetadataVersion::V9, agreed.clone()));
    assert_eq!(Command::decode(&agreed), Ok(command));
}

#[test]
fn the_election_of_version_12_keeps_its_bytes() {
    let command = Command::ElectCompared {
        tp: tp(topic(), 0),
        partition_epoch: PartitionEpoch(2),
        leader: BrokerId(1),
        broker_epoch: BrokerEpoch(3),
    };
    assert_eq!(command.required_version(), MetadataVersion::V12);
    assert_eq!(command.encode(), bytes("44100000000000000000000000000000007000040103"));
}

#[test]
fn the_slow_marks_of_version_13_keep_their_bytes() {
    use crate::slow::{SlowCause, SlowChange, Slowness};
    let change = SlowChange::Mark(Slowness { cause: SlowCause::Disk, delay_ms: 100 });
    let command = Command::SetSlow { id: BrokerId(2), change, seen: 3 };
    assert_eq!((command.required_version(), command.encode()), (MetadataVersion::V13, bytes("450200016403")));
}

#[test]
fn the_decisions_of_coordinators_of_version_14_keep_their_bytes() {
    let inner = Box::new(Command::AllocateProducerIds { count: 1 });
    let command =
        Command::Coordinated { coordinator: BrokerId(2), group: "g".into(), seen: 3, command: inner };
    let agreed = bytes("46020167030f01");
    assert_eq!((command.required_version(), command.encode()), (MetadataVersion::V14, agreed.clone()));
    assert_eq!(postcard::to_vec(&command).unwrap(), agreed, "its number is its position");
    assert_eq!(Command::decode(&agreed), Ok(command));
}

#[test]
fn overload_needs_version_14_and_the_states_of_version_13_keep_their_bytes() {
    use crate::slow::{SlowCause, SlowChange, SlowState, Slowness};
    let slowness = Slowness { cause: SlowCause::Disk, delay_ms: 100 };
    for change in [SlowChange::Demote(slowness), SlowChange::Overload(slowness)] {
        let command = Command::SetSlow { id: BrokerId(2), change, seen: 3 };
        assert_eq!(command.required_version(), MetadataVersion::V14);
    }
    for (released, state) in [(None, SlowState::Returned), (Some(slowness), SlowState::Marked(slowness))] {
        assert_eq!(postcard::to_vec(&released).unwrap(), postcard::to_vec(&state).unwrap());
    }
}

#[test]
fn the_commands_of_balancing_keep_their_bytes() {
    use crate::balancing::PlacementRule;
    let tp = tp(topic(), 1);
    let partition_epoch = strandline_record::PartitionEpoch(2);
    for (command, agreed) in [
        (
            Command::Rebalance { tp, partition_epoch, target: vec![BrokerId(4)], rule: PlacementRule::Load },
            "4710000000000000000000000000000000700204010404",
        ),
        (
            Command::SetPlacementRule { partitions: vec![tp], rule: PlacementRule::Manual },
            "480110000000000000000000000000000000700200",
        ),
    ] {
        assert_eq!((command.required_version(), command.encode()), (MetadataVersion::V14, bytes(agreed)));
    }
}

#[test]
fn the_states_of_brokers_keep_their_bytes() {
    use crate::broker_state::BrokerState::{Awaited, Away, Full, Lost, NearlyFull, Replaced, Up};
    for (number, state) in [Up, NearlyFull, Full, Away, Awaited, Lost, Replaced].into_iter().enumerate() {
        let recorded = crate::RecordedState { state, outage_ms: 100 };
        let command = Command::SetBrokerState { id: BrokerId(2), recorded, seen: 3 };
        assert_eq!(command.required_version(), MetadataVersion::V15);
        assert_eq!(command.encode(), bytes(&format!("4902{number:02}6403")));
    }
}

#[test]
fn the_changes_of_roles_keep_their_bytes() {
    use crate::links::{LinkChange, LinkNote};
    use crate::roles::{RoleChange, RoleEdit, RoleMembers};
    let members = RoleMembers { users: ["u".into()].into(), provider_groups: ["g".into()].into() };
    for (edit, agreed) in [
        (RoleEdit::Add(members.clone()), "4a01017200010175010167"),
        (RoleEdit::Remove(members.clone()), "4a01017201010175010167"),
        (RoleEdit::Replace(members), "4a01017202010175010167"),
        (RoleEdit::Delete, "4a01017203"),
    ] {
        let command = Command::AlterRoles { changes: vec![RoleChange { role: "r".into(), edit }] };
        assert_eq!((command.required_version(), command.encode()), (MetadataVersion::V15, bytes(agreed)));
    }
    for (change, agreed) in [
        (
            LinkChange::AccessRoles(vec![RoleChange { role: "r".into(), edit: RoleEdit::Delete }]),
            "0801017203",
        ),
        (LinkChange::Notes { add: vec![LinkNote::AccessRole("r".into())], remove: vec![] }, "01010c017200"),
    ] {
        assert_eq!(
            (change.since(), postcard::to_vec(&change).unwrap()),
            (MetadataVersion::V15, bytes(agreed))
        );
    }
}

#[test]
fn released_responses_keep_their_bytes() {
    let released = bytes(RELEASED_RESPONSES);
    assert_eq!(postcard::to_vec(&responses()).unwrap(), released);
    assert_eq!(postcard::from_bytes::<Vec<Response>>(&released), Ok(responses()));
}

#[test]
fn a_released_snapshot_keeps_its_bytes_until_the_cluster_uses_a_new_feature() {
    let released = bytes(RELEASED_SNAPSHOT);
    let mut image = snapshot::decode(&released).unwrap();
    assert_eq!((image.topics.size(), image.groups.size(), image.consumer_groups.size()), (1, 1, 1));
    assert_eq!(image.group_offsets(&"g".into()).count(), 1);
    assert_eq!(snapshot::encode(&image), released);

    image.metadata_version = MetadataVersion::V2;
    let with_parts = snapshot::encode(&image);
    assert_eq!(with_parts[8], 4, "the released version refuses it by this number");
    assert_eq!(snapshot::decode(&with_parts), Ok(image.clone()));
    image.metadata_version = MetadataVersion(99);
    let refused = snapshot::decode(&snapshot::encode(&image)).unwrap_err();
    assert_eq!(refused, snapshot::SnapshotError::UnknownMetadataVersion(MetadataVersion(99)));
}

#[test]
fn an_added_field_is_read_back_and_does_not_shift_what_follows() {
    let cluster_id = Uuid::from_u128(0xC1);
    let now_ms = 7;
    let form = Command::FormCluster { cluster_id, now_ms, metadata_version: MetadataVersion::V2 };
    let batch = Command::Batch(vec![form.clone(), Command::AllocateProducerIds { count: 5 }, form]);
    assert_eq!(Command::decode(&batch.encode()), Ok(batch));
}

#[test]
fn a_command_of_a_later_version_is_refused_and_never_misread() {
    let after = Command::AllocateProducerIds { count: 5 }.encode();
    // Command 126, alone and as the first one of a batch.
    for unknown in [vec![126, 1, 2], [&[20, 2, 126, 1, 2], &after[..]].concat()] {
        let error = Command::decode(&unknown).unwrap_err();
        assert!(matches!(error, DecodeError::Unreadable { number: 126, .. }), "{error:?}");
        assert!(error.to_string().contains("newer version"), "{error}");
    }
    // AllocateProducerIds with a field 9 of one byte.
    let body = [&after[..], &[9, 1, 0]].concat();
    let unknown = [&[127, body.len() as u8], &body[..]].concat();
    assert_eq!(Command::decode(&unknown), Err(DecodeError::UnknownField { command: 15, field: 9 }));
    let later = Command::SetMetadataVersion { version: MetadataVersion(99) }.encode();
    assert_eq!(Command::decode(&later), Err(DecodeError::UnknownVersion(MetadataVersion(99))));
}

#[test]
fn invalid_bytes_are_refused_at_little_cost() {
    // Nested batches, as deep as the message is long.
    assert_eq!(Command::decode(&[20, 1].repeat(1 << 20)), Err(DecodeError::Depth));
    assert_eq!(Command::decode(&[127, 2, 20, 0]), Err(DecodeError::Depth));
    assert_eq!(Command::decode(&[20, 0xff, 0xff, 0xff, 0xff, 0x0f]), Err(DecodeError::Length));
    assert_eq!(Command::decode(&[15, 5, 0]), Err(DecodeError::Length), "a byte too many");
    assert_eq!(Command::decode(&[]), Err(DecodeError::Length));
}
