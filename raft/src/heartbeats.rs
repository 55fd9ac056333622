//! The leader's heartbeats to one member, on a stream that stays open. A call for each would take twice the writes to
//! the socket, and a task on both sides.
//!
//! openraft sends the next heartbeat only after the response to the last one. A member behind a slow network, or with a
//! slow disk, would take that pause for the leader's death. So a heartbeat is repeated while its response is missing.
//!
//! With the default settings, a follower that has responded within 75 ms skips a round. So an idle one gets a heartbeat
//! every 100 ms, and a busy one none. It campaigns after 600 ms of silence at the earliest.

use crate::proto::Message;
use crate::proto::raft_client::RaftClient;
use futures::channel::mpsc;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use std::time::Duration;
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

/// Most heartbeats that a member reads ahead of its responses.
pub const PENDING_RESPONSES_MAX: usize = 256;

/// The way in which heartbeats reach a member. It must be replaced by a new one after a heartbeat has failed or was
/// abandoned: a late response would count for the next heartbeat.
#[derive(Default)]
pub enum Heartbeats {
    #[default]
    Unopened,
    Stream(HeartbeatStream),
    /// The member runs a release without the stream.
    Calls,
}

pub struct HeartbeatStream {
    requests: mpsc::Sender<Message>,
    /// The mutex only makes it `Sync`, which openraft requires.
    responses: parking_lot::Mutex<BoxStream<'static, Result<Message, Status>>>,
    /// Repetitions of the last heartbeat. Their responses come next, and confirm nothing about a later one.
    repeated: usize,
}

impl Heartbeats {
    /// Sends a heartbeat and waits for its response. It is repeated after each `interval` while `leads` holds. The
    /// caller sets the deadline.
    pub async fn send(
        &mut self,
        mut client: RaftClient<Channel>,
        message: Message,
        interval: Duration,
        leads: impl Fn() -> bool + Send,
    ) -> Result<Response<Message>, Status> {
        if matches!(self, Heartbeats::Unopened) {
            *self = Heartbeats::Stream(HeartbeatStream::open(client.clone()));
        }
        if let Heartbeats::Stream(stream) = self {
            match stream.exchange(&message, interval, leads).await {
                Err(status) if status.code() == Code::Unimplemented => *self = Heartbeats::Calls,
                response => return response.map(Response::new),
            }
        }
        client.append(message).await
    }
}

impl HeartbeatStream {
    /// Requests do not wait for the stream to open, which would take a round trip.
    fn open(mut client: RaftClient<Channel>) -> Self {
        let (requests, queued) = mpsc::channel::<Message>(2);
        let opening = async move { client.heartbeats(queued).await.map(Response::into_inner) };
        let responses = futures::stream::once(opening).try_flatten().boxed();
        HeartbeatStream { requests, responses: parking_lot::Mutex::new(responses), repeated: 0 }
    }

    async fn exchange(
        &mut self,
        message: &Message,
        interval: Duration,
        leads: impl Fn() -> bool + Send,
    ) -> Result<Message, Status> {
        let ended = || Status::unavailable("the stream of heartbeats has ended");
        self.requests.try_send(message.clone()).map_err(|_| ended())?;
        let mut outdated = std::mem::take(&mut self.repeated);
        let mut repeat_at = tokio::time::Instant::now() + interval;
        loop {
            match tokio::time::timeout_at(repeat_at, self.responses.get_mut().next()).await {
                Ok(Some(Ok(_))) if outdated > 0 => outdated -= 1,
                Ok(response) => return response.unwrap_or_else(|| Err(ended())),
                Err(_) => {
                    repeat_at = tokio::time::Instant::now() + interval;
                    let repetition = Message { is_notice: true, ..message.clone() };
                    self.repeated += usize::from(leads() && self.requests.try_send(repetition).is_ok());
                }
            }
        }
    }
}
