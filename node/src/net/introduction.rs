//! Responds to the question with which `cluster doctor` finds out where an address leads
//! ([`strandline_wire::introduction`]). It comes before TLS and logins, so it works on every listener.

use std::sync::Arc;
use std::time::Duration;
use strandline_raft::io::BoxedIo;
use strandline_record::BrokerId;
use strandline_wire::introduction::{self, Introduction, MAX_BYTES};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use uuid::Uuid;

/// Time for the question and its response.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Tells a client which listener of which node a connection has reached.
#[derive(Clone)]
pub struct Introducer {
    pub node: BrokerId,
    pub listener: Arc<str>,
    /// Returns the node's cluster, once it has one.
    pub cluster: Arc<dyn Fn() -> Option<Uuid> + Send + Sync>,
}

impl Introducer {
    /// Reads the rest of a question that begins with `question`, responds and closes the connection.
    pub async fn respond_to_question(&self, mut io: BoxedIo, mut question: Vec<u8>) {
        let talk = async {
            while !introduction::is_complete(&question) {
                if question.len() >= MAX_BYTES
                    || (&mut io).take(MAX_BYTES as u64).read_buf(&mut question).await? == 0
                {
                    return Ok(());
                }
            }
            let (Some(asked), Some(own)) = (introduction::asked_cluster(&question), (self.cluster)()) else {
                return Ok(());
            };
            // Clients that do not know the cluster's id learn nothing about the node.
            let response = if asked == own.to_string() {
                Introduction::Listener { node: self.node.0, name: self.listener.to_string() }
            } else {
                Introduction::OtherCluster
            };
            io.write_all(response.encode().as_bytes()).await?;
            io.shutdown().await
        };
        // The other end may be gone, and nobody else needs to know.
        let _: Result<std::io::Result<()>, _> = tokio::time::timeout(TIMEOUT, talk).await;
    }
}
