//! Additions to the TCP of `turmoil-net` 0.1.0. Every segment passes here when it leaves a kernel and again
//! before it enters one, so the gaps can be filled from outside. `tests/additions.rs` has a test for each.
//!
//! | Gap | Addition |
//! |---|---|
//! | A closed window does not open again for small reads | every segment shows the full window |
//! | A repeated segment is not acknowledged | [`Tcp::deliver`] acknowledges it |
//! | A segment that is only partly new is dropped | its known part is cut off |
//! | A reset deletes unread data | the socket saves the data first |
//! | Data for a closed socket is accepted | the sender gets a reset |
//! | A half-open connection drops data, and blocks its port after a reset | its handshake is completed first |
//! | Closed sockets block their port | [`Tcp::free_port`] |
//! | Closed sockets wait for their peer forever | [`Tcp::expire`] |
//!
//! The crate is pinned. With a new version, remove each addition whose test passes without it.

use super::kernels::{Endpoint, Kernels, Route, Segment};
use super::links::Flow;
use super::stream::Socket;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

/// Lifetime of a connection of which no process holds an end, as `tcp_fin_timeout` of Linux.
const ORPHAN_US: u64 = 60_000_000;

/// The kernels, and what their segments have shown about each connection.
pub struct Tcp {
    pub kernels: Kernels,
    /// Both ends of every connection, each by the route on which it sends.
    ends: BTreeMap<Route, ConnectionEnd>,
}

/// One end of a connection.
pub struct ConnectionEnd {
    /// Sequence number of the SYN, if this end has opened the connection.
    opened_with: Option<u32>,
    state: State,
    /// Time at which it was created or closed.
    since_us: u64,
    /// Next sequence number that its kernel expects, by its last acknowledgement.
    expects: Option<u32>,
    /// State of the links for the segments that it sends.
    pub flow: Flow,
}

enum State {
    /// Its kernel has not responded to the SYN.
    Asked,
    /// Its kernel has responded to the SYN, and waits for this acknowledgement.
    HalfOpen(u32),
    /// It waits for `connect` or `accept` to return it.
    Unclaimed,
    Open(Weak<Mutex<Socket>>),
    /// Its process has closed it. The kernel still sends what was written.
    Closed,
    /// Its kernel has forgotten it.
    Reset,
}

impl ConnectionEnd {
    fn new(opened_with: Option<u32>, state: State, now_us: u64) -> ConnectionEnd {
        ConnectionEnd { opened_with, state, since_us: now_us, expects: None, flow: Flow::default() }
    }

    pub fn is_opener(&self) -> bool {
        self.opened_with.is_some()
    }

    pub fn is_open(&self) -> bool {
        matches!(self.state, State::Open(_))
    }

    pub fn is_closed(&self) -> bool {
        matches!(self.state, State::Closed)
    }
}

impl Tcp {
    pub fn new(kernels: Kernels) -> Tcp {
        Tcp { kernels, ends: BTreeMap::new() }
    }

    /// The end that sends on `route`. `None` if its connection has expired.
    pub fn end(&mut self, route: Route) -> Option<&mut ConnectionEnd> {
        self.ends.get_mut(&route)
    }

    pub fn ends_of(&mut self, host: usize) -> impl Iterator<Item = (Route, &mut ConnectionEnd)> {
        self.ends
            .iter_mut()
            .filter(move |(route, _)| route.from.host == host)
            .map(|(route, end)| (*route, end))
    }

    /// Takes the segments that the kernels want to send.
    pub fn collect(&mut self, now_us: u64) -> Vec<Segment> {
        let mut segments = self.kernels.collect();
        segments.retain_mut(|segment| self.follow(segment, now_us));
        segments
    }

    /// Updates the sender's end. Returns whether the segment may leave.
    fn follow(&mut self, segment: &mut Segment, now_us: u64) -> bool {
        let route = segment.route;
        let flags = segment.tcp.flags;
        let seq = segment.tcp.seq;
        if flags.syn && !flags.ack && self.end(route).is_none_or(|end| end.opened_with != Some(seq)) {
            // The peer may remember an earlier connection between the same ports.
            self.reset(route.back());
            self.ends.insert(route, ConnectionEnd::new(Some(seq), State::Unclaimed, now_us));
            self.ends.insert(route.back(), ConnectionEnd::new(None, State::Asked, now_us));
        }
        let Some(end) = self.end(route) else { return false };
        match end.state {
            State::Reset => return false,
            _ if flags.rst => end.state = State::Reset,
            State::Asked if flags.syn => end.state = State::HalfOpen(segment.end()),
            _ => {}
        }
        if flags.ack {
            end.expects = Some(segment.tcp.ack);
        }
        // A full receiver drops the excess and the sender repeats it, so a writer still has to wait.
        segment.tcp.window = u16::MAX;
        true
    }

    /// Hands a segment to its receiver. Returns the response if the receiver's kernel does not give it.
    pub fn deliver(&mut self, mut segment: Segment) -> Option<Segment> {
        let back = segment.route.back();
        if segment.is_reset() {
            self.reset(back);
            return None;
        }
        let end = self.ends.get_mut(&back)?;
        if matches!(end.state, State::Reset) {
            return Some(Segment::reset(back));
        }
        if let Some(expected) = end.expects.filter(|_| segment.length() > 0) {
            if segment.ends_by(expected) {
                return Some(Segment::acknowledgement(back, expected));
            }
            let known = expected.wrapping_sub(segment.tcp.seq) as usize;
            if known < segment.tcp.payload.len() {
                (segment.tcp.seq, segment.tcp.payload) = (expected, segment.tcp.payload.slice(known..));
            }
        }
        match end.state {
            State::Closed if !segment.tcp.payload.is_empty() => {
                self.reset(back);
                return Some(Segment::reset(back));
            }
            State::HalfOpen(next) if !segment.tcp.flags.syn => {
                end.state = State::Unclaimed;
                self.kernels.deliver(Segment::acknowledgement(segment.route, next), false);
            }
            _ => {}
        }
        self.kernels.deliver(segment, end.is_opener());
        None
    }

    /// Makes a kernel forget the end that sends on `route`, without notifying the peer.
    pub fn reset(&mut self, route: Route) {
        let Some(end) = self.ends.get_mut(&route) else { return };
        match std::mem::replace(&mut end.state, State::Reset) {
            State::HalfOpen(next) => {
                self.kernels.deliver(Segment::acknowledgement(route.back(), next), false)
            }
            State::Open(socket) => socket.upgrade().iter().for_each(|socket| socket.lock().save_unread()),
            State::Asked | State::Unclaimed | State::Closed | State::Reset => {}
        }
        self.kernels.deliver(Segment::reset(route.back()), end.is_opener());
    }

    /// Notes that a process holds the end that sends on `route`.
    pub fn claim(&mut self, route: Route, socket: &Arc<Mutex<Socket>>) {
        if let Some(end) = self.end(route).filter(|end| matches!(end.state, State::Unclaimed)) {
            end.state = State::Open(Arc::downgrade(socket));
        }
    }

    /// Notes that the process closes this socket.
    pub fn close(&mut self, route: Route, socket: &Arc<Mutex<Socket>>, now_us: u64) {
        if let Some(end) = self.end(route)
            && matches!(&end.state, State::Open(open) if open.as_ptr() == Arc::as_ptr(socket))
        {
            (end.state, end.since_us) = (State::Closed, now_us);
        }
    }

    /// Resets the closed sockets of a port. The kernel removes them at the next [`Tcp::collect`].
    pub fn free_port(&mut self, port: Endpoint) {
        let closed = self.ends_of(port.host).filter(|(route, end)| route.from == port && end.is_closed());
        for route in closed.map(|(route, _)| route).collect::<Vec<_>>() {
            self.reset(route);
        }
    }

    /// Removes connections of which no process has held an end for a minute.
    pub fn expire(&mut self, now_us: u64) {
        let is_old = |end: &ConnectionEnd| !end.is_open() && end.since_us + ORPHAN_US <= now_us;
        let old = self.ends.iter().filter(|(route, end)| is_old(end) && is_old(&self.ends[&route.back()]));
        for route in old.map(|(route, _)| *route).collect::<Vec<_>>() {
            self.reset(route);
            self.ends.remove(&route);
        }
    }
}
