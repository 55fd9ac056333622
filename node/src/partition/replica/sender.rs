//! The sending half of a fetcher's stream, which the fetcher's task shares with the journal's thread.
//!
//! After a flush that thread writes the acknowledgements itself, unless it has more to do. Handing them to the task would
//! wake two threads of the runtime.

use super::frame::FrameWriter;
use futures::FutureExt;
use std::io;
use strandline_raft::io::BoxedIo;
use strandline_wire::peer::{ReplicaFetch, ReplicaFetchPartition};
use tokio::io::WriteHalf;
use tokio::runtime::Handle;

/// Writes the requests of one stream.
pub struct Sender {
    writer: FrameWriter<WriteHalf<BoxedIo>>,
    /// A message without partitions.
    blank: ReplicaFetch,
    runtime: Handle,
}

impl Sender {
    /// Takes over a stream whose first message is sent. Must be called in the stream's runtime.
    pub fn new(writer: FrameWriter<WriteHalf<BoxedIo>>, blank: ReplicaFetch) -> Self {
        Sender { writer, blank, runtime: Handle::current() }
    }

    /// Adds a message to those that [`Sender::flush`] writes.
    pub fn queue(&mut self, partitions: Vec<ReplicaFetchPartition>) {
        self.writer.queue(&ReplicaFetch { partitions, ..self.blank.clone() }, Vec::new());
    }

    /// Writes what the connection has not taken yet, if anything. Cancel safe.
    pub async fn flush(&mut self) -> io::Result<()> {
        if self.writer.is_flushed() { Ok(()) } else { self.writer.flush().await }
    }

    /// Sends what `gather` returns, from any thread and without waiting. `false`: the connection is full or broken, and
    /// the task must continue. `gather` is not called while an earlier message is unfinished.
    pub fn try_send(&mut self, gather: impl FnOnce() -> Vec<ReplicaFetchPartition>) -> bool {
        if !self.writer.is_flushed() {
            return false;
        }
        let partitions = gather();
        if partitions.is_empty() {
            return true;
        }
        self.queue(partitions);
        // A connection that is full may start a timer.
        let _runtime = self.runtime.enter();
        self.writer.flush().now_or_never().is_some_and(|written| written.is_ok())
    }
}

#[cfg(test)]
mod tests {
    use super::super::frame::{FrameReader, Limits};
    use super::*;
    use prost::Message;

    fn requests(count: u64) -> Vec<ReplicaFetchPartition> {
        (1..=count).map(|number| ReplicaFetchPartition { number, ..Default::default() }).collect()
    }

    #[tokio::test]
    async fn a_message_for_which_the_connection_has_no_room_is_finished_by_the_task() {
        let (near, far) = tokio::io::duplex(64);
        let (_, write) = tokio::io::split(Box::new(near) as BoxedIo);
        let mut sender = Sender::new(FrameWriter::new(write), ReplicaFetch::default());
        assert!(sender.try_send(|| requests(1)));
        assert!(!sender.try_send(|| requests(100)));
        assert!(!sender.try_send(|| panic!("the requests would wait in memory")));
        sender.queue(requests(2));
        let mut reader = FrameReader::new(far, Limits { head: 1 << 20, body: 0 });
        let read = async {
            for count in [1, 100, 2] {
                let head = reader.next().await.unwrap().unwrap().head;
                assert_eq!(ReplicaFetch::decode(head).unwrap().partitions, requests(count));
            }
        };
        futures::future::join(sender.flush(), read).await.0.unwrap();
        drop(reader);
        assert!(!sender.try_send(|| requests(1)), "the connection is broken");
        assert!(sender.flush().await.is_err());
    }
}
