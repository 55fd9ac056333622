//! The delays that this node measures, and whether it is cut off. `health::delays` takes the samples.

use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use strandline_core::contact::{Contact, CutOff};
use strandline_core::delays::{Delay, DelayReport, Window};
use strandline_record::BrokerId;
use strandline_wire::peer;
use tokio::sync::watch;

#[derive(Debug, Default)]
pub struct Contacts {
    pub measured: Mutex<Measurements>,
    cut_off: watch::Sender<Option<CutOff>>,
}

#[derive(Debug, Default)]
pub struct Measurements {
    pub pauses: Window,
    pub disk: Window,
    pub others: BTreeMap<BrokerId, Contact>,
    pub voters: BTreeSet<BrokerId>,
    pub has_majority: bool,
    /// Whether the node would be cut off with half of its session timeout.
    pub may_be_cut_off: bool,
}

fn is_replaceable(state: Option<&CutOff>) -> bool {
    state.is_some_and(|cut_off| cut_off.is_replaceable)
}

impl Contacts {
    pub fn cut_off(&self) -> Option<CutOff> {
        self.cut_off.borrow().clone()
    }

    /// Whether the other nodes may be changing the metadata without this one.
    pub fn may_miss_metadata(&self) -> bool {
        self.cut_off().is_some() || self.measured.lock().may_be_cut_off
    }

    pub fn set_cut_off(&self, new: Option<CutOff>) {
        if self.cut_off() != new {
            self.cut_off.send_replace(new);
        }
    }

    /// The state of this node if it is cut off from a cluster that may be working, so that readers should leave too.
    pub fn left_behind(&self) -> Option<CutOff> {
        self.cut_off().filter(|cut_off| cut_off.is_replaceable)
    }

    /// Completes when this node is next [left behind](Self::left_behind), not counting the present time.
    pub async fn next_left_behind(&self) {
        let mut states = self.cut_off.subscribe();
        // The sender is a field of `self`, so neither wait fails.
        let _ = states.wait_for(|state| !is_replaceable(state.as_ref())).await;
        let _ = states.wait_for(|state| is_replaceable(state.as_ref())).await;
    }

    /// Records how long a leader on this node has been waiting for each follower.
    pub fn awaited(&self, waits: impl Iterator<Item = (BrokerId, u64)>, now_ms: u64) {
        let mut measured = self.measured.lock();
        for (id, waited_ms) in waits {
            if let Some(contact) = measured.others.get_mut(&id) {
                contact.awaited(waited_ms, now_ms);
            }
        }
    }

    /// The delays for a heartbeat.
    pub fn describe(&self, now_ms: u64) -> peer::Delays {
        let measured = self.measured.lock();
        let wire = |window: &Window| {
            window.delay(now_ms).map(|Delay { lasting_ms, rising_ms }| peer::Delay { lasting_ms, rising_ms })
        };
        let others = measured.others.iter().map(|(id, contact)| peer::PeerDelays {
            broker_id: id.0,
            network: wire(&contact.network),
            replication: wire(&contact.replication),
        });
        peer::Delays { pauses: wire(&measured.pauses), disk: wire(&measured.disk), others: others.collect() }
    }
}

/// Reads the delays of a heartbeat.
pub fn reported(delays: &peer::Delays) -> DelayReport {
    let read = |delay: &peer::Delay| Delay { lasting_ms: delay.lasting_ms, rising_ms: delay.rising_ms };
    let pauses = delays.pauses.as_ref().map(read);
    let disk = delays.disk.as_ref().map(read);
    let mut report = DelayReport { pauses, disk, ..DelayReport::default() };
    for other in &delays.others {
        let entry = |delay: &peer::Delay| (BrokerId(other.broker_id), read(delay));
        report.network.extend(other.network.as_ref().map(entry));
        report.replication.extend(other.replication.as_ref().map(entry));
    }
    report
}
