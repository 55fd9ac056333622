//! A follower's proposals to the leader, on a stream that stays open. A call for each would take headers, buffers and a
//! task on both sides.
//!
//! Invariant: a stream is used again only after its last proposal got a response, so each response belongs to the
//! proposal that waits.
//!
//! Large proposals, and those for a leader of an earlier release, get a call each.

use crate::network::{Peers, TrafficClass};
use crate::proto::raft_client::RaftClient;
use crate::proto::{Proposal, ProposalReply};
use futures::channel::mpsc;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt, TryStreamExt};
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

/// Larger proposals get a call of their own, because a stream keeps its buffers.
const STREAMED_BYTES_MAX: usize = 64 << 10;

/// The receiver of proposals.
#[derive(Debug, PartialEq, Eq)]
pub struct Leader {
    pub id: u64,
    pub term: u64,
    pub address: String,
}

/// The leader that has responded to the last proposal, and the way to it.
#[derive(Default)]
pub struct Forwarding(Option<(Leader, Route)>);

enum Route {
    Stream(ProposalStream),
    /// The leader runs a release without the stream.
    Calls,
}

impl Forwarding {
    /// Sends a proposal and waits for its response. The caller sets the deadline.
    pub async fn send(
        &mut self,
        peers: &Peers,
        leader: Leader,
        proposal: Proposal,
    ) -> Result<ProposalReply, Status> {
        let target = leader.id;
        self.exchange(peers, leader, proposal).await.inspect_err(|status| peers.note_failure(target, status))
    }

    async fn exchange(
        &mut self,
        peers: &Peers,
        leader: Leader,
        proposal: Proposal,
    ) -> Result<ProposalReply, Status> {
        let client = || peers.client(leader.id, &leader.address, TrafficClass::Urgent);
        if proposal.commands.len() > STREAMED_BYTES_MAX {
            return client().propose(proposal).await.map(Response::into_inner);
        }
        let stream = match self.0.take() {
            Some((known, Route::Calls)) if known == leader => None,
            // The outcome would be unknown on a broken stream. A new one can tell that nothing was sent.
            Some((known, Route::Stream(mut stream))) if known == leader => {
                Some(if stream.has_ended() { ProposalStream::open(client()) } else { stream })
            }
            _ => Some(ProposalStream::open(client())),
        };
        if let Some(mut stream) = stream {
            match stream.exchange(proposal.clone()).await {
                Err(status) if status.code() == Code::Unimplemented => {}
                Err(status) => return Err(status),
                Ok(reply) => {
                    self.0 = Some((leader, Route::Stream(stream)));
                    return Ok(reply);
                }
            }
        }
        let reply = client().propose(proposal).await?.into_inner();
        self.0 = Some((leader, Route::Calls));
        Ok(reply)
    }
}

struct ProposalStream {
    requests: mpsc::Sender<Proposal>,
    responses: BoxStream<'static, Result<ProposalReply, Status>>,
}

impl ProposalStream {
    /// The first proposal does not wait for the stream to open, which would take a round trip.
    fn open(mut client: RaftClient<Channel>) -> Self {
        let (requests, queued) = mpsc::channel::<Proposal>(1);
        let opening = async move { client.proposals(queued).await.map(Response::into_inner) };
        ProposalStream { requests, responses: futures::stream::once(opening).try_flatten().boxed() }
    }

    fn has_ended(&mut self) -> bool {
        self.requests.is_closed() || self.responses.next().now_or_never().is_some()
    }

    async fn exchange(&mut self, proposal: Proposal) -> Result<ProposalReply, Status> {
        let ended = || Status::unavailable("the stream of proposals has ended");
        self.requests.try_send(proposal).map_err(|_| ended())?;
        self.responses.next().await.unwrap_or_else(|| Err(ended()))
    }
}
