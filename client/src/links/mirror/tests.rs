//! Runs the plans against a model of two clusters with one topic.

use super::plan::{self, Claims, Plan, TopicPair};
use std::collections::BTreeSet;
use strandline_wire::v1::LinkTopicState::{self, Closing, Copying, Open, Returning};
use strandline_wire::v1::{LinkPartitionInfo, LinkTopicInfo, MirrorStep};

fn topic(state: LinkTopicState, version: u64, end: i64) -> LinkTopicInfo {
    let partition = LinkPartitionInfo {
        leader: Some(1),
        log_end: end,
        high_watermark: end,
        settled: true,
        joined: true,
        behind_ms: Some(0),
        ..Default::default()
    };
    let name = "orders".to_owned();
    let partitions = vec![partition];
    LinkTopicInfo { name, state: state.into(), version, partitions, ..Default::default() }
}

fn pair(local: LinkTopicInfo, remote: LinkTopicInfo) -> Vec<TopicPair> {
    vec![TopicPair { name: local.name.clone(), local: Some(local), remote: Some(remote) }]
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Side {
    state: LinkTopicState,
    version: u64,
    end: i64,
}

/// A switch towards one side.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Switch {
    claim: Option<u64>,
    /// The request under way: side, version, state, and the claim that it earns.
    request: Option<(usize, u64, LinkTopicState, Option<u64>)>,
    has_ended: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct World {
    sides: [Side; 2],
    switches: [Switch; 2],
    acknowledged: i64,
}

impl World {
    /// The switch towards `own` looks at both sides, or its request arrives.
    fn advance(mut self, own: usize) -> World {
        let switch = &mut self.switches[own];
        let other = 1 - own;
        if let Some((side, version, state, claim)) = switch.request.take() {
            let side = &mut self.sides[side];
            if side.version == version {
                (side.state, side.version, switch.claim) = (state, version + 1, claim.or(switch.claim));
            }
            return self;
        }
        let info = |side: Side| topic(side.state, side.version, side.end);
        let claims: Claims = switch.claim.map(|claim| ("orders".to_owned(), claim)).into_iter().collect();
        let send =
            |side, steps: &[MirrorStep], claim| Some((side, steps[0].version, steps[0].state(), claim));
        match plan::switch(&pair(info(self.sides[own]), info(self.sides[other])), &claims) {
            Plan::Done(_) => switch.has_ended = true,
            Plan::Refuse(reason) => panic!("{reason}: {self:?}"),
            Plan::Wait(_) => {}
            Plan::Local(steps) | Plan::Open(steps) => switch.request = send(own, &steps, None),
            Plan::Remote(steps, claims) => switch.request = send(other, &steps, claims.into_values().next()),
        }
        self
    }

    /// A client writes to `own`, or `own` copies.
    fn work(mut self, own: usize) -> World {
        match self.sides[own].state {
            Open if self.acknowledged < 2 => {
                self.sides[own].end += 1;
                self.acknowledged += 1;
            }
            Copying | Closing => self.sides[own].end = self.sides[1 - own].end,
            _ => {}
        }
        self
    }
}

#[test]
fn opposite_switches_never_open_both_sides_or_lose_a_record_and_either_can_be_repeated() {
    let sides = [Open, Copying].map(|state| Side { state, version: 0, end: 0 });
    let mut queue = vec![World { sides, switches: Default::default(), acknowledged: 0 }];
    let mut seen = BTreeSet::new();
    while let Some(world) = queue.pop() {
        if world.sides.iter().any(|side| side.version > 6) || !seen.insert(world) {
            continue;
        }
        let open: Vec<_> = world.sides.iter().filter(|side| side.state == Open).collect();
        assert!(open.len() <= 1 && open.iter().all(|side| side.end == world.acknowledged), "{world:?}");
        for own in 0..2 {
            let fresh = World { switches: Default::default(), ..world };
            let repeated = (0..30).fold(fresh, |world, _| world.advance(own).work(own));
            assert_eq!([own, 1 - own].map(|side| repeated.sides[side].state), [Open, Copying], "{world:?}");
            queue.push(world.work(own));
            if !world.switches[own].has_ended {
                queue.push(world.advance(own));
            }
        }
    }
    assert!(seen.len() > 500, "{}", seen.len());
}

#[test]
fn a_switch_closes_nothing_while_the_copy_is_far_behind_or_has_stopped() {
    let mut local = topic(Copying, 1, 0);
    local.partitions[0].behind_ms = Some(60_000);
    let planned = plan::switch(&pair(local.clone(), topic(Open, 1, 9)), &Claims::new());
    assert_eq!(planned, Plan::Wait("topic 'orders' is not ready: partition 0 is 60 s behind".to_owned()));
    local.partitions[0].stopped = "damaged".to_owned();
    let planned = plan::switch(&pair(local, topic(Open, 1, 9)), &Claims::new());
    assert_eq!(planned, Plan::Refuse("topic 'orders' has stopped: damaged".to_owned()));
}

#[test]
fn a_switch_waits_for_records_that_are_not_acknowledged_there() {
    let mut remote = topic(Returning, 2, 9);
    remote.partitions[0].settled = false;
    let claims = Claims::from([("orders".to_owned(), 2)]);
    assert!(matches!(plan::switch(&pair(topic(Closing, 2, 9), remote), &claims), Plan::Wait(_)));
}

#[test]
fn a_rejoin_needs_every_partition_on_the_new_primary() {
    let mut old = topic(Open, 1, 9);
    old.partitions.push(LinkPartitionInfo { partition: 1, ..Default::default() });
    let planned = plan::rejoin(&pair(old, topic(Open, 2, 7)), true);
    assert!(matches!(&planned, Plan::Refuse(reason) if reason.contains("2 partitions here")), "{planned:?}");
}

#[test]
fn only_the_replaced_cluster_rejoins_unless_the_topics_are_named() {
    // The offsets mislead: the promoted cluster was behind the other's own opening.
    let open = |promoted: bool| {
        let mut topic = LinkTopicInfo { promoted, ..topic(Open, 1, 9) };
        topic.partitions[0].opened_at = Some(if promoted { 3 } else { 7 });
        topic
    };
    let sides = |local, remote| pair(open(local), open(remote));
    assert!(matches!(plan::rejoin(&sides(false, true), false), Plan::Local(_)));
    for (local, remote) in [(true, false), (true, true), (false, false)] {
        assert!(matches!(plan::rejoin(&sides(local, remote), false), Plan::Refuse(_)), "{local} {remote}");
        assert!(matches!(plan::rejoin(&sides(local, remote), true), Plan::Local(_)), "{local} {remote}");
    }
    let with_new_topic = [sides(false, false), sides(false, true)].concat();
    assert!(matches!(plan::rejoin(&with_new_topic, false), Plan::Local(steps) if steps.len() == 2));
    assert!(matches!(plan::rejoin(&pair(open(false), topic(Copying, 1, 7)), false), Plan::Refuse(_)));
}

#[test]
fn a_rejoin_ends_the_promotion() {
    let copy = topic(Copying, 1, 7);
    assert!(plan::promote([&copy].into_iter())[0].promoted);
    let promoted = LinkTopicInfo { promoted: true, ..topic(Open, 2, 7) };
    let planned = plan::rejoin(&pair(copy.clone(), promoted), false);
    assert!(matches!(planned, Plan::Remote(steps, _) if steps[0].state() == Open && !steps[0].promoted));
    assert!(matches!(plan::rejoin(&pair(copy, topic(Open, 3, 7)), false), Plan::Done(_)));
}

#[test]
fn only_a_switch_hands_records_over() {
    for (local, remote, expected) in
        [(false, false, vec![9_i64]), (true, false, vec![]), (false, true, vec![])]
    {
        let mut open = LinkTopicInfo { promoted: local, ..topic(Open, 3, 12) };
        open.partitions[0].opened_at = Some(9);
        let closed = LinkTopicInfo { promoted: remote, ..topic(Returning, 2, 9) };
        let planned = plan::switch(&pair(open, closed), &Claims::new());
        assert!(matches!(&planned, Plan::Remote(steps, _) if steps[0].ends == expected), "{planned:?}");
    }
}

#[test]
fn an_old_transaction_does_not_count_as_lag() {
    let mut local = topic(Copying, 1, 4);
    let mut remote = topic(Open, 1, 9);
    (local.partitions[0].behind_ms, remote.partitions[0].stable_end) = (Some(60_000), Some(4));
    assert!(matches!(plan::switch(&pair(local, remote), &Claims::new()), Plan::Local(_)));
}
