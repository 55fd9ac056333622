//! A network whose sockets a test calls itself, between the steps.

use super::MS;
use crate::network::{Interface, Listener, Network, Stream};
use crate::seeds::Seed;
use futures::FutureExt;
use std::io::{self, ErrorKind};
use std::pin::pin;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Two hosts, `a` and `b`, one millisecond apart.
pub struct Rig {
    pub network: Network,
    pub a: Interface,
    pub b: Interface,
    now_us: u64,
}

impl Rig {
    pub fn new(seed: u64) -> Rig {
        let network = Network::new(Seed::new(seed), (MS, MS));
        Rig { a: network.add_host("a"), b: network.add_host("b"), network, now_us: 0 }
    }

    pub fn recovering(seed: u64) -> Rig {
        let rig = Rig::new(seed);
        rig.network.let_connections_recover();
        rig
    }

    pub fn run_for(&mut self, ms: u64) {
        (0..ms).for_each(|_| self.jump(1));
    }

    /// Lets this time pass in a single step.
    pub fn jump(&mut self, ms: u64) {
        self.now_us += ms * 1000;
        self.network.advance(self.now_us);
    }

    /// Runs until `future` is ready; `None` if it is not within a tenth of a second.
    pub fn wait<T>(&mut self, future: impl Future<Output = T>) -> Option<T> {
        let mut future = pin!(future);
        (0..100).find_map(|_| {
            future.as_mut().now_or_never().or_else(|| {
                self.run_for(1);
                None
            })
        })
    }

    pub fn listen(&self) -> Listener {
        self.b.listen("b:1").unwrap()
    }

    /// Connects `a` with port 1 of `b`.
    pub fn dial(&mut self) -> io::Result<Stream> {
        let a = self.a.clone();
        self.wait(a.connect("b:1")).unwrap_or_else(|| Err(ErrorKind::TimedOut.into()))
    }

    /// Returns the ends of a new connection at `a` and at `b`.
    pub fn connect(&mut self, listener: &Listener) -> (Stream, Stream) {
        (self.dial().unwrap(), self.wait(listener.accept()).unwrap().0)
    }

    /// Sends `bytes` as fast as possible to a reader that takes `chunk` bytes in each step. Returns what has
    /// arrived when all has, or after a minute.
    pub fn transfer(&mut self, from: &mut Stream, to: &mut Stream, bytes: &[u8], chunk: usize) -> Vec<u8> {
        let mut written = 0;
        let mut arrived = Vec::new();
        let mut buffer = vec![0; chunk];
        let until_us = self.now_us + 60_000_000;
        while arrived.len() < bytes.len() && self.now_us < until_us {
            written += offer(from, &bytes[written..]);
            self.run_for(1);
            let count = to.read_half.read(&mut buffer).now_or_never().map_or(0, Result::unwrap);
            arrived.extend(&buffer[..count]);
        }
        arrived
    }

    /// Number of sockets in the kernels of both hosts.
    pub fn sockets(&self) -> usize {
        let kernels = &self.network.0.lock().links.tcp.kernels;
        kernels.sockets(0) + kernels.sockets(1)
    }

    /// Number of segments that are in flight or held.
    pub fn segments(&self) -> usize {
        self.network.0.lock().links.segments()
    }
}

/// Writes as much as fits, and returns how much that was.
pub fn offer(stream: &mut Stream, bytes: &[u8]) -> usize {
    stream.write_half.write(bytes).now_or_never().map_or(0, Result::unwrap)
}

pub fn write(stream: &mut Stream, text: &str) {
    assert_eq!(offer(stream, text.as_bytes()), text.len());
}

/// Reads all that has arrived. The end of the stream is shown as `<end>`, a reset as `<reset>`.
pub fn read(stream: &mut Stream) -> String {
    let mut text = String::new();
    let mut buffer = [0; 1024];
    loop {
        match stream.read_half.read(&mut buffer).now_or_never() {
            None => return text,
            Some(Ok(0)) => return text + "<end>",
            Some(Ok(count)) => text += str::from_utf8(&buffer[..count]).unwrap(),
            Some(Err(error)) if error.kind() == ErrorKind::ConnectionReset => return text + "<reset>",
            Some(Err(error)) => panic!("{error}"),
        }
    }
}

/// Bytes in which a missing or repeated piece shows.
pub fn pattern(length: usize) -> Vec<u8> {
    (0..length).map(|index| (index % 251) as u8).collect()
}
