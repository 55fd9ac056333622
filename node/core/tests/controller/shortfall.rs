//! The reasons that the status gives. The judge of `sim/walks` checks those that its histories can cause.

use crate::common::{Cluster, id, ids, tp};
use std::collections::BTreeSet;
use strandline_core::controller::shortfall::{Reason, shortfalls};
use strandline_metadata::balancing::Balancing;
use strandline_metadata::{Command, MetadataVersion};

/// One partition on the first three of four brokers, which has two replicas in one rack.
fn crowded() -> Cluster {
    let mut cluster = super::racked(&[Some("a"), Some("a"), Some("b"), Some("c")]);
    cluster.apply(Command::SetMetadataVersion { version: MetadataVersion::LATEST });
    cluster.topic(&[&[1, 2, 3]], &[]);
    cluster
}

fn reasons(cluster: &Cluster, balancing: Balancing, suspended: &[u64]) -> Vec<(Reason, Vec<u64>)> {
    let voters: BTreeSet<_> = ids(&[1, 3, 4]).into_iter().collect();
    let found = shortfalls(&cluster.image, &voters, balancing, &ids(suspended).into_iter().collect());
    assert!(found.iter().all(|shortfall| shortfall.partitions == [tp(0)]), "{found:?}");
    found
        .iter()
        .map(|shortfall| (shortfall.reason, shortfall.nodes.iter().map(|id| id.0).collect()))
        .collect()
}

#[test]
fn a_poor_spread_is_a_shortfall_only_if_balancing_will_not_mend_it() {
    let mut cluster = crowded();
    assert_eq!(reasons(&cluster, Balancing::On, &[]), []);
    assert_eq!(reasons(&cluster, Balancing::Paused, &[]), [(Reason::NotBalancing, vec![])]);
    cluster.apply(Command::SetCordoned { id: id(4), cordoned: true });
    assert_eq!(reasons(&cluster, Balancing::Off, &[]), [(Reason::Cordoned, vec![4])]);
}

#[test]
fn a_cordon_is_no_reason_while_another_node_is_free() {
    let mut cluster = crowded();
    cluster.join(5, Some("c"));
    cluster.apply(Command::SetCordoned { id: id(5), cordoned: true });
    cluster.fence(2);
    cluster.unfence(2);
    assert_eq!(reasons(&cluster, Balancing::On, &[]), []);
}

#[test]
fn a_node_that_is_down_is_a_shortfall_only_if_it_is_never_replaced() {
    let mut cluster = crowded();
    cluster.fence(2);
    assert_eq!(reasons(&cluster, Balancing::On, &[]), []);
    assert_eq!(reasons(&cluster, Balancing::On, &[2]), [(Reason::Suspended, vec![2])]);
}
