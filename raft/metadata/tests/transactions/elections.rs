//! Transactions in a partition that has an unclean election.

use super::Client;
use crate::common::{World, create_topic, id};
use strandline_metadata::transactions::TransactionFlow::Explicit;
use strandline_metadata::transactions::{EndReason, TransactionRejection};
use strandline_metadata::{Command, Election, MetadataVersion, Response};
use strandline_record::TransactionOutcome::{Aborted, Committed};

#[test]
fn an_unclean_election_aborts_the_open_transactions_of_its_partition() {
    for (version, recovers) in
        [(MetadataVersion::V8, false), (MetadataVersion::V8, true), (MetadataVersion::V7, true)]
    {
        let mut world = World::with_version(version, 2);
        let configs = [("unclean.leader.election.enable", "true"), ("min.insync.replicas", "1")];
        world.apply(create_topic("events", &[&[1, 2], &[1, 2]], &configs));
        let [here, elsewhere] = ["here", "elsewhere"].map(|id| Client::start(&mut world, id, Explicit));
        world.accepted(here.add(&[0, 1]));
        world.accepted(elsewhere.add(&[1]));
        world.fence(2);
        world.fence(1);
        world.unfence(2);
        let tp = world.tp();
        let partition_epoch = world.partition().partition_epoch;
        let broker_epoch = world.epoch(2);
        let elected = world.apply(match recovers {
            true => {
                Command::RecoverPartition { tp, partition_epoch, leader: id(2), broker_epoch, ordered: true }
            }
            false => Command::ElectLeader { tp, kind: Election::Unclean },
        });
        assert!(matches!(elected, Response::Partition(_)), "{elected:?}");
        if version == MetadataVersion::V7 {
            world.accepted(here.end(Committed));
            continue;
        }
        assert_eq!([world.markers(0), world.markers(1)], [[(1, 1, Aborted)]; 2]);
        assert_eq!(world.refused(here.end(Committed)), TransactionRejection::Aborted(EndReason::Election));
        world.accepted(elsewhere.end(Committed));
    }
}
