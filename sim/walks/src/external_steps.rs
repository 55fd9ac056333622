//! Steps from outside of the protocol: power losses, damage, administrators and retention.

use crate::steps::StepRng;
use crate::world::{Message, Position, TP, World};
use strandline_metadata::{Command, Election};
use strandline_record::{BrokerId, Offset};

impl World {
    pub fn crash(&mut self, rng: &mut StepRng) -> Option<String> {
        let id = rng.broker();
        let node = self.nodes.get_mut(&id)?;
        if !node.up {
            return None;
        }
        let durable = node.log.durable;
        let end = node.log.end();
        let keep = durable + rng.below((end - durable + 1) as u64) as i64;
        self.stats.lost_tails += u64::from(keep < end);
        match node.log.old.take() {
            Some(old) if rng.one_in(2) => node.log.back_to(old),
            _ => {
                node.log.truncate(keep);
                node.log.durable = keep;
            }
        }
        node.stop();
        node.clean_epoch = None;
        self.forget_responses_to(id);
        Some(format!("{id} loses power: keeps up to {keep} of {end}, {durable} were on disk"))
    }

    pub fn clean_stop(&mut self, rng: &mut StepRng) -> Option<String> {
        let id = rng.broker();
        let node = self.nodes.get_mut(&id)?;
        if !node.up || node.replica.is_damaged() {
            return None;
        }
        node.log.durable = node.log.end();
        node.log.old = None;
        let registered = node.registered;
        node.stop();
        node.clean_epoch = registered;
        self.forget_responses_to(id);
        Some(format!("{id} stops cleanly at {}", self.nodes[&id].log.end()))
    }

    /// Responses are lost with the connections of a process. Its requests may still arrive.
    fn forget_responses_to(&mut self, id: BrokerId) {
        self.net.retain(|message| !matches!(message, Message::Answer { to, .. } if *to == id));
        self.responses.retain(|(to, _)| *to != id);
        self.nodes.values_mut().for_each(|node| {
            node.waiting.remove(&id);
        });
    }

    pub fn fence(&mut self, rng: &mut StepRng) -> Option<String> {
        let id = rng.broker();
        let broker = self.agreed().broker(id)?.clone();
        let command = Command::FenceBroker { id, epoch: broker.epoch };
        if rng.one_in(4) {
            self.proposals.push(command);
            return Some(format!("{id} will be fenced"));
        }
        (!broker.fenced).then(|| self.agree_on(command, false))
    }

    pub fn elect(&mut self, rng: &mut StepRng) -> Option<String> {
        let to = rng.broker();
        (self.partition().leader != Some(to))
            .then(|| self.agree_on(Command::ElectLeader { tp: TP, kind: Election::To(to) }, false))
    }

    pub fn elect_unclean(&mut self, _: &mut StepRng) -> Option<String> {
        self.partition()
            .leader
            .is_none()
            .then(|| self.agree_on(Command::ElectLeader { tp: TP, kind: Election::Unclean }, false))
    }

    pub fn min_isr(&mut self, rng: &mut StepRng) -> Option<String> {
        let value = (1 + rng.below(2)).to_string();
        let set = [("min.insync.replicas".into(), value.as_str().into())].into();
        let command = Command::AlterTopicConfigs { topic: TP.topic, set, unset: Default::default() };
        Some(self.agree_on(command, false))
    }

    pub fn damage(&mut self, rng: &mut StepRng) -> Option<String> {
        let id = rng.broker();
        let at = rng.below(64);
        let node = self.nodes.get_mut(&id)?;
        if !node.up || node.replica.is_damaged() || node.log.durable == node.log.start {
            return None;
        }
        let from = node.log.start + (at as i64) % (node.log.durable - node.log.start);
        node.leave_role();
        node.cut(from);
        node.replica.note_damage(true, &self.history[node.image]);
        self.stats.damages += 1;
        self.damage_happened = true;
        Some(format!("{id} finds damage from {from}"))
    }

    pub fn delete_records(&mut self, rng: &mut StepRng) -> Option<String> {
        let id = rng.broker();
        let node = self.nodes.get_mut(&id)?;
        if let Position::Follower(follower) = &node.position {
            // A follower applies retention on its own.
            let range = follower.high_watermark().get() - node.log.start;
            if range <= 0 {
                return None;
            }
            // Everything, as if no record had come for long.
            let count = if rng.one_in(2) { range } else { 1 + rng.below(range as u64) as i64 };
            let to = node.log.start + count;
            self.committed.delete(&node.log, to);
            node.log.delete_below(to);
            self.stats.deletions += 1;
            return Some(format!("follower {id} deletes below {to}"));
        }
        let Position::Leader(leader) = &mut node.position else { return None };
        if leader.deposed().is_some() || leader.high_watermark() == leader.log_start() {
            return None;
        }
        let range = leader.high_watermark().get() - leader.log_start().get();
        let to = leader.log_start().get() + 1 + rng.below(range as u64) as i64;
        leader.log_start_moved(Offset(to));
        self.committed.delete(&node.log, to);
        node.log.delete_below(to);
        self.stats.deletions += 1;
        Some(format!("{id} deletes below {to}"))
    }

    /// Adds or removes one replica at the front, in the middle or at the end of the list.
    pub fn set_replicas(&mut self, rng: &mut StepRng) -> Option<String> {
        let id = rng.broker();
        let partition = self.partition();
        let mut replicas = partition.replicas.clone();
        match replicas.iter().position(|&replica| replica == id) {
            Some(at) if replicas.len() > 1 => {
                replicas.remove(at);
            }
            Some(_) => return None,
            None => replicas.insert(rng.below(replicas.len() as u64 + 1) as usize, id),
        }
        let partition_epoch = partition.partition_epoch;
        Some(self.agree_on(Command::SetReplicas { tp: TP, partition_epoch, replicas }, false))
    }
}
