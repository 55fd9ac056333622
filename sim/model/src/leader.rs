//! Rules of the section "Leader of epoch e": high watermark, fetches, acknowledgements and growth of the ISR.

use crate::metadata::{BROKERS, has, size};
use crate::model::Replication;
use crate::replica::{Ack, Replica, Role};
use crate::state::{Body, Message, State};

impl Replication {
    /// End of the part of a log that counts for the high watermark, depending on the flush mode in the
    /// leader's image.
    fn counting(&self, s: &State, b: usize, flushed: u8, end: u8) -> u8 {
        let flushed_only = self.rules.counts_flushed_only && !s.image(b).flush_later;
        if flushed_only { flushed } else { end }
    }

    pub(crate) fn own_end(&self, s: &State, b: usize) -> u8 {
        let replica = &s.replicas[b];
        self.counting(s, b, replica.flushed, replica.log.end())
    }

    /// `A(f)`, if it counts: acknowledged in this epoch and under the broker epoch in the image.
    fn acknowledged(&self, s: &State, b: usize, f: usize) -> Option<u8> {
        let ack = s.replicas[b].acks[f]?;
        let current = ack.broker_epoch == s.image(b).broker_epoch[f];
        (current || !self.rules.hw_needs_current_broker_epoch)
            .then(|| self.counting(s, b, ack.flushed, ack.next))
    }

    /// HW := max(HW, min over the maximal ISR of (own F, followers' A)). Records below it are visible and
    /// acknowledged.
    pub(crate) fn advance_high_watermark(&self, s: &mut State, b: usize) {
        let rules = &self.rules;
        let Some(leader) = s.replicas[b].leader() else { return };
        let epoch = leader.epoch;
        let image = s.image(b);
        let is_ahead = leader.partition_epoch > image.partition_epoch;
        let needed = match rules.new_replicas_count_after_answer && is_ahead {
            true => image.needed_of_all(),
            false => image.needed(),
        };
        if rules.hw_needs_min_isr && size(leader.isr) < needed {
            return;
        }
        if rules.hw_waits_for_elr && leader.has_elr {
            return;
        }
        let mut set = leader.isr;
        if rules.hw_over_maximal_isr {
            set |= leader.adds;
        }
        if !rules.removal_counts_once_committed {
            set &= !leader.removes;
        }
        let mut end = self.own_end(s, b);
        for f in (0..BROKERS).filter(|&f| f != b && has(set, f)) {
            match self.acknowledged(s, b, f) {
                Some(acknowledged) => end = end.min(acknowledged),
                None => return,
            }
        }
        let tracks_epoch = self.bounds.may_lose_records();
        let replica = &mut s.replicas[b];
        if end > replica.high_watermark {
            replica.high_watermark = end;
            if tracks_epoch {
                replica.high_watermark_epoch = epoch;
            }
            let log = replica.log;
            s.see(epoch, &log, end);
        }
    }

    /// Condition of the rule "Grow the ISR with f when …".
    pub(crate) fn may_grow(&self, s: &State, b: usize, f: usize) -> bool {
        let rules = &self.rules;
        let replica = &s.replicas[b];
        let image = s.image(b);
        let Some(leader) = replica.leader() else { return false };
        let Some(end) = self.acknowledged(s, b, f) else { return false };
        has(image.replicas, f)
            && (!rules.grow_needs_hw || end >= replica.high_watermark)
            && (!rules.grow_needs_epoch_start || end >= leader.start)
            && (!rules.alter_checks_unfenced || !has(image.fenced, f))
    }

    /// Handles a request or an acknowledgement at the broker that its sender considers the leader.
    pub(crate) fn handle_request(&self, s: &mut State, message: Message) {
        let rules = &self.rules;
        let b = message.leader as usize;
        let f = message.follower as usize;
        let Some(leader) = s.replicas[b].leader() else { return };
        if rules.fetch_checks_leader_epoch && leader.epoch != message.leader_epoch {
            if leader.epoch < message.leader_epoch {
                // A higher epoch ends this leadership, even if the broker's image shows it only later.
                s.replicas[b].led_until = leader.epoch;
                s.replicas[b].leave_role();
            }
            return;
        }
        let epoch = leader.epoch;
        let broker_epoch = match message.body {
            Body::Fetch { broker_epoch, .. } | Body::Ack { broker_epoch, .. } => broker_epoch,
            _ => unreachable!("answers go to followers"),
        };
        let stale = s.image(b).broker_epoch[f] != broker_epoch;
        if !has(s.image(b).replicas, f) || rules.fetch_checks_broker_epoch && stale {
            return;
        }
        if let Body::Ack { flushed, .. } = message.body {
            self.record_ack(&mut s.replicas[b], f, broker_epoch, flushed, message.number);
            self.advance_high_watermark(s, b);
            return;
        }
        let body = self.respond(&mut s.replicas[b], &message);
        self.advance_high_watermark(s, b);
        // A response without news for the follower would only add states.
        let follower = &s.replicas[f];
        let news = match body {
            Body::Records { records, high_watermark, log_start } => {
                !records.is_empty()
                    || high_watermark > follower.high_watermark
                    || log_start > follower.log.start()
            }
            _ => true,
        };
        if follower.up && news {
            s.net.push(Message { leader_epoch: epoch, body, ..message });
        }
    }

    /// Responds with the point where the logs diverge or with the next records, and records the acknowledged
    /// end.
    fn respond(&self, replica: &mut Replica, message: &Message) -> Body {
        let rules = &self.rules;
        let Body::Fetch { broker_epoch, flushed } = message.body else { unreachable!("a fetch") };
        let log = replica.log;
        let next = message.next;
        if rules.fetch_checks_log_start && next < log.start() {
            return Body::StartAt { offset: log.start(), deleted: true };
        }
        let epoch_start = replica.leader().expect("it leads").start;
        let visible = if rules.empty_log_matches_visible { replica.high_watermark } else { 0 };
        let from_log_start = Body::StartAt { offset: log.start(), deleted: false };
        if message.last_epoch == 0 {
            if rules.fetch_checks_empty_log && next > epoch_start.max(visible) && next != log.start() {
                return from_log_start;
            }
        } else {
            let found = log.end_of_epoch(message.last_epoch);
            if rules.diverging_checks_epoch && found.is_none() {
                return from_log_start;
            }
            let (epoch, end) = found.unwrap_or((0, log.start()));
            let other_epoch = rules.diverging_checks_epoch && epoch != message.last_epoch;
            if other_epoch || rules.diverging_checks_end && end < next {
                return Body::Diverging { epoch, end };
            }
        }
        let f = message.follower as usize;
        let new = Ack { broker_epoch, flushed: flushed.min(next), next, matched: message.number };
        Self::record(replica, f, new);
        Body::Records {
            records: log.suffix(next.min(log.end())),
            high_watermark: replica.high_watermark,
            log_start: log.start(),
        }
    }

    /// Counts like a fetch from the follower's log end, if an earlier fetch has matched.
    fn record_ack(&self, replica: &mut Replica, f: usize, broker_epoch: u8, flushed: u8, number: u8) {
        let rules = &self.rules;
        let known = replica.acks[f].filter(|ack| ack.broker_epoch == broker_epoch);
        if known.is_none() && rules.ack_needs_match {
            return;
        }
        let matched = known.map_or(number, |ack| ack.matched);
        if matched > number && rules.ack_names_request {
            return;
        }
        let flushed = flushed.min(replica.log.end());
        Self::record(replica, f, Ack { broker_epoch, flushed, next: flushed, matched });
    }

    /// Within a broker epoch the ends never decrease, so a smaller one belongs to an older message.
    fn record(replica: &mut Replica, f: usize, new: Ack) {
        let end = replica.log.end();
        let new = Ack { flushed: new.flushed.min(end), next: new.next.min(end), ..new };
        let ack = match replica.acks[f] {
            Some(old) if old.broker_epoch == new.broker_epoch => {
                Ack { flushed: old.flushed.max(new.flushed), next: old.next.max(new.next), ..old }
            }
            _ => new,
        };
        replica.acks[f] = Some(ack);
    }

    /// Whether the leader would respond to `ListOffsets(latest)` and fetches at the end.
    pub(crate) fn tells_the_end(&self, replica: &Replica) -> bool {
        match &replica.role {
            Role::Leader(leader) => {
                replica.high_watermark >= leader.start || !self.rules.latest_waits_for_epoch_start
            }
            _ => false,
        }
    }
}
