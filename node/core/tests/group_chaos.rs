//! Random members, losses, time-outs and failovers, under two brokers that both always believe that they are
//! the coordinator (hazards 27 to 29, 31; I14, I15).
//!
//! Checked after every step: generations increase; a generation has one set of members and one assignment;
//! members learn only agreed state; a partition has at most one owner in a generation; a commit is accepted
//! only from the owner in the agreed generation. Then the faults stop, and the group must converge.

use crate::group_world::chaos::{self, Protocol};
use crate::group_world::classic::*;
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use strandline_core::group::classic::*;
use strandline_core::group::*;
use strandline_metadata::{CommitMember, Group, command::tp};
use strandline_record::{Generation, TopicPartition};

const PARTITIONS: u8 = 5;
const SESSION_MS: u32 = 6_000;
const REBALANCE_MS: u32 = 8_000;
/// Twice the session time-out (hazard 31), and the rebalance time-out that the last expiry may have to wait
/// for.
const CONVERGE_MS: u64 = 2 * SESSION_MS as u64 + REBALANCE_MS as u64;

struct Client {
    instance: Option<Arc<str>>,
    alive: bool,
    /// Coordinator that the client uses.
    at: usize,
    /// Coordinator to which the outstanding request was sent.
    sent_to: usize,
    member_id: Arc<str>,
    generation: i32,
    state: State,
}

#[derive(Clone, PartialEq)]
enum State {
    Out,
    Joining(ReplyId),
    Syncing(ReplyId),
    Member { owned: Vec<u8> },
}

impl Client {
    /// Returns the instance id for a request. With a member id, a static member may omit it.
    fn sent_instance(&self, n: usize) -> Option<Arc<str>> {
        self.instance.clone().filter(|_| self.member_id.is_empty() || !n.is_multiple_of(5))
    }
}

/// The sender of a request, to check its response.
struct Requester {
    member_id: Arc<str>,
    instance: Option<Arc<str>>,
    generation: i32,
}

#[derive(Default)]
struct Record {
    asked: BTreeMap<ReplyId, Requester>,
    /// (generation, partition) → instance or member, from the responses to members.
    owners: BTreeMap<(i32, u8), Arc<str>>,
    /// Number of responses in the world's log that have been checked.
    checked: usize,
}

type Chaos = chaos::Chaos<GroupState, Client, Record>;

fn chaos(clients: usize) -> Chaos {
    let mut world = World::new();
    world.limits.propose_retry_ms = 700;
    let clients = (0..clients).map(|n| Client {
        instance: (n % 3 == 2).then(|| format!("instance-{n}").into()),
        alive: true,
        at: 0,
        sent_to: 0,
        member_id: "".into(),
        generation: -1,
        state: State::Out,
    });
    Chaos::new(world, clients)
}

impl Protocol<Group> for Chaos {
    fn act(&mut self, i: usize, n: usize) {
        if !self.clients[i].alive {
            return;
        }
        match self.clients[i].state.clone() {
            State::Joining(reply) | State::Syncing(reply) if self.orphaned.remove(&reply) => {
                self.clients[i].state = State::Out;
            }
            State::Out => self.join(i, n),
            State::Joining(reply) => match self.world.take(reply) {
                None => {}
                Some(Ok(ClassicResponse::Join(response))) => self.sync(i, response, n),
                Some(Err(error)) => self.refused(i, error),
                Some(other) => panic!("{other:?}"),
            },
            State::Syncing(reply) => match self.world.take(reply) {
                None => {}
                Some(Ok(ClassicResponse::Sync(response))) => {
                    self.clients[i].state = State::Member { owned: response.assignment.to_vec() }
                }
                Some(Err(error)) => self.refused(i, error),
                Some(other) => panic!("{other:?}"),
            },
            State::Member { owned } => self.work(i, &owned, n),
        }
    }

    fn disturb(&mut self, kind: u8, client: usize, n: usize) {
        match kind {
            50 => self.show(n % 2, 1 + n / 2 % 4),
            59 => self.give_up_waiting(client, n.is_multiple_of(3)),
            60 if n.is_multiple_of(3) => self.clients[client].at = n / self.clients.len() % 2,
            60 => self.clients.iter_mut().for_each(|c| c.at = n % 2),
            61 if self.clients[client].alive && !n.is_multiple_of(3) => {}
            61 => self.crash_or_return(client),
            _ if n.is_multiple_of(2) => self.mix_ids(n / 2),
            _ => self.leave(client),
        }
    }

    fn outstanding(&self, i: usize) -> Option<(ReplyId, usize)> {
        let (State::Joining(reply) | State::Syncing(reply)) = self.clients[i].state else { return None };
        Some((reply, self.clients[i].sent_to))
    }

    fn check(&mut self) {
        while let Some((reply, response)) = self.world.log.get(self.record.checked).cloned() {
            self.record.checked += 1;
            match response {
                Err(_) => {}
                Ok(ClassicResponse::Join(response)) => {
                    let mut agreed = self.of_generation(response.generation);
                    assert!(
                        agreed.any(|g| g.members.contains_key(&response.member_id)),
                        "{} was told generation {} without being agreed in it",
                        response.member_id,
                        response.generation
                    );
                }
                Ok(ClassicResponse::Sync(response)) => {
                    let asked = &self.record.asked[&reply];
                    let told = |g: &Arc<Group>| {
                        let part = g.members.get(&asked.member_id);
                        g.assigned && part.is_some_and(|m| m.assignment == response.assignment)
                    };
                    let agreed = self.of_generation(Generation(asked.generation)).any(told);
                    assert!(agreed, "{} was told an assignment that is not agreed", asked.member_id);
                    let who = asked.instance.clone().unwrap_or(asked.member_id.clone());
                    for partition in response.assignment.iter() {
                        let key = (asked.generation, *partition);
                        let owner = self.record.owners.entry(key).or_insert_with(|| who.clone());
                        assert_eq!(*owner, who, "one owner of {partition} in generation {}", key.0);
                    }
                }
            }
        }
    }

    fn check_agreed(&mut self, before: Option<&Group>, group: &Group) {
        let Some(before) = before else { return };
        if before.generation == group.generation {
            assert_eq!(identities(before), identities(group), "one generation, one set of members");
            assert!(
                !before.assigned || assignment(before) == assignment(group),
                "one generation, one assignment"
            );
        } else {
            assert!(group.generation > before.generation, "generations increase");
        }
    }

    fn check_commit(group: &Group, member: &CommitMember, tp: TopicPartition) {
        assert_eq!(group.generation, member.generation, "accepted in the agreed generation only");
        let owned = &group.members[&member.member_id].assignment;
        assert!(owned.contains(&(tp.partition.0 as u8)), "accepted from the owner only");
    }
}

impl Chaos {
    fn join(&mut self, i: usize, n: usize) {
        let client = &self.clients[i];
        let request = JoinRequest {
            instance_id: client.sent_instance(n),
            session_timeout_ms: SESSION_MS,
            rebalance_timeout_ms: REBALANCE_MS,
            can_skip_assignment: i.is_multiple_of(2),
            ..dynamic(&client.member_id)
        };
        let reply = self.world.join(client.at, request);
        self.clients[i].sent_to = self.clients[i].at;
        self.clients[i].state = State::Joining(reply);
    }

    fn sync(&mut self, i: usize, response: JoinResponse, n: usize) {
        let client = &mut self.clients[i];
        client.member_id = response.member_id.clone();
        client.generation = response.generation.get();
        let mut assignments = Vec::new();
        if response.leader == response.member_id && !response.skip_assignment {
            // Each assignment starts at another member, so that two are rarely equal.
            let mut hands = vec![Vec::new(); response.members.len()];
            for partition in 0..PARTITIONS {
                hands[(usize::from(partition) + n) % response.members.len()].push(partition);
            }
            let ids = response.members.iter().map(|m| m.member_id.clone());
            assignments = ids.zip(hands.into_iter().map(Arc::from)).collect();
        }
        let at = client.at;
        let member = client.member_id.clone();
        let instance = client.instance.clone();
        let generation = client.generation;
        let sent = client.sent_instance(n);
        let reply = self.world.sync_as(at, &member, sent.as_deref(), generation, assignments);
        self.record.asked.insert(reply, Requester { member_id: member, instance, generation });
        self.clients[i].sent_to = at;
        self.clients[i].state = State::Syncing(reply);
    }

    fn work(&mut self, i: usize, owned: &[u8], n: usize) {
        let client = &self.clients[i];
        let member = client.member_id.clone();
        let instance = client.sent_instance(n);
        let generation = Generation(client.generation);
        let now = self.world.now();
        let coordinator = &mut self.world.coordinators[client.at];
        let result = if n.is_multiple_of(2) && !owned.is_empty() {
            let partition = owned[n / 2 % owned.len()];
            coordinator.commit_check(&member, instance.as_deref(), Some(generation), now).map(|member| {
                let member = member.expect("a member's commit");
                self.commits.push((member, tp(TOPIC, i32::from(partition))));
            })
        } else {
            coordinator.heartbeat(&member, instance.as_deref(), generation, now)
        };
        if let Err(error) = result {
            self.refused(i, error);
        }
    }

    fn refused(&mut self, i: usize, error: GroupError) {
        let client = &mut self.clients[i];
        client.state = State::Out;
        match error {
            GroupError::MemberIdRequired { member_id } => client.member_id = member_id,
            GroupError::UnknownMemberId | GroupError::FencedInstanceId => client.member_id = "".into(),
            GroupError::NotCoordinator => client.at = 1 - client.at,
            GroupError::IllegalGeneration | GroupError::RebalanceInProgress => {}
            other => panic!("{other:?}"),
        }
    }

    fn give_up_waiting(&mut self, i: usize, noticed: bool) {
        let client = &mut self.clients[i];
        let (State::Joining(reply) | State::Syncing(reply)) = client.state else { return };
        client.state = State::Out;
        let at = client.sent_to;
        if self.world.take(reply).is_none() && noticed {
            let now = self.world.now();
            let effects = self.world.coordinators[at].abandon(reply, now);
            self.world.carry_out(at, effects);
        }
    }

    fn crash_or_return(&mut self, i: usize) {
        self.clients[i].alive = !self.clients[i].alive;
        self.clients[i].member_id = "".into();
        self.clients[i].state = State::Out;
    }

    /// Some client sends a member id with the instance id of another member, or with none.
    fn mix_ids(&mut self, n: usize) {
        let count = self.clients.len();
        let at = n % 2;
        let now = self.world.now();
        let member = self.clients[n / 2 % count].member_id.clone();
        let instance = self.clients[n / 2 / count % count].instance.clone();
        if n.is_multiple_of(3) {
            let _ = self.world.coordinators[at].heartbeat(&member, instance.as_deref(), Generation(1), now);
            let (_, effects) = self.world.coordinators[at].leave(&member, instance.as_deref(), now);
            return self.world.carry_out(at, effects);
        }
        let request = JoinRequest {
            instance_id: instance,
            session_timeout_ms: SESSION_MS,
            rebalance_timeout_ms: REBALANCE_MS,
            require_known_member_id: n.is_multiple_of(5),
            ..dynamic(&member)
        };
        let reply = self.world.join(at, request);
        let effects = self.world.coordinators[at].abandon(reply, now);
        self.world.carry_out(at, effects);
    }

    fn leave(&mut self, i: usize) {
        let client = &self.clients[i];
        let member = client.member_id.clone();
        let at = client.at;
        if matches!(client.state, State::Member { .. }) {
            let _ = self.world.leave(at, &member);
            self.crash_or_return(i);
        }
    }

    fn of_generation(&self, generation: Generation) -> impl Iterator<Item = &Arc<Group>> {
        self.views.iter().flatten().filter(move |g| g.generation == generation)
    }

    /// Stops the faults: one coordinator, and every message arrives. Returns the time after which the group
    /// had converged for good.
    fn converge(&mut self) -> u64 {
        // Messages already sent still arrive, including those of the other coordinator.
        while !self.world.proposals.is_empty() {
            self.apply_proposal(0, false);
        }
        self.world.coordinators.truncate(1);
        self.show(0, usize::MAX / 2);
        for client in &mut self.clients {
            if let State::Joining(reply) | State::Syncing(reply) = client.state
                && (client.sent_to == 1 || self.orphaned.contains(&reply))
                && !self.world.responses.contains_key(&reply)
            {
                client.state = State::Out;
            }
            client.at = 0;
        }
        let start = self.world.now_ms;
        let mut converged = None;
        while self.world.now_ms - start < CONVERGE_MS + 2 * u64::from(SESSION_MS) {
            for i in 0..self.clients.len() {
                self.act(i, 1);
                self.clients[i].at = 0;
            }
            while !self.world.proposals.is_empty() {
                self.apply_proposal(0, false);
                self.show(0, usize::MAX / 2);
            }
            self.check();
            // This coordinator may still consider a member late that synced with the other one.
            converged = self.is_converged().then(|| converged.unwrap_or(self.world.now_ms - start));
            self.world.advance(100);
        }
        converged.unwrap_or_else(|| panic!("not converged: {:#?}", self.world.describe(0)))
    }

    fn is_converged(&self) -> bool {
        let alive: BTreeSet<_> =
            self.clients.iter().filter(|c| c.alive).map(|c| c.member_id.clone()).collect();
        let Some(group) = self.world.agreed() else { return alive.is_empty() };
        let settled = self.clients.iter().filter(|c| c.alive).all(|c| {
            let State::Member { owned } = &c.state else { return false };
            c.generation == group.generation.get()
                && group.members.get(&c.member_id).is_some_and(|m| **owned == *m.assignment)
        });
        let members: BTreeSet<_> = group.members.keys().cloned().collect();
        let stable = matches!(self.world.describe(0).phase, GroupPhase::Stable | GroupPhase::Empty);
        stable
            && members == alive
            && settled
            && (alive.is_empty() || assignment(group).len() == usize::from(PARTITIONS))
    }
}

/// Partition → instance or member id.
fn assignment(group: &Group) -> BTreeMap<u8, Arc<str>> {
    let mut owners = BTreeMap::new();
    for (id, member) in &group.members {
        for partition in member.assignment.iter() {
            let before = owners.insert(*partition, member.instance_id.clone().unwrap_or(id.clone()));
            assert_eq!(before, None, "{partition} is assigned twice");
        }
    }
    owners
}

fn identities(group: &Group) -> BTreeSet<Arc<str>> {
    group.members.iter().map(|(id, m)| m.instance_id.clone().unwrap_or(id.clone())).collect()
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
    let generations = chaos.views.iter().flatten().map(|g| g.generation).collect::<BTreeSet<_>>().len();
    let assigned = chaos.views.iter().flatten().filter(|g| g.assigned && !g.members.is_empty()).count();
    assert!(generations > 100 && assigned > 60, "{generations} generations, {assigned} assigned");
    assert!(chaos.accepted_commits > 20, "{} commits", chaos.accepted_commits);
    chaos.converge();
}
