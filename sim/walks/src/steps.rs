//! Steps of a walk. One number determines the step and the broker.

use crate::log::Record;
use crate::world::{BROKERS, Message, Position, TP, World, mix};
use std::fmt;
use strandline_core::partition::{
    Acks, Action, FetchDecision, FetchOutcome, FetchResponse, FollowerAck, FollowerFetch, ProduceRefusal,
};
use strandline_metadata::{Command, Response};
use strandline_record::{BrokerId, Offset};

/// Independent random numbers derived from one number.
pub struct StepRng(u64);

impl StepRng {
    pub fn below(&mut self, n: u64) -> u64 {
        self.0 = mix(self.0);
        self.0 % n.max(1)
    }

    pub fn one_in(&mut self, n: u64) -> bool {
        self.below(n) == 0
    }

    pub fn broker(&mut self) -> BrokerId {
        BrokerId(1 + self.below(BROKERS))
    }
}

/// Describes a step, if `describes` is set. Most walks are never printed, and the texts take longer than the
/// steps.
fn line(describes: bool, what: fmt::Arguments<'_>) -> String {
    if describes { what.to_string() } else { String::new() }
}

impl World {
    pub fn step(&mut self, number: u64) {
        let mut rng = StepRng(number);
        type Step = fn(&mut World, &mut StepRng) -> Option<String>;
        let w = &self.profile.weights;
        let table: [(u64, Step); 24] = [
            (w.produce, World::produce),
            (w.flush_start, World::flush_start),
            (w.flush_done, World::flush_done),
            (w.request, World::request),
            (w.deliver, World::deliver),
            (w.push, World::push),
            (w.duplicate, World::duplicate),
            (w.lose, World::lose),
            (w.disconnect, World::disconnect),
            (w.image, World::image_moves),
            (w.tick, World::tick),
            (w.apply, World::apply_proposal),
            (w.response, World::deliver_alter_response),
            (w.maintain, World::maintain),
            (w.crash, World::crash),
            (w.clean_stop, World::clean_stop),
            (w.fence, World::fence),
            (w.elect, World::elect),
            (w.min_isr, World::min_isr),
            (w.damage, World::damage),
            (w.delete_records, World::delete_records),
            (w.set_replicas, World::set_replicas),
            (w.elect_unclean, World::elect_unclean),
            (w.time, World::time_passes),
        ];
        // Tries several steps until one is possible.
        for _ in 0..6 {
            let mut at = rng.below(table.iter().map(|(weight, _)| weight).sum());
            let chosen = table.iter().find(|(weight, _)| {
                let chosen = at < *weight;
                at = at.saturating_sub(*weight);
                chosen
            });
            let (_, step) = chosen.expect("below the sum of the weights");
            if let Some(line) = step(self, &mut rng) {
                self.trace.push(line);
                return;
            }
        }
    }

    fn produce(&mut self, rng: &mut StepRng) -> Option<String> {
        let id = rng.broker();
        let now_ms = self.now_ms;
        let node = self.nodes.get_mut(&id)?;
        let Position::Leader(leader) = &mut node.position else { return None };
        let acks = if rng.one_in(4) { Acks::Leader } else { Acks::All };
        match leader.check_produce(acks) {
            Ok(()) => {}
            Err(ProduceRefusal::NotEnoughReplicas { .. }) => {
                self.stats.not_enough_replicas += 1;
                return None;
            }
            Err(ProduceRefusal::Deposed(_)) => return None,
        }
        for _ in 0..=rng.below(2) {
            self.next_value += 1;
            node.log.append(Record { epoch: leader.epoch(), value: self.next_value });
        }
        let end = node.log.end();
        let effects = leader.appended(Offset(end), now_ms);
        let line = format!("{id} appends up to {end} in epoch {}", leader.epoch());
        self.carry_out(id, effects);
        Some(line)
    }

    fn flush_start(&mut self, rng: &mut StepRng) -> Option<String> {
        let id = rng.broker();
        let node = self.nodes.get_mut(&id)?;
        let token = node.flush_token()?;
        (node.log.flushes.len() < 3).then(|| node.log.start_flush(token))?;
        Some(format!("{id} begins to flush up to {}", node.log.end()))
    }

    fn flush_done(&mut self, rng: &mut StepRng) -> Option<String> {
        let id = rng.broker();
        let under_way = self.nodes[&id].log.flushes.len() as u64;
        (under_way > 0).then(|| self.flush_completes(id, rng.below(under_way) as usize))
    }

    /// Flushes everything at once.
    pub fn flush_all(&mut self, id: BrokerId) {
        let node = self.node(id);
        let Some(token) = node.flush_token() else { return };
        node.log.start_flush(token);
        while !self.nodes[&id].log.flushes.is_empty() {
            self.flush_completes(id, 0);
        }
    }

    fn flush_completes(&mut self, id: BrokerId, index: usize) -> String {
        let node = self.nodes.get_mut(&id).expect("a broker");
        let (flush, late) = node.log.finish_flush(index);
        self.stats.late_flushes += u64::from(late);
        let end = Offset(flush.end());
        // The node keeps the flushed end for its next role.
        let truncations = match &node.position {
            Position::Follower(follower) => follower.truncations(),
            _ => node.replica.truncations(),
        };
        if flush.token.truncations == truncations && !node.replica.is_damaged() {
            node.flushed = node.flushed.max(flush.end());
        }
        match &mut node.position {
            Position::Idle => {}
            Position::Leader(leader) => {
                let effects = leader.flushed(flush.token, end);
                self.carry_out(id, effects);
            }
            Position::Follower(follower) => {
                let ack = follower.flushed(flush.token, end);
                let to = follower.leader();
                let leader_epoch = follower.epoch();
                if let (Some(flushed_end), Some(broker_epoch)) = (ack, node.registered) {
                    self.stats.acks += 1;
                    let number = follower.outstanding().expect("an acknowledgement between requests");
                    let ack = FollowerAck { number, broker: id, broker_epoch, leader_epoch, flushed_end };
                    self.net.push(Message::Ack { to, ack });
                }
            }
        }
        format!("{id} has flushed up to {end}")
    }

    fn request(&mut self, rng: &mut StepRng) -> Option<String> {
        let id = rng.broker();
        self.request_of(id)
    }

    pub fn request_of(&mut self, id: BrokerId) -> Option<String> {
        let node = self.nodes.get_mut(&id)?;
        let Position::Follower(follower) = &mut node.position else { return None };
        let request = follower.request()?;
        self.net.push(Message::Fetch { from: id, life: node.life, to: follower.leader(), request });
        Some(line(self.describes, format_args!("{id} asks {}: {request:?}", follower.leader())))
    }

    fn deliver(&mut self, rng: &mut StepRng) -> Option<String> {
        if self.net.is_empty() {
            return None;
        }
        // Mostly the oldest message: streams keep their order.
        let any = rng.below(self.net.len() as u64) as usize;
        let index = if rng.one_in(self.profile.disorder) { any } else { 0 };
        let at_most = 1 + rng.below(4) as usize;
        let mut message = self.net.remove(index);
        if let Message::Fetch { to, .. } | Message::Ack { to, .. } = &mut message
            && !matches!(self.nodes[to].position, Position::Leader(_))
            && rng.one_in(self.profile.disorder)
        {
            // As if the message had been in flight for long: it goes to the leader at that time.
            let leads = |id: &BrokerId| matches!(self.nodes[id].position, Position::Leader(_));
            *to = (1..=BROKERS).map(BrokerId).find(leads).unwrap_or(*to);
        }
        let line = line(self.describes, format_args!("delivered: {message:?}"));
        self.deliver_message(message, at_most);
        Some(line)
    }

    pub fn deliver_message(&mut self, message: Message, at_most: usize) {
        let now_ms = self.now_ms;
        match message {
            Message::Fetch { from, life, to, request } => {
                let is_gone = self.nodes[&from].life != life;
                let Some(node) = self.nodes.get_mut(&to) else { return };
                let Position::Leader(leader) = &mut node.position else { return };
                let fetch = FollowerFetch {
                    number: request.number,
                    broker: from,
                    broker_epoch: request.broker_epoch,
                    leader_epoch: request.leader_epoch,
                    next_offset: request.next_offset,
                    last_epoch: request.last_epoch,
                    flushed_end: request.flushed_end,
                };
                let log = &node.log;
                let (decision, effects) =
                    leader.follower_fetch(&fetch, |epoch| log.end_of_epoch(epoch), now_ms);
                let outcome = match decision {
                    FetchDecision::Send { .. } if is_gone => None,
                    FetchDecision::Send { from: position } => {
                        node.waiting.insert(from, (request.number, position));
                        None
                    }
                    FetchDecision::Diverging { epoch, end } => Some(FetchOutcome::Diverging { epoch, end }),
                    FetchDecision::BelowLogStart { log_start } => {
                        Some(FetchOutcome::BelowLogStart { log_start })
                    }
                    FetchDecision::Refused(_) => Some(FetchOutcome::Refused),
                };
                if let Some(outcome) = outcome.filter(|_| !is_gone) {
                    let response =
                        FetchResponse { number: request.number, leader_epoch: leader.epoch(), outcome };
                    self.net.push(Message::Answer { to: from, answer: response, records: vec![] });
                }
                self.carry_out(to, effects);
                self.push_to(to, from, at_most);
            }
            Message::Ack { to, ack } => {
                let Some(node) = self.nodes.get_mut(&to) else { return };
                let Position::Leader(leader) = &mut node.position else { return };
                let (_, effects) = leader.follower_ack(&ack, now_ms);
                self.carry_out(to, effects);
            }
            Message::Answer { to, answer: response, records } => {
                self.deliver_fetch_response(to, response, records)
            }
        }
    }

    fn deliver_fetch_response(&mut self, id: BrokerId, response: FetchResponse, records: Vec<Record>) {
        let Some(node) = self.nodes.get_mut(&id) else { return };
        let Position::Follower(follower) = &mut node.position else { return };
        let log = &node.log;
        let own_end = |epoch| log.end_of_epoch(epoch).map_or(Offset(log.start), |(_, end)| end);
        let learned = match follower.handle_response(&response, Offset(log.start), own_end) {
            Action::Ignore => {
                self.stats.ignored += 1;
                None
            }
            Action::Retry => None,
            Action::OffsetsChanged(learned) => Some(learned),
            Action::Append { base } => {
                assert_eq!(base.get(), node.log.end(), "data is contiguous");
                records.into_iter().for_each(|record| node.log.append(record));
                Some(follower.appended(Offset(node.log.end()), node.log.last_epoch()))
            }
            Action::Truncate(truncation) => {
                self.stats.truncations += 1;
                node.log.truncate(truncation.to.get());
                node.flushed = node.flushed.min(truncation.to.get());
                follower.truncated(truncation.to, node.log.last_epoch());
                None
            }
            Action::Reset { start } => {
                self.stats.resets += 1;
                node.log.reset(start.get());
                node.flushed = 0;
                follower.truncated(start, None);
                None
            }
        };
        if let Some(log_start) = learned.and_then(|learned| learned.log_start)
            && log_start.get() > node.log.start
        {
            node.log.delete_below(log_start.get());
        }
    }

    /// A leader responds to a waiting request, with records if there are some, else with its offsets.
    fn push(&mut self, rng: &mut StepRng) -> Option<String> {
        let id = rng.broker();
        let to = rng.broker();
        self.push_to(id, to, 1 + rng.below(4) as usize).then(|| format!("{id} pushes to {to}"))
    }

    pub fn push_to(&mut self, id: BrokerId, to: BrokerId, at_most: usize) -> bool {
        let Some(node) = self.nodes.get_mut(&id) else { return false };
        let Some(leader) = node.leader() else { return false };
        let Some(&(number, from)) = node.waiting.get(&to) else { return false };
        let high_watermark = leader.high_watermark();
        let log_start = leader.log_start();
        let leader_epoch = leader.epoch();
        let (outcome, records) = if from < log_start {
            (FetchOutcome::BelowLogStart { log_start }, vec![])
        } else if from.get() < node.log.end() {
            (FetchOutcome::Data { base: from, high_watermark, log_start }, node.log.from(from.get(), at_most))
        } else {
            (FetchOutcome::OffsetsOnly { high_watermark, log_start }, vec![])
        };
        if !matches!(outcome, FetchOutcome::OffsetsOnly { .. }) {
            node.waiting.remove(&to);
        }
        let response = FetchResponse { number, leader_epoch, outcome };
        self.net.push(Message::Answer { to, answer: response, records });
        true
    }

    fn duplicate(&mut self, rng: &mut StepRng) -> Option<String> {
        if rng.one_in(3) && !self.proposals.is_empty() {
            let index = rng.below(self.proposals.len() as u64) as usize;
            self.proposals.push(self.proposals[index].clone());
            return Some(line(self.describes, format_args!("repeated: {:?}", self.proposals[index])));
        }
        if self.net.is_empty() {
            return None;
        }
        let index = rng.below(self.net.len() as u64) as usize;
        self.net.push(self.net[index].clone());
        Some(line(self.describes, format_args!("repeated: {:?}", self.net[index])))
    }

    fn lose(&mut self, rng: &mut StepRng) -> Option<String> {
        if rng.one_in(3) && !self.proposals.is_empty() {
            let index = rng.below(self.proposals.len() as u64) as usize;
            let lost = self.proposals.remove(index);
            return Some(line(self.describes, format_args!("lost: {lost:?}")));
        }
        if self.net.is_empty() {
            return None;
        }
        let lost = self.net.remove(rng.below(self.net.len() as u64) as usize);
        Some(line(self.describes, format_args!("lost: {lost:?}")))
    }

    fn disconnect(&mut self, rng: &mut StepRng) -> Option<String> {
        let id = rng.broker();
        let Position::Follower(follower) = &mut self.nodes.get_mut(&id)?.position else { return None };
        follower.disconnected();
        Some(format!("{id} has lost its stream"))
    }

    fn image_moves(&mut self, rng: &mut StepRng) -> Option<String> {
        let id = rng.broker();
        let at = self.nodes[&id].image;
        let last = self.history.len() - 1;
        if !self.nodes[&id].up || at == last {
            return None;
        }
        let to = if rng.one_in(2) { last } else { at + 1 + rng.below((last - at) as u64) as usize };
        let partition = self.history[to].partition(TP);
        let line = line(self.describes, format_args!("{id} sees image {to} of {last}: {partition:?}"));
        self.see_image(id, to);
        Some(line)
    }

    fn tick(&mut self, rng: &mut StepRng) -> Option<String> {
        let id = rng.broker();
        self.tick_of(id)
    }

    pub fn tick_of(&mut self, id: BrokerId) -> Option<String> {
        let now_ms = self.now_ms;
        let Position::Leader(leader) = &mut self.nodes.get_mut(&id)?.position else { return None };
        let effects = leader.tick(now_ms);
        let line =
            (!effects.is_empty()).then(|| line(self.describes, format_args!("{id} ticks: {effects:?}")));
        self.carry_out(id, effects);
        line
    }

    fn time_passes(&mut self, rng: &mut StepRng) -> Option<String> {
        let ms = 1 + rng.below(400);
        self.now_ms += ms;
        Some(format!("{ms} ms pass"))
    }

    fn apply_proposal(&mut self, rng: &mut StepRng) -> Option<String> {
        if self.proposals.is_empty() {
            return None;
        }
        let index = rng.below(self.proposals.len() as u64) as usize;
        let command = self.proposals.remove(index);
        let responds = !rng.one_in(3);
        Some(self.agree_on(command, responds))
    }

    pub fn agree_on(&mut self, command: Command, responds: bool) -> String {
        let response = self.apply(&command);
        self.check_proposals_end(&command, &response);
        let line = line(self.describes, format_args!("agreed: {command:?} -> {response:?}"));
        if let (Command::AlterPartition { requester, .. }, true) = (&command, responds) {
            let result = match response {
                Response::Partition(partition) => Ok(partition),
                Response::Rejected(rejection) => Err(rejection),
                other => panic!("not an answer: {other:?}"),
            };
            self.responses.push((*requester, result));
        }
        line
    }

    fn deliver_alter_response(&mut self, rng: &mut StepRng) -> Option<String> {
        if self.responses.is_empty() {
            return None;
        }
        let index = rng.below(self.responses.len() as u64) as usize;
        Some(self.response_arrives(index))
    }

    pub fn response_arrives(&mut self, index: usize) -> String {
        let (to, response) = self.responses.remove(index);
        let now_ms = self.now_ms;
        if let Position::Leader(leader) = &mut self.node(to).position {
            let effects = leader.handle_alter_response(response.as_ref(), now_ms);
            self.carry_out(to, effects);
        }
        line(self.describes, format_args!("answer to {to}: {response:?}"))
    }

    /// A broker, or the controller for it, takes the next step that its state requires: start, register,
    /// report, unfence, elect.
    fn maintain(&mut self, rng: &mut StepRng) -> Option<String> {
        let id = rng.broker();
        let found = (self.profile.weights.damage > 0 && rng.one_in(4)).then(|| rng.below(64));
        let is_response_lost = rng.one_in(8);
        self.attend_to(id, found, is_response_lost)
    }

    pub fn attend_to(&mut self, id: BrokerId, found: Option<u64>, is_response_lost: bool) -> Option<String> {
        let agreed = self.agreed().broker(id).expect("registered at the beginning").clone();
        let image_epoch = self.image(id).broker(id).map(|broker| broker.epoch);
        let partition = self.image(id).partition(TP).cloned();
        let node = self.nodes.get_mut(&id)?;
        if !node.up {
            node.up = true;
            if let Some(found) = found.filter(|_| node.log.durable > node.log.start) {
                // Recovery finds damage.
                let from = node.log.start + (found as i64) % (node.log.durable - node.log.start);
                node.cut(from);
                node.reopen(true);
                self.stats.damages += 1;
                self.damage_happened = true;
                return Some(format!("{id} starts and finds damage from {from}"));
            }
            return Some(format!("{id} starts"));
        }
        if node.registered != Some(agreed.epoch) {
            let clean_epoch = node.clean_epoch.take();
            self.register(id, clean_epoch);
            if is_response_lost {
                self.node(id).registered = None;
            }
            self.take_role(id);
            return Some(format!("{id} registers (clean: {clean_epoch:?}), answer lost: {is_response_lost}"));
        }
        let epoch = agreed.epoch;
        if partition.is_some_and(|partition| node.replica.has_unreported_damage(epoch, &partition)) {
            let from = Offset(node.log.end());
            self.proposals.push(Command::ReplicaDamaged { id, epoch, tp: TP, from });
            return Some(format!("{id} reports its damage"));
        }
        if agreed.fenced && image_epoch == Some(epoch) {
            self.proposals.push(Command::UnfenceBroker { id, epoch });
            return Some(format!("{id} wants to be unfenced"));
        }
        if !agreed.fenced && self.partition().leader.is_none() && self.agreed().needs_comparison(TP, id) {
            // These disks keep what they have synced, so any member may win.
            let partition_epoch = self.partition().partition_epoch;
            self.proposals.push(Command::ElectCompared {
                tp: TP,
                partition_epoch,
                leader: id,
                broker_epoch: epoch,
            });
            return Some(format!("{id} wins the comparison of the logs"));
        }
        None
    }
}
