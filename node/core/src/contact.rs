//! A node's contact with the other nodes, decided from pings: how fast they respond, and whether this node is cut off.
//!
//! A node that is cut off does not learn that others lead in its place. It would keep its clients, and acknowledge
//! `acks=1` writes that are lost later. No guarantee for `acks=all` depends on this module.

use crate::delays::Window;
use std::collections::{BTreeMap, BTreeSet};
use strandline_metadata::Partition;
use strandline_record::BrokerId;

/// Time after which a node should have metadata that another one had.
const CATCH_UP_MS: u64 = 200;
/// Silence from which a missing acknowledgement is an outage rather than slowness.
const OUTAGE_MS: u64 = 1_000;

/// The response to a ping.
#[derive(Clone, Copy, Debug, Default)]
pub struct Pong {
    pub metadata_index: u64,
    /// Whether the asking node is fenced in that metadata.
    pub is_fenced: bool,
    /// Whether the responding node reaches a majority of the voters.
    pub has_majority: bool,
}

/// The contact with one other node.
#[derive(Debug, Default)]
pub struct Contact {
    pub network: Window,
    pub replication: Window,
    /// Time of the first ping since the last response.
    asked_ms: Option<u64>,
    /// Time since then, without this node's own pauses.
    silent_ms: u64,
    has_failed: bool,
    /// Its address refuses connections.
    is_gone: bool,
    last: Pong,
    heard_ms: u64,
    round_trip_ms: u64,
    /// The round trip before that one.
    earlier_round_trip_ms: u64,
    /// A metadata index of that node which this one has not reached, and when it was reported.
    ahead: Option<(u64, u64)>,
}

impl Contact {
    pub fn asked(&mut self, now_ms: u64) {
        self.asked_ms.get_or_insert(now_ms);
    }

    pub fn responded(&mut self, pong: Pong, now_ms: u64) {
        if let Some(asked_ms) = self.asked_ms.take().filter(|_| !self.has_failed) {
            self.earlier_round_trip_ms = self.round_trip_ms;
            self.round_trip_ms = now_ms.saturating_sub(asked_ms);
            self.network.record_ongoing(self.round_trip_ms, now_ms);
        }
        (self.silent_ms, self.has_failed, self.is_gone) = (0, false, false);
        (self.last, self.heard_ms) = (pong, now_ms);
        self.ahead.get_or_insert((pong.metadata_index, now_ms));
    }

    pub fn failed(&mut self, is_gone: bool) {
        (self.has_failed, self.is_gone) = (true, is_gone);
    }

    /// Lets time pass, of which this node has run for `ran_ms`. `metadata_index` is that of its own image.
    pub fn tick(&mut self, ran_ms: u64, metadata_index: u64, now_ms: u64) {
        self.ahead.take_if(|(index, _)| *index <= metadata_index);
        let Some(asked_ms) = self.asked_ms else { return };
        let waited_ms = now_ms.saturating_sub(asked_ms);
        self.silent_ms = waited_ms.min(self.silent_ms + ran_ms);
        if !self.has_failed {
            self.network.record_ongoing(waited_ms, now_ms);
        }
    }

    /// Records that a leader on this node has been waiting for that node's acknowledgement.
    pub fn awaited(&mut self, waited_ms: u64, now_ms: u64) {
        if !self.has_failed && self.silent_ms < OUTAGE_MS {
            self.replication.record(waited_ms, now_ms);
        }
    }

    /// Time since the last response, if the next one takes much longer than that one did.
    pub fn overdue_ms(&self, now_ms: u64) -> Option<u64> {
        (self.silent_ms > 4 * self.round_trip_ms + 10).then(|| now_ms.saturating_sub(self.heard_ms))
    }
}

/// The state of a node that cannot know whether it still leads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CutOff {
    /// This node, and those that are cut off with it.
    together: BTreeSet<BrokerId>,
    /// Whether the others may be working as a cluster. Otherwise too many of their addresses refuse connections, and this
    /// node is probably the only place where clients can read.
    pub is_replaceable: bool,
}

impl CutOff {
    /// The replica that the others would elect in place of this node. `None`: there is none, so this node may go on.
    pub fn successor(&self, partition: &Partition) -> Option<BrokerId> {
        let others = || partition.replicas.iter().copied().filter(|id| !self.includes(*id));
        others()
            .find(|id| partition.isr.contains(id))
            .or_else(|| others().find(|id| partition.elr.contains(id)))
    }

    pub fn includes(&self, id: BrokerId) -> bool {
        self.together.contains(&id)
    }
}

/// Everything that decides whether a node is cut off.
pub struct Reachability<'a> {
    pub me: BrokerId,
    pub contacts: &'a BTreeMap<BrokerId, Contact>,
    pub voters: &'a BTreeSet<BrokerId>,
    pub session_timeout_ms: u64,
}

impl Reachability<'_> {
    fn is_silent(&self, contact: &Contact) -> bool {
        // On a slow network, a new connection takes further round trips. A single long one was a pause.
        let round_trip_ms = contact.round_trip_ms.min(contact.earlier_round_trip_ms);
        contact.silent_ms >= self.session_timeout_ms + 2 * round_trip_ms.min(self.session_timeout_ms)
    }

    fn silent_voters(&self) -> impl Iterator<Item = &Contact> {
        self.voters.iter().filter_map(|id| self.contacts.get(id)).filter(|contact| self.is_silent(contact))
    }

    pub fn has_majority(&self) -> bool {
        self.voters.is_empty() || self.silent_voters().count() * 2 < self.voters.len()
    }

    /// A node is cut off if it reaches no majority, even through another node; or if it misses metadata while it is fenced
    /// or its disk is stalled.
    pub fn cut_off(&self, is_stalled: bool, now_ms: u64) -> Option<CutOff> {
        let heard = || self.contacts.iter().filter(|(_, contact)| !self.is_silent(contact));
        let is_ahead =
            |contact: &Contact| contact.ahead.is_some_and(|(_, at_ms)| now_ms >= at_ms + CATCH_UP_MS);
        if heard().any(|(_, contact)| is_ahead(contact) && (is_stalled || contact.last.is_fenced)) {
            return Some(CutOff { together: BTreeSet::from([self.me]), is_replaceable: true });
        }
        if self.has_majority() || heard().any(|(_, contact)| contact.last.has_majority) {
            return None;
        }
        let may_run = self.silent_voters().filter(|contact| !contact.is_gone).count();
        let together = heard().map(|(id, _)| *id).chain([self.me]).collect();
        Some(CutOff { together, is_replaceable: may_run * 2 > self.voters.len() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_network_extends_the_wait_for_a_voter_but_one_pause_does_not() {
        let is_cut_off_after = |round_trips_ms: [u64; 2]| {
            let mut contact = Contact::default();
            let mut now_ms = 0;
            for took_ms in round_trips_ms {
                contact.asked(now_ms);
                now_ms += took_ms;
                contact.responded(Pong::default(), now_ms);
            }
            contact.asked(now_ms);
            contact.tick(3_100, 0, now_ms + 3_100);
            let me = BrokerId(1);
            let other = BrokerId(2);
            let contacts = &BTreeMap::from([(other, contact)]);
            let voters = &BTreeSet::from([me, other]);
            Reachability { me, contacts, voters, session_timeout_ms: 3_000 }
                .cut_off(false, now_ms + 3_100)
                .is_some()
        };
        assert_eq!([[1, 1], [1, 7_000], [2_000, 2_000]].map(is_cut_off_after), [true, true, false]);
    }
}
