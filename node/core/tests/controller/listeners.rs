//! Brokers that lack a listener of the others.

use super::{fixture, to};
use crate::common::{Cluster, id, ids, tp};
use strandline_core::controller::placement::place;
use strandline_metadata::balancing::PlacementRule;
use strandline_metadata::{
    BrokerEndpoints, BrokerListener, Command, ListenerProtocol, MetadataVersion, Response, snapshot,
};
use uuid::Uuid;

const KAFKA: &[&str] = &["KAFKA"];
const NONE: &[&str] = &[];

/// A cluster whose brokers have Kafka listeners with these names.
fn listening(version: MetadataVersion, brokers: &[&[&str]]) -> Cluster {
    let mut cluster = Cluster::of(0);
    cluster.apply(Command::SetMetadataVersion { version });
    for (broker, names) in (1..).zip(brokers) {
        start(&mut cluster, broker, names);
    }
    cluster
}

fn start(cluster: &mut Cluster, broker: u64, names: &[&str]) {
    let (response, _) = cluster.apply(Command::RegisterBroker {
        id: id(broker),
        directory: Uuid::from_u64_pair(1, broker),
        cluster_id: Uuid::nil(),
        endpoints: BrokerEndpoints { kafka: names.first().map(|_| "host:9092".into()), ..Default::default() },
        rack: None,
        clean_epoch: None,
        process: Default::default(),
    });
    let Response::Registered { epoch } = response else { panic!("{response:?}") };
    if names != KAFKA && names != NONE {
        let mut listeners = vec![listener("GRPC", ListenerProtocol::Grpc)];
        listeners.extend(names.iter().map(|name| listener(name, ListenerProtocol::Kafka)));
        cluster.apply(Command::SetListeners { id: id(broker), epoch, listeners });
    }
    cluster.apply(Command::UnfenceBroker { id: id(broker), epoch });
}

fn listener(name: &str, protocol: ListenerProtocol) -> BrokerListener {
    BrokerListener { name: name.into(), protocol, address: "host:1".into() }
}

fn coordinators(cluster: &Cluster) -> Vec<u64> {
    cluster.image.coordinators().map(|id| id.0).collect()
}

#[test]
fn a_broker_coordinates_only_with_the_listeners_that_half_of_the_brokers_have() {
    let cases: [(&[&[&str]], &[u64]); 7] = [
        (&[KAFKA, KAFKA, KAFKA, NONE], &[1, 2, 3]),
        (&[KAFKA, NONE], &[1]),
        (&[KAFKA, NONE, NONE], &[1, 2, 3]),
        (&[&["IN", "OUT"], &["IN", "OUT"], &["IN"]], &[1, 2]),
        (&[&["IN", "OUT"], &["IN"], &["IN"]], &[1, 2, 3]),
        (&[&["RENAMED"], &["RENAMED"], KAFKA], &[1, 2, 3]),
        (&[&["A", "B"], &["A"], &["B"]], &[1, 2, 3]),
    ];
    for (brokers, expected) in cases {
        assert_eq!(coordinators(&listening(MetadataVersion::V14, brokers)), expected, "{brokers:?}");
    }
}

#[test]
fn a_broker_without_the_listener_works_when_it_is_corrected_or_the_others_are_gone() {
    let cluster = listening(MetadataVersion::V14, &[KAFKA, NONE]);
    assert_eq!(snapshot::decode(&snapshot::encode(&cluster.image)).unwrap(), cluster.image);

    let mut corrected = cluster.clone();
    start(&mut corrected, 2, KAFKA);
    assert_eq!(coordinators(&corrected), [1, 2]);

    let mut alone = cluster.clone();
    alone.fence(1);
    assert_eq!(coordinators(&alone), [2]);

    let mut drained = cluster;
    drained.apply(Command::SetDraining { id: id(1), draining: true });
    assert!(!drained.image.gives_up_leadership(id(2)));
}

#[test]
fn leadership_leaves_a_broker_without_the_listener_after_the_upgrade() {
    let mut cluster = listening(MetadataVersion::V13, &[KAFKA, KAFKA, NONE]);
    cluster.topic(&[&[3, 1, 2]], &[]);
    assert_eq!(coordinators(&cluster), [1, 2, 3]);
    let mut fixture = fixture(cluster);
    assert_eq!(fixture.carry_on(30_000), []);
    fixture.agree(Command::SetMetadataVersion { version: MetadataVersion::V14 });
    assert_eq!(fixture.carry_on(30_000), [to(0, 1)]);
}

#[test]
fn a_broker_without_the_listener_gets_only_followers_of_a_new_topic() {
    let cluster = listening(MetadataVersion::V14, &[KAFKA, KAFKA, KAFKA, NONE]);
    for replication in 1..=4 {
        let lists = place(&cluster.image, None, 12, replication, 1).unwrap();
        assert!(lists.iter().all(|list| list.len() == replication && list[0] != id(4)), "{lists:?}");
    }
}

#[test]
fn a_person_can_move_a_partition_to_a_broker_without_the_listener() {
    let mut cluster = listening(MetadataVersion::V14, &[KAFKA, KAFKA, NONE]);
    cluster.topic(&[&[1, 3]], &[]);
    let mut fixture = fixture(cluster);
    fixture.agree(Command::OrderReassignment { tp: tp(0), target: Some(ids(&[3])) });
    fixture.carry_on(30_000);
    assert_eq!(fixture.cluster.partition(0).replicas, ids(&[3]));
}

#[test]
fn a_drain_of_leaders_uses_a_broker_without_the_listener_as_the_last_resort() {
    let mut cluster = listening(MetadataVersion::V14, &[KAFKA, KAFKA, NONE, NONE]);
    cluster.topic(&[&[1, 3, 2], &[1, 3, 4]], &[]);
    let mut fixture = fixture(cluster);
    fixture.agree(Command::SetStandby { id: id(1), standby: true });
    fixture.carry_on(30_000);
    assert_eq!(fixture.cluster.partition(0).leader, Some(id(2)));
    assert_eq!(fixture.cluster.partition(1).leader, Some(id(3)));
    assert_eq!(coordinators(&fixture.cluster), [1, 2]);
}

#[test]
fn a_chosen_leader_without_the_listener_stays_until_it_is_drained() {
    let mut cluster = listening(MetadataVersion::V14, &[KAFKA, KAFKA, NONE]);
    cluster.topic(&[&[3, 1, 2]], &[]);
    cluster.apply(Command::SetPlacementRule { partitions: vec![tp(0)], rule: PlacementRule::Manual });
    cluster.apply(to(0, 3));
    let mut fixture = fixture(cluster);
    fixture.carry_on(30_000);
    assert_eq!(fixture.cluster.partition(0).leader, Some(id(3)));
    fixture.agree(Command::SetStandby { id: id(3), standby: true });
    fixture.carry_on(30_000);
    assert_eq!(fixture.cluster.partition(0).leader, Some(id(1)));
}
