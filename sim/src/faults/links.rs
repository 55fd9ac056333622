//! Combines the network faults in effect for each pair of hosts. Two faults may break the same pair; it is
//! restored when the last of them ends.

use crate::world::{LATENCY, World};
use std::collections::BTreeMap;
use std::time::Duration;

/// Number of a fault in effect.
pub type FaultId = u64;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LinkFault {
    /// Messages from the first host to the second are lost.
    Cut,
    /// Messages from the first host to the second are lost on connections that the first has opened.
    Filter,
    /// Messages between the two are held back.
    Hold,
}

#[derive(Debug, Default)]
pub struct Links {
    /// (fault, from, to, kind).
    broken: Vec<(FaultId, String, String, LinkFault)>,
    latency: Vec<(FaultId, String, String, Latency)>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Latency {
    /// Every message takes this long.
    Fixed(Duration),
    /// Every message takes up to this long.
    UpTo(Duration),
    /// Usual latency, but this share of the messages is lost.
    Loss(f64),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct PairState {
    cut_forward: bool,
    cut_back: bool,
    filtered_forward: bool,
    filtered_back: bool,
    held: bool,
}

impl Links {
    pub fn cut(&mut self, world: &mut World, fault: FaultId, from: &str, to: &str) {
        self.change(world, from, to, |links| {
            links.broken.push((fault, from.to_owned(), to.to_owned(), LinkFault::Cut));
        });
    }

    pub fn filter(&mut self, world: &mut World, fault: FaultId, from: &str, to: &str) {
        self.change(world, from, to, |links| {
            links.broken.push((fault, from.to_owned(), to.to_owned(), LinkFault::Filter));
        });
    }

    pub fn hold(&mut self, world: &mut World, fault: FaultId, one: &str, other: &str) {
        self.change(world, one, other, |links| {
            links.broken.push((fault, one.to_owned(), other.to_owned(), LinkFault::Hold));
        });
    }

    pub fn slow(&mut self, world: &mut World, fault: FaultId, one: &str, other: &str, latency: Latency) {
        self.latency.push((fault, one.to_owned(), other.to_owned(), latency));
        self.set_latency(world, one, other);
    }

    /// Ends a fault and restores the pairs that no other fault breaks.
    pub fn end(&mut self, world: &mut World, fault: FaultId) {
        let pairs: Vec<(String, String)> =
            self.broken.iter().filter(|b| b.0 == fault).map(|b| (b.1.clone(), b.2.clone())).collect();
        for (one, other) in pairs {
            self.change(world, &one, &other, |links| {
                links.broken.retain(|(id, a, b, _)| !(*id == fault && *a == one && *b == other));
            });
        }
        let pairs: Vec<(String, String)> =
            self.latency.iter().filter(|l| l.0 == fault).map(|l| (l.1.clone(), l.2.clone())).collect();
        self.latency.retain(|l| l.0 != fault);
        for (one, other) in pairs {
            self.set_latency(world, &one, &other);
        }
    }

    /// Ends all faults.
    pub fn heal(&mut self, world: &mut World) {
        let faults: Vec<FaultId> =
            self.broken.iter().map(|b| b.0).chain(self.latency.iter().map(|l| l.0)).collect();
        for fault in faults {
            self.end(world, fault);
        }
    }

    fn change(&mut self, world: &mut World, one: &str, other: &str, change: impl FnOnce(&mut Links)) {
        let before = self.pair(one, other);
        change(self);
        let after = self.pair(one, other);
        if before == after {
            return;
        }
        // The simulated network keeps one state per direction, so a link is restored before it gets its new
        // state. Held messages are delivered then.
        if before.held && !after.held {
            world.release(one, other);
        } else if before != PairState::default() {
            world.reconnect(one, other);
        }
        match after {
            PairState { held: true, .. } => world.hold(one, other),
            PairState { cut_forward: true, cut_back: true, .. } => world.cut_both(one, other),
            PairState { cut_forward: true, .. } => world.cut(one, other),
            PairState { cut_back: true, .. } => world.cut(other, one),
            PairState { filtered_forward, filtered_back, .. } => {
                if filtered_forward {
                    world.filter(one, other);
                }
                if filtered_back {
                    world.filter(other, one);
                }
            }
        }
    }

    fn pair(&self, one: &str, other: &str) -> PairState {
        let mut pair = PairState::default();
        for (_, from, to, how) in &self.broken {
            let forward = from == one && to == other;
            let back = from == other && to == one;
            match how {
                LinkFault::Cut => {
                    pair.cut_forward |= forward;
                    pair.cut_back |= back;
                }
                LinkFault::Filter => {
                    pair.filtered_forward |= forward;
                    pair.filtered_back |= back;
                }
                LinkFault::Hold => pair.held |= forward || back,
            }
        }
        pair
    }

    fn set_latency(&self, world: &mut World, one: &str, other: &str) {
        let mut slowest = Duration::ZERO;
        let mut spread = LATENCY.1;
        let mut loss = 0.0f64;
        let mut by_link: BTreeMap<FaultId, Latency> = BTreeMap::new();
        for (fault, a, b, latency) in &self.latency {
            if (a == one && b == other) || (a == other && b == one) {
                by_link.insert(*fault, *latency);
            }
        }
        for latency in by_link.values() {
            match latency {
                Latency::Fixed(latency) => slowest = slowest.max(*latency),
                Latency::UpTo(latency) => spread = spread.max(*latency),
                Latency::Loss(rate) => loss = loss.max(*rate),
            }
        }
        world.set_link(one, other, LATENCY.0.max(slowest), spread.max(slowest), loss);
    }
}
