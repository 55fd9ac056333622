//! Guarantees of the server-side assignors, checked on random groups.

use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use strandline_core::group::consumer::assignor::{Assignee, AssignmentInput, Assignor};
use strandline_metadata::Partitions;
use strandline_metadata::command::tp;
use strandline_record::{TopicId, TopicPartition};
use uuid::Uuid;

type Assignments = BTreeMap<Arc<str>, Partitions>;

fn topic(n: usize) -> TopicId {
    TopicId(Uuid::from_u128(n as u128))
}

fn input(counts: &[i32], subscriptions: &[BTreeSet<usize>]) -> AssignmentInput {
    let members = subscriptions.iter().enumerate().map(|(n, subscribed)| {
        let of = subscribed.iter().filter(|t| **t < counts.len()).map(|t| topic(*t)).collect();
        (format!("m{n:02}").into(), Assignee { subscribed: Arc::new(of), ..Assignee::default() })
    });
    AssignmentInput {
        topics: counts.iter().enumerate().map(|(n, count)| (topic(n), *count)).collect(),
        members: members.collect(),
    }
}

fn equal(counts: &[i32], members: usize) -> AssignmentInput {
    input(counts, &vec![(0..counts.len()).collect(); members])
}

/// The input for the next assignment after this one.
fn after(mut input: AssignmentInput, assigned: &Assignments) -> AssignmentInput {
    for (id, member) in &mut input.members {
        member.previous = assigned.get(id).cloned().unwrap_or_default();
    }
    input
}

fn loads(assigned: &Assignments) -> Vec<usize> {
    assigned.values().map(Partitions::len).collect()
}

fn moved(before: &Assignments, now: &Assignments) -> usize {
    now.iter()
        .map(|(id, has)| has.iter().filter(|tp| before.get(id).is_none_or(|had| !had.contains(tp))).count())
        .sum()
}

/// Checks that every partition with a subscriber has one owner, which subscribes to it, and that every member
/// has an entry.
fn check(input: &AssignmentInput, assigned: &Assignments) {
    assert!(assigned.keys().eq(input.members.keys()));
    let mut owners: BTreeSet<TopicPartition> = BTreeSet::new();
    for (id, has) in assigned {
        for tp in has.iter() {
            assert!(owners.insert(tp), "{tp} has two owners");
            assert!(input.members[id].subscribed.contains(&tp.topic), "{id} did not ask for {tp}");
        }
    }
    let wanted: usize = input
        .topics
        .iter()
        .filter(|(id, _)| input.members.values().any(|m| m.subscribed.contains(id)))
        .map(|(_, count)| *count as usize)
        .sum();
    assert_eq!(owners.len(), wanted);
}

/// Checks that no member can pass a partition to one with two fewer.
fn check_no_improving_move(input: &AssignmentInput, assigned: &Assignments) {
    for (giver, has) in assigned {
        for (topic, _) in has.by_topic() {
            for (taker, other) in
                assigned.iter().filter(|(id, _)| input.members[*id].subscribed.contains(&topic))
            {
                assert!(has.len() < other.len() + 2, "{giver} could give of {topic} to {taker}");
            }
        }
    }
}

fn counts() -> impl Strategy<Value = Vec<i32>> {
    prop::collection::vec(1_i32..12, 0..6)
}

fn subscriptions() -> impl Strategy<Value = Vec<BTreeSet<usize>>> {
    prop::collection::vec(prop::collection::btree_set(0_usize..6, 0..5), 0..8)
}

proptest! {
    #[test]
    fn every_partition_goes_to_exactly_one_subscriber(counts in counts(), subscriptions in subscriptions()) {
        let input = input(&counts, &subscriptions);
        for assignor in Assignor::ALL {
            let assigned = assignor.assign(&input);
            check(&input, &assigned);
            let again = assignor.assign(&input);
            prop_assert_eq!(assigned, again);
        }
    }

    #[test]
    fn uniform_is_balanced_within_one_if_all_subscribe_alike(counts in counts(), members in 1_usize..9) {
        let input = equal(&counts, members);
        let loads = loads(&Assignor::Uniform.assign(&input));
        prop_assert!(loads.iter().max().unwrap() - loads.iter().min().unwrap() <= 1, "{:?}", loads);
    }

    #[test]
    fn uniform_leaves_no_path_that_would_improve_the_balance(
        counts in counts(),
        first in subscriptions(),
        second in subscriptions(),
    ) {
        // Start without an assignment, then change the subscriptions.
        let before = input(&counts, &first);
        let assigned = Assignor::Uniform.assign(&before);
        check_no_improving_move(&before, &assigned);
        let now = after(input(&counts, &second), &assigned);
        let assigned = Assignor::Uniform.assign(&now);
        check(&now, &assigned);
        check_no_improving_move(&now, &assigned);
    }

    #[test]
    fn uniform_moves_nothing_when_nothing_changed(counts in counts(), subscriptions in subscriptions()) {
        let input = input(&counts, &subscriptions);
        let assigned = Assignor::Uniform.assign(&input);
        prop_assert_eq!(&Assignor::Uniform.assign(&after(input, &assigned)), &assigned);
    }

    #[test]
    fn when_a_member_leaves_only_its_partitions_move(counts in counts(), members in 2_usize..9, who in 0_usize..9) {
        let input = equal(&counts, members);
        let before = Assignor::Uniform.assign(&input);
        let mut left = after(input, &before);
        let gone = left.members.keys().nth(who % members).unwrap().clone();
        left.members.remove(&gone);
        let now = Assignor::Uniform.assign(&left);
        check(&left, &now);
        prop_assert_eq!(moved(&before, &now), before[&gone].len());
    }

    #[test]
    fn when_a_member_joins_only_its_share_moves(counts in counts(), members in 1_usize..9) {
        let before = Assignor::Uniform.assign(&equal(&counts, members));
        let input = after(equal(&counts, members + 1), &before);
        let now = Assignor::Uniform.assign(&input);
        check(&input, &now);
        let total: usize = loads(&now).iter().sum();
        prop_assert_eq!(moved(&before, &now), total / (members + 1), "{:?} → {:?}", loads(&before), loads(&now));
    }

    #[test]
    fn range_divides_topics_of_equal_size_alike(count in 1_i32..20, topics in 1_usize..5, members in 1_usize..9) {
        let input = equal(&vec![count; topics], members);
        let assigned = Assignor::Range.assign(&input);
        for has in assigned.values() {
            let of: Vec<Vec<i32>> = (0..topics)
                .map(|t| has.iter().filter(|tp| tp.topic == topic(t)).map(|tp| tp.partition.0).collect())
                .collect();
            prop_assert!(of.iter().all(|numbers| *numbers == of[0]), "co-partitioned");
            prop_assert!(of[0].windows(2).all(|pair| pair[1] == pair[0] + 1), "one range");
            let each = count as usize / members;
            prop_assert!((each..=each + 1).contains(&of[0].len()));
        }
    }
}

#[test]
fn uniform_moves_partitions_through_a_third_member_if_no_direct_move_helps() {
    // m0 has all of topic 0 and shares it with m1; m1 shares topic 1 with m2, which has nothing.
    let mut input = input(&[2, 4], &[[0].into(), [0, 1].into(), [1].into()]);
    let with = |topic_n: usize, numbers: &[i32]| -> Partitions {
        numbers.iter().map(|n| tp(topic(topic_n), *n)).collect()
    };
    input.members.get_mut("m00").unwrap().previous = with(0, &[0, 1]);
    input.members.get_mut("m01").unwrap().previous = with(1, &[0, 1, 2, 3]);
    let assigned = Assignor::Uniform.assign(&input);
    assert_eq!(loads(&assigned), [2, 2, 2]);
    assert_eq!(assigned["m00"], with(0, &[0, 1]), "what need not move does not");

    input.topics.insert(topic(0), 4);
    input.members.get_mut("m00").unwrap().previous = with(0, &[0, 1, 2, 3]);
    input.members.get_mut("m01").unwrap().previous = with(1, &[0, 1]);
    input.topics.insert(topic(1), 2);
    let assigned = Assignor::Uniform.assign(&input);
    assert_eq!(loads(&assigned), [2, 2, 2], "topic 0 to m1, topic 1 on to m2");
}

#[test]
fn a_static_member_gets_its_ranges_whatever_its_member_id() {
    let order = |ids: [&str; 2]| {
        let members = ids.iter().zip(["i0", "i1"]).map(|(id, instance)| {
            let subscribed = Arc::new(BTreeSet::from([topic(0)]));
            let assignee = Assignee { instance_id: Some(instance.into()), subscribed, ..Assignee::default() };
            (Arc::from(*id), assignee)
        });
        let input = AssignmentInput { topics: [(topic(0), 4)].into(), members: members.collect() };
        let assigned = Assignor::Range.assign(&input);
        ids.map(|id| assigned[id].iter().map(|tp| tp.partition.0).collect::<Vec<_>>())
    };
    assert_eq!(order(["a", "b"]), [vec![0, 1], vec![2, 3]]);
    assert_eq!(order(["z", "b"]), [vec![0, 1], vec![2, 3]]);
}
