//! Random members, losses, time-outs and failovers of a group of the consumer protocol (KIP-848), under two
//! brokers that both always believe that they are the coordinator (hazards 27 to 29, 31; I14, I15).
//!
//! Checked after every step: a partition has at most one owner; a client whose commits would be accepted
//! consumes only its agreed partitions; members learn only agreed state; epochs never decrease. Then the
//! faults stop, and the group must converge.

use crate::group_world::chaos::{self, Protocol};
use crate::group_world::consumer::*;
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use strandline_core::group::consumer::*;
use strandline_core::group::*;
use strandline_metadata::{CommitMember, ConsumerGroup, ConsumerMember, Partitions, Rejection};
use strandline_record::{Generation, TopicPartition};

const SESSION_MS: u32 = 6_000;
const REBALANCE_MS: u32 = 8_000;
const HEARTBEAT_MS: u64 = 1_000;
/// Time for the session of a dead member, an unconfirmed revocation, and the heartbeats on the way to the
/// target.
const CONVERGE_MS: u64 = 2 * SESSION_MS as u64 + 2 * REBALANCE_MS as u64;

/// A client with at most one outstanding request, as on one connection.
#[derive(Debug)]
struct Client {
    name: usize,
    instance: Option<Arc<str>>,
    /// Number of starts: each process has its own member id.
    starts: usize,
    alive: bool,
    /// Coordinator that the client uses.
    at: usize,
    waiting: Option<PendingRequest>,
    epoch: i32,
    owned: Partitions,
    /// An assignment that the client has received but not applied yet.
    pending: Option<Partitions>,
    /// Whether the next request contains the full state.
    full: bool,
}

#[derive(Clone, Debug)]
struct PendingRequest {
    reply: ReplyId,
    sent_to: usize,
    epoch: i32,
}

impl Client {
    fn member_id(&self) -> Arc<str> {
        format!("c{}-{}", self.name, self.starts).into()
    }

    /// The client has lost its membership and all its partitions.
    fn drop_all(&mut self) {
        self.epoch = JOIN_EPOCH;
        self.owned = Partitions::default();
        self.pending = None;
    }

    fn restart(&mut self) {
        self.starts += 1;
        self.waiting = None;
        self.drop_all();
    }
}

type AgreedMember = (Arc<str>, i32, Vec<TopicPartition>);

/// Every epoch and assignment of a member that was ever agreed.
type Record = BTreeSet<AgreedMember>;

type Chaos = chaos::Chaos<ConsumerGroupState, Client, Record>;

fn agreed_member(id: &Arc<str>, epoch: i32, assigned: &Partitions) -> AgreedMember {
    (id.clone(), epoch, assigned.iter().collect())
}

fn chaos(clients: usize) -> Chaos {
    let mut world = World::with_topics(&[("a", 3), ("b", 2)]);
    world.limits.propose_retry_ms = 700;
    world.limits.session_timeout_ms = SESSION_MS;
    let clients = (0..clients).map(|name| Client {
        name,
        instance: (name % 3 == 2).then(|| format!("instance-{name}").into()),
        starts: 0,
        alive: true,
        at: 0,
        waiting: None,
        epoch: JOIN_EPOCH,
        owned: Partitions::default(),
        pending: None,
        full: true,
    });
    Chaos::new(world, clients)
}

impl Protocol<ConsumerGroup> for Chaos {
    fn act(&mut self, i: usize, n: usize) {
        if !self.clients[i].alive {
            return;
        }
        if let Some(waiting) = self.clients[i].waiting.clone() {
            if self.orphaned.remove(&waiting.reply) {
                self.clients[i].give_up();
            } else if let Some(response) = self.world.take(waiting.reply) {
                self.clients[i].waiting = None;
                self.hear(i, response, waiting.epoch);
            }
            return;
        }
        match n % 4 {
            // The client takes a while to apply a new assignment.
            0 if self.clients[i].pending.is_some() => {
                let client = &mut self.clients[i];
                client.owned = client.pending.take().expect("checked");
            }
            1 if !self.clients[i].owned.is_empty() => self.commit(i, n / 4),
            _ => self.beat(i, n),
        }
    }

    fn disturb(&mut self, kind: u8, client: usize, n: usize) {
        match kind {
            50 => self.grow(n % 2),
            59 => self.clients[client].give_up(),
            60 if n.is_multiple_of(3) => {
                let to = n / self.clients.len() % 2;
                self.clients[client].move_to(to);
            }
            60 => self.clients.iter_mut().for_each(|c| c.move_to(n % 2)),
            61 if self.clients[client].alive && !n.is_multiple_of(3) => {}
            61 => self.crash_or_return(client),
            _ => self.leave(client, n),
        }
    }

    fn outstanding(&self, i: usize) -> Option<(ReplyId, usize)> {
        self.clients[i].waiting.as_ref().map(|waiting| (waiting.reply, waiting.sent_to))
    }

    /// Checks that every client that could commit consumes only its agreed partitions. (A removed member may
    /// not know of its removal yet, but its commits are refused.)
    fn check(&mut self) {
        let Some(group) = self.world.agreed() else { return };
        for client in &mut self.clients {
            let Some(member) = group.members.get(&client.member_id()) else { continue };
            if member.epoch.0 == client.epoch && !member.away {
                let stranger = client.owned.iter().find(|tp| !member.owned().any(|owned| owned == *tp));
                assert_eq!(stranger, None, "{} consumes another's", client.member_id());
            }
        }
    }

    fn check_agreed(&mut self, before: Option<&ConsumerGroup>, group: &ConsumerGroup) {
        group.check().unwrap();
        if let Some(before) = before {
            assert!(group.epoch >= before.epoch && group.version > before.version);
            for (id, member) in &before.members {
                assert!(group.members.get(id).is_none_or(|m| m.epoch >= member.epoch));
            }
        }
        for (id, member) in &group.members {
            self.record.insert(agreed_member(id, member.epoch.0, &member.assigned));
        }
    }

    fn check_commit(group: &ConsumerGroup, member: &CommitMember, tp: TopicPartition) {
        assert!(
            group.members[&member.member_id].owned().any(|owned| owned == tp),
            "accepted from the owner only"
        );
    }

    fn check_rejection(rejection: &Rejection) {
        assert!(
            matches!(rejection, Rejection::StaleGroupVersion(_)),
            "a coordinator proposes nothing that contradicts itself: {rejection}"
        );
    }
}

impl Chaos {
    /// Number of partitions of topic a.
    fn partitions(&self) -> i32 {
        self.world.image.topics[&topic("a")].partitions
    }

    fn beat(&mut self, i: usize, n: usize) {
        let client = &self.clients[i];
        let full = client.full || client.epoch == JOIN_EPOCH || n.is_multiple_of(5);
        // Every second client does not subscribe to topic b.
        let topics: &[&str] = if i.is_multiple_of(2) { &["a", "b"] } else { &["a"] };
        let mut request = match full {
            true => HeartbeatRequest { epoch: client.epoch, ..join(&client.member_id(), topics) },
            false => plain(&client.member_id(), client.epoch),
        };
        // Once it has joined, a static member may omit its instance id.
        let omits = client.epoch != JOIN_EPOCH && n.is_multiple_of(7);
        request.instance_id = client.instance.clone().filter(|_| !omits);
        request.rebalance_timeout_ms = request.rebalance_timeout_ms.map(|_| REBALANCE_MS);
        if full || n.is_multiple_of(2) {
            // The client reports the partitions that it consumes and has not given up yet.
            request.owned = Some(client.owned.clone());
        }
        self.send(i, request);
    }

    fn send(&mut self, i: usize, request: HeartbeatRequest) {
        let at = self.clients[i].at;
        let epoch = request.epoch;
        let reply = self.world.beat(at, request);
        self.clients[i].waiting = Some(PendingRequest { reply, sent_to: at, epoch });
        self.clients[i].full = false;
    }

    fn hear(&mut self, i: usize, response: HeartbeatResult, asked_at: i32) {
        let client = &mut self.clients[i];
        match response {
            Ok(response) if response.epoch < JOIN_EPOCH => {
                assert_eq!(response.epoch, asked_at, "it leaves as it said");
            }
            Ok(response) => {
                assert_eq!(*response.member_id, *client.member_id());
                assert!(response.epoch >= asked_at, "a member's epoch does not go back");
                client.epoch = response.epoch;
                if let Some(assignment) = response.assignment {
                    let received = agreed_member(&response.member_id, response.epoch, &assignment);
                    assert!(self.record.contains(&received), "the coordinator never agreed to {received:?}");
                    client.pending = Some(assignment);
                }
            }
            Err(GroupError::NotCoordinator) => {
                client.at = 1 - client.at;
                client.full = true;
            }
            Err(GroupError::FencedMemberEpoch | GroupError::UnknownMemberId) => client.drop_all(),
            Err(GroupError::UnreleasedInstanceId) => client.full = true,
            Err(GroupError::FencedInstanceId) => client.restart(),
            Err(other) => panic!("{other:?}"),
        }
    }

    fn commit(&mut self, i: usize, n: usize) {
        let client = &self.clients[i];
        let owned: Vec<_> = client.owned.iter().collect();
        let member = CommitMember { generation: Generation(client.epoch), member_id: client.member_id() };
        self.commits.push((member, owned[n % owned.len()]));
    }

    /// Adds a partition to the topic; one of the coordinators learns of it now.
    fn grow(&mut self, coordinator: usize) {
        if self.partitions() < 6 {
            self.world.set_topic("a", self.partitions() + 1);
        }
        self.world.tell_topics(coordinator);
    }

    fn crash_or_return(&mut self, i: usize) {
        let client = &mut self.clients[i];
        client.alive = !client.alive;
        client.restart();
        client.full = true;
    }

    fn leave(&mut self, i: usize, n: usize) {
        let client = &self.clients[i];
        if client.epoch == JOIN_EPOCH || !client.alive || client.waiting.is_some() {
            return;
        }
        let epoch = if client.instance.is_some() && n.is_multiple_of(2) {
            LEAVE_TEMPORARILY_EPOCH
        } else {
            LEAVE_EPOCH
        };
        let request =
            HeartbeatRequest { instance_id: client.instance.clone(), ..plain(&client.member_id(), epoch) };
        // The client has stopped consuming before it reports that.
        self.clients[i].drop_all();
        self.send(i, request);
        self.clients[i].alive = false;
    }

    /// Stops the faults. Returns the milliseconds until every member has its share.
    fn converge(&mut self) -> u64 {
        for client in &mut self.clients {
            client.give_up();
            client.at = 0;
        }
        self.world.proposals.clear();
        self.show(0, usize::MAX / 2);
        let started = self.world.now_ms;
        loop {
            for _ in 0..20 {
                for i in 0..self.clients.len() {
                    // A response, the reaction to it, and the next request.
                    for n in [2, 0, 2] {
                        self.act(i, n);
                        self.clients[i].at = 0;
                    }
                }
                while !self.world.proposals.is_empty() {
                    self.apply_proposal(1, false);
                    self.show(0, usize::MAX / 2);
                    self.check();
                }
            }
            self.world.tell_topics(0);
            if self.is_converged() {
                return self.world.now_ms - started;
            }
            assert!(
                self.world.now_ms - started <= 4 * CONVERGE_MS,
                "it does not converge: {}; {:?}",
                self.world.summary(),
                self.clients.iter().filter(|c| c.alive).collect::<Vec<_>>(),
            );
            self.world.advance(HEARTBEAT_MS);
        }
    }

    fn is_converged(&self) -> bool {
        let alive: BTreeMap<_, _> =
            self.clients.iter().filter(|c| c.alive).map(|c| (c.member_id(), c)).collect();
        let Some(group) = self.world.agreed() else { return alive.is_empty() };
        let settled = |(id, member): (&Arc<str>, &Arc<ConsumerMember>)| {
            alive.get(id).is_some_and(|c| {
                c.owned == member.assigned && c.epoch == member.epoch.0 && member.is_at(group.target_epoch)
            })
        };
        let wanted = match (alive.is_empty(), alive.values().any(|c| c.name.is_multiple_of(2))) {
            (true, _) => 0,
            (false, true) => self.partitions() as usize + 2,
            (false, false) => self.partitions() as usize,
        };
        group.members.len() == alive.len()
            && group.members.iter().all(settled)
            && group.owners().unwrap().len() == wanted
    }
}

impl Client {
    fn give_up(&mut self) {
        if self.waiting.take().is_some() {
            self.full = true;
        }
    }

    fn move_to(&mut self, coordinator: usize) {
        self.give_up();
        self.at = coordinator;
        self.full = true;
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, ..ProptestConfig::default() })]

    #[test]
    fn a_group_keeps_its_invariants_under_two_coordinators_and_converges_without_faults(
        clients in 1..6usize,
        steps in prop::collection::vec((any::<u8>(), 0..256usize), 0..400),
    ) {
        let mut chaos = chaos(clients);
        for (kind, n) in steps {
            chaos.step(kind, n);
        }
        let took = chaos.converge();
        prop_assert!(took <= CONVERGE_MS, "converged only after {took} ms");
    }
}

#[test]
fn the_random_walk_reaches_the_interesting_states() {
    let mut chaos = chaos(5);
    chaos.take_fixed_steps();
    let groups = || chaos.views.iter().flatten();
    let epochs = groups().map(|g| g.epoch).collect::<BTreeSet<_>>().len();
    let revoking = groups().filter(|g| g.members.values().any(|m| !m.revoking.is_empty())).count();
    let away = groups().filter(|g| g.members.values().any(|m| m.away)).count();
    let stable = groups().filter(|g| g.members.len() > 1 && g.is_stable()).count();
    assert!(epochs > 100 && revoking > 50 && away > 20 && stable > 30, "{epochs} {revoking} {away} {stable}");
    assert!(chaos.accepted_commits > 20, "{} commits", chaos.accepted_commits);
    chaos.converge();
}
