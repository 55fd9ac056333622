//! The links between the kernels. They decide for each segment whether and when it arrives.

use super::kernels::{Route, Segment};
use super::tcp::Tcp;
use rand::RngExt;
use rand::rngs::StdRng;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Time between the late data of a connection and its end, so that the receiver acts on the data.
const LATE_END_US: u64 = 1_000_000;

/// Interval between two searches for expired connections.
const EXPIRY_CHECK_US: u64 = 5_000_000;

/// All links, and the segments on them.
pub struct Links {
    pub tcp: Tcp,
    pub now_us: u64,
    /// Whether a repeated segment can make up for a lost one. Otherwise a loss silences its direction.
    pub connections_recover: bool,
    /// Hosts whose losses silence a direction nevertheless.
    pub final_losses: BTreeSet<usize>,
    /// A fault has flushed since the last step.
    is_flushed: bool,
    rng: StdRng,
    /// Links by sender, then by receiver.
    links: Vec<Vec<Link>>,
    /// Segments by time of arrival, each list in the order of sending.
    in_flight: BTreeMap<u64, Vec<InFlightSegment>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum LinkState {
    Open,
    /// All segments are lost.
    Cut,
    /// Segments are lost on connections that the sender has opened, as behind a firewall of the receiver.
    /// Responses on the receiver's own connections arrive.
    Filtered,
    /// Arriving segments wait until the link is open.
    Held,
}

/// One direction between two hosts.
struct Link {
    state: LinkState,
    /// Raised to lose everything in flight: segments sent in an earlier period do not arrive.
    period: u32,
    held: Vec<InFlightSegment>,
    quality: LinkQuality,
}

/// Latency and loss of a link.
#[derive(Clone, Copy)]
pub struct LinkQuality {
    shortest_ms: u64,
    spread_ms: u64,
    /// Share of lost segments. Each loss takes everything in flight between the two hosts with it.
    loss: f64,
}

impl LinkQuality {
    pub fn new(shortest: Duration, longest: Duration, loss: f64) -> LinkQuality {
        let shortest_ms = shortest.as_millis() as u64;
        let longest_ms = longest.as_millis() as u64;
        LinkQuality { shortest_ms, spread_ms: longest_ms.saturating_sub(shortest_ms), loss }
    }

    fn draw_latency_us(self, rng: &mut StdRng) -> u64 {
        // Most segments are fast and few are slow; the mean of this factor is a fifth.
        let slow = rng.random::<f64>();
        let slow = slow * slow * slow * slow;
        (self.shortest_ms + (self.spread_ms as f64 * slow) as u64) * 1000
    }
}

struct InFlightSegment {
    segment: Segment,
    period: u32,
}

/// State of one direction of a connection.
#[derive(Default)]
pub struct Flow {
    /// Arrival time of its last segment. Only acknowledgements may arrive earlier.
    last_arrival_us: u64,
    /// Earliest arrival time of a FIN or reset.
    earliest_end_us: u64,
    /// Sequence number after the highest one that was sent.
    sent: Option<u32>,
    /// It has lost a segment for good, so only acknowledgements and resets still arrive.
    is_silent: bool,
    /// Its segments, while the connection is held.
    late: Option<Vec<Segment>>,
}

impl Links {
    pub fn new(tcp: Tcp, rng: StdRng) -> Links {
        Links {
            tcp,
            now_us: 0,
            connections_recover: false,
            final_losses: BTreeSet::new(),
            is_flushed: false,
            rng,
            links: Vec::new(),
            in_flight: BTreeMap::new(),
        }
    }

    /// Links a new host with all others, and with itself at the shortest latency.
    pub fn add_host(&mut self, usual: LinkQuality) {
        let link = |quality| Link { state: LinkState::Open, period: 0, held: Vec::new(), quality };
        let own = self.links.iter().map(|_| link(usual)).chain([link(LinkQuality { spread_ms: 0, ..usual })]);
        let own = own.collect();
        self.links.iter_mut().for_each(|links| links.push(link(usual)));
        self.links.push(own);
    }

    pub fn set_quality(&mut self, from: usize, to: usize, quality: LinkQuality) {
        self.links[from][to].quality = quality;
    }

    pub fn set_state(&mut self, from: usize, to: usize, state: LinkState) {
        let link = &mut self.links[from][to];
        link.state = state;
        match state {
            LinkState::Cut => link.period += 1,
            LinkState::Open => {
                // They are older than everything else of this link that is in flight.
                let first = self.in_flight.keys().next().map_or(self.now_us, |first| self.now_us.min(*first));
                self.in_flight.entry(first).or_default().splice(..0, link.held.drain(..));
            }
            LinkState::Filtered | LinkState::Held => {}
        }
    }

    /// Holds back what `host` sends on the connections that its process has open.
    pub fn hold_connections(&mut self, host: usize) {
        for (_, end) in self.tcp.ends_of(host).filter(|(_, end)| end.is_open()) {
            end.flow.late.get_or_insert_default();
        }
    }

    pub fn release_connections(&mut self, host: usize) {
        let mut released = Vec::new();
        for (_, end) in self.tcp.ends_of(host) {
            if let Some(late) = end.flow.late.take().filter(|late| !late.is_empty()) {
                end.flow.earliest_end_us = self.now_us + LATE_END_US;
                released.extend(late);
            }
        }
        released.into_iter().for_each(|segment| self.transmit(segment));
    }

    /// Sends what the kernels have produced since the last call.
    pub fn flush(&mut self) {
        for segment in self.tcp.collect(self.now_us) {
            self.send(segment);
        }
    }

    /// Sends what was written in the last step, so that a fault between two steps finds it in flight. Only the
    /// first fault does so, because each flush also advances the retransmission timers.
    pub fn flushed(&mut self) -> &mut Links {
        if !std::mem::replace(&mut self.is_flushed, true) {
            self.flush();
        }
        self
    }

    /// Advances the time, and delivers all segments that arrive until `now_us`.
    pub fn advance(&mut self, now_us: u64) {
        self.flush();
        if now_us / EXPIRY_CHECK_US > self.now_us / EXPIRY_CHECK_US {
            self.tcp.expire(now_us);
        }
        (self.now_us, self.is_flushed) = (now_us, false);
        let mut responses = Vec::new();
        while let Some(first) = self.in_flight.first_entry()
            && *first.key() <= now_us
        {
            responses.extend(first.remove().into_iter().filter_map(|due| self.arrive(due)));
        }
        responses.into_iter().for_each(|response| self.send(response));
    }

    /// Transmits a segment, unless its connection is held. Repetitions do not pile up behind a hold.
    fn send(&mut self, segment: Segment) {
        let Route { from, to } = segment.route;
        let Some(end) = self.tcp.end(segment.route) else { return };
        let is_new = segment.length() > 0 && end.flow.sent.is_none_or(|sent| !segment.ends_by(sent));
        if is_new {
            end.flow.sent = Some(segment.end());
        }
        if let Some(late) = &mut end.flow.late {
            if is_new || segment.is_reset() && !late.last().is_some_and(Segment::is_reset) {
                late.push(segment);
            }
        } else if is_new || segment.length() == 0 || self.links[from.host][to.host].state != LinkState::Held {
            self.transmit(segment);
        }
    }

    fn transmit(&mut self, segment: Segment) {
        let from = segment.route.from.host;
        let to = segment.route.to.host;
        let Some(end) = self.tcp.end(segment.route) else { return };
        if end.flow.is_silent && segment.length() > 0 {
            // Segments of a closed socket can no longer arrive, so its kernel need not keep repeating them.
            if end.is_closed() {
                self.tcp.reset(segment.route);
            }
            return;
        }
        let Link { state, period, quality, .. } = self.links[from][to];
        if state == LinkState::Cut || state == LinkState::Filtered && end.is_opener() {
            return self.lose(&segment);
        }
        if quality.loss > 0.0 && self.rng.random_bool(quality.loss) {
            // Losses come in bursts.
            if !segment.is_acknowledgement() {
                self.links[from][to].period += 1;
                self.links[to][from].period += 1;
            }
            return self.lose(&segment);
        }
        let mut arrival_us = self.now_us + quality.draw_latency_us(&mut self.rng);
        if segment.tcp.flags.fin || segment.is_reset() {
            arrival_us = arrival_us.max(end.flow.earliest_end_us);
        }
        if !segment.is_acknowledgement() {
            arrival_us = arrival_us.max(end.flow.last_arrival_us);
            end.flow.last_arrival_us = arrival_us;
        }
        self.in_flight.entry(arrival_us).or_default().push(InFlightSegment { segment, period });
    }

    /// Returns a response to send.
    fn arrive(&mut self, due: InFlightSegment) -> Option<Segment> {
        let route = due.segment.route;
        let link = &mut self.links[route.from.host][route.to.host];
        if link.period != due.period {
            self.lose(&due.segment);
            return None;
        }
        if link.state == LinkState::Held {
            link.held.push(due);
            return None;
        }
        self.tcp.deliver(due.segment)
    }

    fn lose(&mut self, segment: &Segment) {
        let recovers = self.connections_recover && !self.final_losses.contains(&segment.route.from.host);
        if let Some(end) = self.tcp.end(segment.route) {
            end.flow.is_silent |= segment.length() > 0 && !recovers;
        }
    }

    /// Number of segments that are in flight or held.
    #[cfg(test)]
    pub fn segments(&mut self) -> usize {
        let late = (0..self.links.len()).map(|host| {
            self.tcp.ends_of(host).flat_map(|(_, end)| &end.flow.late).map(Vec::len).sum::<usize>()
        });
        let held = self.links.iter().flatten().map(|link| link.held.len());
        late.chain(held).chain(self.in_flight.values().map(Vec::len)).sum()
    }
}
