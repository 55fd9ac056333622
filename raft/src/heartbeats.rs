//! The leader's heartbeats to one member, on a stream that stays open. A call for each would take twice the writes to
//! the socket, and a task on both sides.

use crate::proto::Message;
use crate::proto::raft_client::RaftClient;
use futures::channel::mpsc;
use tonic::transport::Channel;
use tonic::{Code, Response, Status, Streaming};

/// The way in which heartbeats reach a member. It must be replaced by a new one after a heartbeat has failed or was
/// abandoned: a late response would count for the next heartbeat.
#[derive(Default)]
pub enum Heartbeats {
    #[default]
    Unopened,
    Stream(mpsc::Sender<Message>, Box<Streaming<Message>>),
    /// The member runs a release without the stream.
    Calls,
}

impl Heartbeats {
    /// Sends a heartbeat and waits for its response. The caller sets the deadline.
    pub async fn send(
        &mut self,
        mut client: RaftClient<Channel>,
        message: Message,
    ) -> Result<Response<Message>, Status> {
        let ended = || Status::unavailable("the stream of heartbeats has ended");
        if matches!(self, Heartbeats::Unopened) {
            let (mut sender, requests) = mpsc::channel(1);
            // The first one does not wait for the stream to open, which would take a round trip of its deadline.
            sender.try_send(message.clone()).expect("the channel is new");
            *self = match client.heartbeats(requests).await {
                Ok(responses) => Heartbeats::Stream(sender, Box::new(responses.into_inner())),
                Err(status) if status.code() == Code::Unimplemented => Heartbeats::Calls,
                Err(status) => return Err(status),
            };
        } else if let Heartbeats::Stream(sender, _) = self {
            sender.try_send(message.clone()).map_err(|_| ended())?;
        }
        let Heartbeats::Stream(_, responses) = self else { return client.append(message).await };
        responses.message().await?.map(Response::new).ok_or_else(ended)
    }
}
