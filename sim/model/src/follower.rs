//! Rules of the section "Follower in epoch e", and how a broker chooses its role when its image changes.

use crate::log::{CAPACITY, Log};
use crate::metadata::{BROKERS, has};
use crate::model::Replication;
use crate::replica::{Leader, Replica, Role};
use crate::state::{Body, Message, State};

impl Replication {
    /// Changes the role of a broker after a change of its image or its registration.
    pub(crate) fn take_role(&self, s: &mut State, b: usize) {
        let rules = &self.rules;
        let image = *s.image(b);
        let replica = &mut s.replicas[b];
        let registered = replica.broker_epoch != 0 && image.broker_epoch[b] == replica.broker_epoch;
        if rules.role_after_registration && !registered {
            return;
        }
        if !has(image.replicas, b) {
            // The broker no longer has a replica, so the log is deleted.
            replica.leave_role();
            replica.cut(Log::EMPTY, 0);
            (replica.disk, replica.flush) = (Log::EMPTY, None);
            (replica.high_watermark_epoch, replica.damaged, replica.saved) = (0, false, None);
            return;
        }
        if replica.damaged && has(image.reported, b) {
            replica.damaged = false;
        }
        if rules.role_after_damage_report && replica.damaged {
            return;
        }
        let over = rules.leads_once_per_epoch && image.leader_epoch <= replica.led_until;
        if replica.epoch() < image.leader_epoch && !over {
            let acks = replica.acks;
            replica.leave_role();
            replica.led_until = 0;
            if !rules.acks_reset_each_epoch {
                replica.acks = acks;
            }
            if image.leader as usize == b {
                self.cut_for_rewind(replica, &image);
                replica.role = Role::Leader(Leader {
                    epoch: image.leader_epoch,
                    start: replica.log.end(),
                    isr: image.isr,
                    partition_epoch: image.partition_epoch,
                    has_elr: image.has_elr(rules),
                    unanswered: false,
                    adds: 0,
                    removes: 0,
                });
                self.begin_to_lead(s, b);
            } else {
                if !rules.truncates_by_epoch {
                    replica.truncate(replica.high_watermark);
                }
                let member = self.bounds.may_lose_records() && has(image.isr | image.elr, b);
                replica.role = Role::Follower { epoch: image.leader_epoch, member };
                let nothing_left = replica.log.is_empty() && replica.log.last_epoch() == 0;
                let excused = image.unclean_epoch > replica.high_watermark_epoch;
                if nothing_left && replica.log.start() > 0 && self.may_be_of_another_history(excused, member)
                {
                    self.begin_again(s, b as u8, 0, excused);
                }
            }
        } else if let Some(leader) = replica.leader_mut() {
            if image.partition_epoch > leader.partition_epoch {
                leader.adopt(image.partition_epoch, image.isr, image.has_elr(rules));
            }
            for f in (0..BROKERS).filter(|&f| !has(image.replicas, f)) {
                replica.acks[f] = None;
            }
        }
        self.advance_high_watermark(s, b);
    }

    /// Whether an unclean election may have made the deleted records of a follower part of a different
    /// history.
    fn may_be_of_another_history(&self, excused: bool, member: bool) -> bool {
        let rules = &self.rules;
        rules.begins_again_after_unclean && excused && !(rules.members_keep_their_log && member)
    }

    fn begin_to_lead(&self, s: &mut State, b: usize) {
        let own_end = self.own_end(s, b);
        let unclean_epoch = s.image(b).unclean_epoch;
        let replica = &mut s.replicas[b];
        if let Some((offset, epoch)) = replica.saved.take() {
            (replica.high_watermark, replica.high_watermark_epoch) = (offset.min(replica.log.end()), epoch);
        }
        // The replica that the unclean election chose keeps its high watermark: its log is the history now.
        let of_another = unclean_epoch > replica.high_watermark_epoch && unclean_epoch != replica.epoch();
        if self.rules.hw_of_this_history && of_another {
            replica.high_watermark = replica.log.start();
        }
        if self.rules.hw_starts_at_flushed {
            replica.high_watermark = replica.high_watermark.min(own_end).max(replica.log.start());
        }
        if self.bounds.may_lose_records() {
            replica.high_watermark_epoch = replica.epoch();
        }
        let epoch = replica.epoch();
        let log = replica.log;
        let end = replica.high_watermark;
        s.see(epoch, &log, end);
    }

    /// Truncates or appends, depending on the leader's response.
    pub(crate) fn handle_response(&self, s: &mut State, message: Message) {
        let rules = &self.rules;
        let replica = &mut s.replicas[message.follower as usize];
        let Role::Follower { epoch, member } = replica.role else { return };
        if rules.answer_checks_leader_epoch && epoch != message.leader_epoch {
            return;
        }
        let as_asked = message.next == replica.log.end() && message.last_epoch == replica.log.last_epoch();
        if rules.answer_matches_request && !as_asked {
            return;
        }
        let unclean = s.history[replica.image as usize].unclean_epoch;
        let excused = rules.unclean_excuses_truncation && unclean > replica.high_watermark_epoch;
        match message.body {
            Body::Diverging { epoch, end } => {
                let own = replica.log.end_of_epoch(epoch).map_or(replica.log.start(), |(_, end)| end);
                let end = if rules.truncates_to_own_end { end.min(own) } else { end };
                if end <= replica.log.start() && self.may_be_of_another_history(excused, member) {
                    self.begin_again(s, message.follower, 0, excused);
                } else {
                    let end = end.max(replica.log.start());
                    s.no_progress |= as_asked && end >= replica.log.end();
                    s.assertion |= end < replica.high_watermark && !excused;
                    replica.truncate(end);
                    self.count_cut(replica);
                }
            }
            Body::StartAt { offset, deleted } => {
                s.no_progress |= as_asked && deleted && offset <= replica.log.end();
                self.begin_again(s, message.follower, offset, excused);
            }
            Body::Records { records, high_watermark, log_start } if message.next == replica.log.end() => {
                // Only a mutant can receive more records than fit.
                let room = CAPACITY as u8 - replica.log.end();
                for offset in (records.start()..records.end()).take(room as usize) {
                    replica.log.push(records.get(offset).expect("within the records"));
                }
                let high_watermark = high_watermark.min(replica.log.end()).max(replica.log.start());
                (replica.high_watermark, replica.saved) = (high_watermark, None);
                if self.bounds.may_lose_records() {
                    replica.high_watermark_epoch = epoch;
                }
                self.delete(replica, log_start.min(high_watermark));
            }
            _ => {}
        }
    }

    /// Starts again with an empty log at `offset`.
    fn begin_again(&self, s: &mut State, follower: u8, offset: u8, excused: bool) {
        let replica = &mut s.replicas[follower as usize];
        // An empty log cannot lose records.
        s.assertion |= !replica.log.is_empty() && offset < replica.high_watermark && !excused;
        replica.cut(Log::starting_at(offset), offset);
        // The flushed end of the old log does not count either: a power loss may restore that log, which may
        // have other records there.
        replica.flushed = if self.rules.reset_counts_once_flushed { 0 } else { offset };
        // The leader has deleted everything below, so it is below the high watermark.
        (replica.high_watermark, replica.saved) = (offset, None);
        if self.bounds.may_lose_records() {
            replica.high_watermark_epoch = replica.epoch();
        }
        self.count_cut(replica);
    }

    fn count_cut(&self, replica: &mut Replica) {
        if self.bounds.acks {
            replica.number += 1;
        }
    }

    /// Raises the log start.
    pub(crate) fn delete(&self, replica: &mut Replica, to: u8) {
        if to <= replica.log.start() {
            return;
        }
        replica.log.delete_below(to, self.rules.emptied_log_keeps_epoch);
        if !self.rules.reset_counts_once_flushed {
            replica.flushed = replica.flushed.max(to);
        }
    }
}
