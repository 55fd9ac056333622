//! Holds entries of offsets back from a learner, and sends them together. No commit waits for a learner, and each request
//! costs it a sync and several wake-ups. Otherwise that cost would grow with the product of entries and nodes.
//!
//! The entries are released:
//! * with any entry that changes more than offsets;
//! * once an entry is committed that the learner may have proposed, so that it needs no separate commit notice;
//! * once the index of another node's linearizable read is committed;
//! * after [`HOLD_MAX`], or when they fill a request.
//!
//! A status that waits for another node's index releases nothing, and can take that long.
//!
//! To Raft this looks like a slow network. openraft matches responses to requests by their log ids, not by counting.

use crate::network::Peers;
use crate::types::{Entry, TypeConfig};
use futures::{Stream, StreamExt};
use openraft::EntryPayload;
use openraft::raft::AppendEntriesRequest;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

type Append = AppendEntriesRequest<TypeConfig>;

/// Longest time for which an entry is held.
const HOLD_MAX: Duration = Duration::from_millis(50);
/// Number of entries, and bytes of their commands, that fill a request.
const FULL_ENTRIES: usize = 256;
const FULL_BYTES: usize = 256 << 10;

/// Returns the requests of one stream to the member `target`, merged where they may wait.
pub fn merged<S>(input: S, peers: Arc<Peers>, target: u64) -> impl Stream<Item = Append>
where
    S: Stream<Item = Append> + Unpin,
{
    let read_index = peers.read_index.subscribe();
    let input = input.fuse();
    let merger = Merger { input, peers, target, read_index, has_begun: false, awaited: None, sent_commit: 0 };
    futures::stream::unfold(merger, |mut merger| async move {
        let request = merger.next().await?;
        Some((request, merger))
    })
}

struct Merger<S> {
    input: futures::stream::Fuse<S>,
    peers: Arc<Peers>,
    target: u64,
    read_index: watch::Receiver<u64>,
    has_begun: bool,
    /// Index of an entry whose commit the learner must learn at once.
    awaited: Option<u64>,
    /// The last commit index that was certainly sent. A request without entries may still be left out.
    sent_commit: u64,
}

impl<S: Stream<Item = Append> + Unpin> Merger<S> {
    async fn next(&mut self) -> Option<Append> {
        let mut request = self.input.next().await?;
        let is_first = !std::mem::replace(&mut self.has_begun, true);
        if is_first || !self.peers.is_learner(self.target) {
            // Any of these entries, and of the earlier ones, may change more than offsets.
            self.awaited = last_index(&request);
        } else if !request.entries.is_empty() && self.may_hold(&request) {
            self.collect(&mut request).await;
        }
        if self.awaited.is_some() {
            self.awaited = last_index(&request).filter(|last| !is_committed(&request, *last));
        }
        if is_first || !request.entries.is_empty() {
            self.sent_commit = request.leader_commit.map_or(0, |id| id.index);
        }
        Some(request)
    }

    /// Adds the following requests to `held` until it must be sent.
    async fn collect(&mut self, held: &mut Append) {
        let mut timer = std::pin::pin!(tokio::time::sleep_until(Instant::now() + HOLD_MAX));
        loop {
            let read_index = *self.read_index.borrow_and_update();
            let is_read = read_index > self.sent_commit && is_committed(held, read_index);
            let is_awaited = self.awaited.is_some_and(|index| is_committed(held, index));
            if is_read || is_awaited || is_full(&held.entries) {
                return;
            }
            let next = tokio::select! {
                biased;
                next = self.input.next() => next,
                Ok(()) = self.read_index.changed() => continue,
                () = &mut timer => None,
            };
            let Some(next) = next else { return };
            let may_hold = self.may_hold(&next);
            // The requests of a stream have one vote, and each continues the one before it.
            assert_eq!(next.prev_log_id.map(|id| id.index), last_index(held));
            held.entries.extend(next.entries);
            held.leader_commit = next.leader_commit;
            if !may_hold {
                return;
            }
        }
    }

    /// Returns whether the entries of a request may wait, and notes whether their commit is awaited.
    fn may_hold(&mut self, request: &Append) -> bool {
        let has_only_offsets =
            request.entries.iter().all(|entry| self.peers.entry_kinds.has_only_offsets(entry));
        if !has_only_offsets || self.peers.proposers.contains(self.target) {
            self.awaited = self.awaited.or(request.entries.first().map(|entry| entry.log_id.index));
        }
        has_only_offsets
    }
}

/// Index of the last entry that the receiver has after this request.
fn last_index(request: &Append) -> Option<u64> {
    let last = request.entries.last().map(|entry| entry.log_id);
    last.or(request.prev_log_id).map(|id| id.index)
}

fn is_committed(request: &Append, index: u64) -> bool {
    request.leader_commit.is_some_and(|committed| committed.index >= index)
}

fn is_full(entries: &[Entry]) -> bool {
    let mut bytes = 0;
    for entry in entries {
        if let EntryPayload::Normal(proposal) = &entry.payload {
            bytes += proposal.0.len();
        }
    }
    entries.len() >= FULL_ENTRIES || bytes >= FULL_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commit_notices::tests::request;
    use futures::FutureExt;
    use futures::channel::mpsc;
    use futures::stream::BoxStream;
    use strandline_metadata::Command;

    const LEARNER: u64 = 4;

    /// A stream of requests to a member, which has been sent all entries up to 5 and knows that they are committed.
    struct Link {
        peers: Arc<Peers>,
        input: mpsc::UnboundedSender<Append>,
        output: BoxStream<'static, Append>,
    }

    impl Link {
        fn to(target: u64) -> Self {
            let connect: crate::Connect = Arc::new(|_| Box::pin(std::future::pending()));
            let peers = Arc::new(Peers::new(1, connect, Default::default()));
            peers.set_learners([LEARNER].into());
            let (input, requests) = mpsc::unbounded();
            let output = merged(requests, peers.clone(), target).boxed();
            let mut link = Link { peers, input, output };
            assert_eq!(link.send(5, &[], 5), Some((5, 0, 5)));
            link
        }

        fn send(
            &mut self,
            previous: u64,
            commands: &[&Command],
            committed: u64,
        ) -> Option<(u64, usize, u64)> {
            self.input.unbounded_send(request(previous, commands, committed)).unwrap();
            self.sent()
        }

        /// The previous index, the number of entries and the commit index of a request that leaves now.
        fn sent(&mut self) -> Option<(u64, usize, u64)> {
            let request = self.output.next().now_or_never()??;
            Some((request.prev_log_id?.index, request.entries.len(), request.leader_commit?.index))
        }
    }

    fn commit() -> Command {
        Command::CommitOffsets { group: "g".into(), member: None, offsets: Vec::new() }
    }

    #[tokio::test(start_paused = true)]
    async fn offsets_go_to_a_voter_at_once_and_to_a_learner_together() {
        assert_eq!(Link::to(2).send(5, &[&commit()], 5), Some((5, 1, 5)));

        let mut link = Link::to(LEARNER);
        assert_eq!(link.send(5, &[&commit()], 5), None);
        assert_eq!(link.send(6, &[&commit()], 6), None);
        assert_eq!(link.send(7, &[], 7), None);
        tokio::time::sleep(2 * HOLD_MAX).await;
        assert_eq!(link.sent(), Some((5, 2, 7)));

        assert_eq!(link.send(7, &[&commit(); FULL_ENTRIES], 7), Some((7, FULL_ENTRIES, 7)));
    }

    #[tokio::test(start_paused = true)]
    async fn neither_another_change_nor_its_commit_waits() {
        let mut link = Link::to(LEARNER);
        assert_eq!(link.send(5, &[&commit()], 5), None);
        assert_eq!(link.send(6, &[&Command::AllocateProducerIds { count: 1 }], 6), Some((5, 2, 6)));
        assert_eq!(link.send(7, &[&commit()], 7), Some((7, 1, 7)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_proposer_gets_its_entry_together_with_the_commit() {
        let mut link = Link::to(LEARNER);
        let proposing = link.peers.proposers.enter(LEARNER);
        assert_eq!(link.send(5, &[&commit()], 5), None);
        drop(proposing);
        assert_eq!(link.send(6, &[], 6), Some((5, 1, 6)));
        assert_eq!(link.send(6, &[&commit()], 6), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_read_of_an_entry_that_was_sent_before_its_commit_releases_the_next_one() {
        let mut link = Link::to(LEARNER);
        assert_eq!(link.send(5, &[&commit()], 5), None);
        tokio::time::sleep(2 * HOLD_MAX).await;
        assert_eq!(link.sent(), Some((5, 1, 5)));

        // `CommitNotices` leaves this notice out, so only the next entry tells the learner of the commit.
        assert_eq!(link.send(6, &[], 6), Some((6, 0, 6)));
        assert_eq!(link.send(6, &[&commit()], 6), None);
        link.peers.note_read(6);
        assert_eq!(link.sent(), Some((6, 1, 6)));
        assert_eq!(link.send(7, &[&commit()], 7), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_read_and_the_end_of_the_stream_release_the_entries() {
        let mut link = Link::to(LEARNER);
        assert_eq!(link.send(5, &[&commit()], 6), None);
        link.peers.note_read(6);
        assert_eq!(link.sent(), Some((5, 1, 6)));

        assert_eq!(link.send(6, &[&commit()], 6), None);
        link.input.close_channel();
        assert_eq!(link.sent(), Some((6, 1, 6)));
    }
}
