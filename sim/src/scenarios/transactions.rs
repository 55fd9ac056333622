//! Transactions whose requests arrive late, and whose leaders fail between the outcome and its markers.

use super::Scenario;
use super::common::{ms, nodes_except, not_provoked, seconds, short_replica_lag, small_cluster};
use crate::harness::Harness;
use crate::harness::controls::host;
use crate::history::Tp;
use crate::invariants::batch::Marker;
use crate::invariants::i34_nothing_hangs::{batches_of, open_in};
use crate::run_plan::RunPlan;
use crate::workload::transactions::{BALANCES, Mishaps, NAME, ProducerKind, SecondTopic, TransactionPlan};
use crate::world::Failure;
use strandline_storage::disk::sim::UnsyncedData;

/// Three nodes, a writer of each kind, and little other work.
fn transactional(plan: &mut RunPlan, mishaps: Mishaps) -> &mut TransactionPlan {
    small_cluster(plan, 3, 1);
    (plan.readers, plan.members) = (0, 0);
    plan.overrides.producer = |_, plan| plan.pause = ms(50);
    let transactions = plan.use_transactions();
    transactions.writers = vec![ProducerKind::Older, ProducerKind::Version2, ProducerKind::Sdk];
    (transactions.mishaps, transactions.new_ids) = (mishaps, false);
    transactions.second_topic = SecondTopic::Compacted;
    transactions
}

fn some_aborts() -> Mishaps {
    Mishaps { abort: 0.3, ..Mishaps::default() }
}

/// The nodes whose log of `tp` has this marker.
fn holders(harness: &Harness<'_>, tp: &Tp, marker: Marker) -> usize {
    let views = harness.world.views().values();
    views.filter(|view| batches_of(view, tp).iter().any(|batch| batch.marker == Some(marker))).count()
}

/// Waits until the metadata awaits a marker that this many logs have, and returns the leader of its partition.
fn leader_with_unconfirmed_marker(harness: &mut Harness<'_>, copies: usize) -> Result<Option<u64>, Failure> {
    let mut leader = None;
    harness.wait(seconds(5), |harness| {
        let agreed = harness.agreed();
        let mut closing = agreed.transactions.closing.iter();
        let found = closing.find(|(tp, marker)| holders(harness, tp, *marker) == copies);
        leader = found.and_then(|(tp, _)| harness.leader_of(tp));
        leader.is_some()
    })?;
    Ok(leader)
}

/// Kills a leader while this many logs have one of its unconfirmed markers, and lets another one take over.
fn fail_over(harness: &mut Harness<'_>, copies: usize) -> Result<bool, Failure> {
    let Some(leader) = leader_with_unconfirmed_marker(harness, copies)? else { return Ok(false) };
    harness.lose_power(leader, UnsyncedData::Random);
    let is_fenced =
        |harness: &Harness<'_>| harness.agreed().brokers.get(&leader).is_some_and(|one| one.fenced);
    let has_moved = harness.wait(seconds(15), is_fenced)?;
    harness.run_for(seconds(1))?;
    Ok(has_moved)
}

pub const LATE_TRANSACTION: Scenario = Scenario {
    name: "late-transaction",
    hazard: 33,
    about: "batches and requests to end arrive after their transaction, and fenced producers go on, while one node \
        after another learns of outcomes late",
    setup: |plan| {
        transactional(plan, Mishaps { abort: 0.1, rival: 0.1, late: 0.5, ..Mishaps::default() });
    },
    script: |harness| {
        harness.run_for(seconds(3))?;
        for id in harness.world.node_ids() {
            let others = nodes_except(harness, &[id]);
            let slow: Vec<_> =
                others.iter().map(|other| harness.slow_link(&host(id), &host(*other), ms(30))).collect();
            harness.run_for(seconds(3))?;
            slow.into_iter().for_each(|fault| harness.repair(fault));
            // The node applies the end of one transaction together with the start of the next.
            let slow = harness.slow_disk(id, ms(30));
            harness.run_for(seconds(2))?;
            harness.repair(slow);
        }
        match harness.work.transactions_late >= 10 && harness.work.transactions_committed >= 10 {
            true => Ok(()),
            false => {
                Err(not_provoked(&format!("too few requests were late or committed: {:?}", harness.work)))
            }
        }
    },
};

pub const TORN_TRANSACTION: Scenario = Scenario {
    name: "torn-transaction",
    hazard: 51,
    about: "a leader loses power after the outcome of a transaction was agreed, and before its marker is replicated",
    setup: |plan| {
        transactional(plan, Mishaps { abandon: 0.02, ..some_aborts() });
    },
    script: |harness| {
        [0, 1, 0].into_iter().try_for_each(|copies| {
            harness.provoke(4, "a leader failed before its marker was replicated", |harness| {
                fail_over(harness, copies)
            })
        })
    },
};

pub const HANGING_TRANSACTION: Scenario = Scenario {
    name: "hanging-transaction",
    hazard: 52,
    about: "an unclean election brings back records of a transaction without its marker, and their producer is gone",
    setup: |plan| {
        let transactions = transactional(plan, some_aborts());
        (transactions.second_topic, transactions.new_ids) = (SecondTopic::Fragile, true);
        plan.overrides.node = |config| {
            short_replica_lag(config);
            // A replica on the third node would keep the marker.
            config.replica_replace_after = seconds(900);
        };
    },
    script: |harness| harness.provoke(6, "a marker was lost after its confirmation", lose_marker),
};

fn lose_marker(harness: &mut Harness<'_>) -> Result<bool, Failure> {
    let tp = Tp::new(BALANCES, 0);
    let Some(leader) = harness.leader_of(&tp) else { return Ok(false) };
    let Some(follower) = harness.partition(&tp).replicas.iter().copied().find(|id| *id != leader) else {
        return Ok(false);
    };
    let has_open = |harness: &Harness<'_>| {
        let Some(view) = harness.world.views().get(&follower) else { return false };
        let flushed_end = view.replicas.get(&tp).map_or(0, |replica| replica.flushed_end);
        open_in(&batches_of(view, &tp)).values().any(|first| *first < flushed_end)
    };
    if !harness.wait(seconds(5), has_open)? {
        return Ok(false);
    }
    harness.crash(follower);
    // The writers come back with other ids, so no later transaction ends this one in the log.
    for client in harness.world.client_names().iter().filter(|name| name.starts_with(NAME)) {
        harness.crash_client(client);
    }
    let is_forgotten = |harness: &Harness<'_>| harness.agreed().transactions == Default::default();
    if !harness.wait(seconds(30), is_forgotten)? {
        return Ok(false);
    }
    let before = harness.partition(&tp).unclean_epoch;
    harness.crash(leader);
    harness.start(follower);
    harness.wait(seconds(30), |harness| {
        harness.leader_of(&tp) == Some(follower) && harness.partition(&tp).unclean_epoch > before
    })
}

pub const ABORTED_READ: Scenario = Scenario {
    name: "aborted-read",
    hazard: 53,
    about: "half of the transactions are aborted, in small and compacted segments, and readers go back into them while \
        one node after another loses power",
    setup: |plan| {
        transactional(plan, Mishaps { abort: 0.5, stall: 0.01, ..Mishaps::default() }).timeout = seconds(2);
    },
    script: |harness| {
        for id in harness.world.node_ids() {
            harness.run_for(seconds(4))?;
            harness.lose_power(id, UnsyncedData::Random);
            harness.run_for(seconds(1))?;
            harness.settle()?;
        }
        match harness.work.transactions_aborted >= 20 && harness.work.committed_read >= 100 {
            true => Ok(()),
            false => Err(not_provoked(&format!("too few aborts or reads: {:?}", harness.work))),
        }
    },
};

pub const STALE_MARKER: Scenario = Scenario {
    name: "stale-marker",
    hazard: 54,
    about: "a leader loses power after its marker was replicated and before it was confirmed; the next leader must not \
        write it again",
    setup: |plan| {
        transactional(plan, some_aborts());
    },
    script: |harness| {
        (0..3).try_for_each(|_| {
            harness.provoke(4, "a leader failed before its marker was confirmed", |harness| {
                fail_over(harness, 3)
            })
        })
    },
};
