//! Asks the nodes of this cluster for their parts of a call, and responds for this node.

use super::{records, status};
use crate::error::ServeError;
use crate::link::Links;
use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use prost::Message;
use std::sync::Arc;
use std::time::Duration;
use strandline_metadata::Image;
use strandline_record::BrokerId;
use strandline_wire::peer::LinkCall;
pub use strandline_wire::peer::link_call::Kind;
use tonic::{Code, Status};

/// Time for a node to report its progress.
const STATUS_DEADLINE: Duration = Duration::from_secs(2);
/// Time for a node to try the other cluster.
const CHECK_DEADLINE: Duration = Duration::from_secs(60);
/// Time for the other calls, which read disks or the other cluster.
const WORK_DEADLINE: Duration = Duration::from_secs(25);
/// Time for a node to apply the metadata that the asking node has.
const IMAGE_DEADLINE: Duration = Duration::from_secs(1);

/// Sends a call to one node, which may be this one.
pub async fn ask<A: Message + Default>(
    links: &Arc<Links>,
    image: &Image,
    node: BrokerId,
    kind: Kind,
    request: &impl Message,
) -> Result<A, ServeError> {
    let call = LinkCall {
        kind: kind.into(),
        request: request.encode_to_vec().into(),
        broker_id: node.0,
        cluster_id: cluster_id(image),
        metadata_index: image.index,
    };
    let asked = async {
        if node == links.context.id {
            return respond(links, call).await;
        }
        let broker = image.broker(node).ok_or_else(|| Status::unavailable("it is not registered"))?;
        Ok(links.context.peers.client(node, &broker.endpoints.peer)?.link(call).await?.into_inner().answer)
    };
    let deadline = match kind {
        Kind::Status | Kind::ListLost => STATUS_DEADLINE,
        Kind::Check => CHECK_DEADLINE,
        Kind::Verify | Kind::ReadLost | Kind::ReadStrays | Kind::AddStrays => WORK_DEADLINE,
    };
    let failed = |why: &str| match kind {
        Kind::AddStrays => ServeError::WriteFailed(format!("node {node} has not added the records: {why}")),
        _ => ServeError::ClusterNotReady(format!("node {node} cannot respond: {why}")),
    };
    match tokio::time::timeout(deadline, asked).await {
        Ok(Ok(response)) => A::decode(response).map_err(|error| failed(&error.to_string())),
        Ok(Err(status)) if status.code() == Code::FailedPrecondition => {
            Err(ServeError::LinkRefused(status.message().to_owned()))
        }
        Ok(Err(status)) => Err(failed(status.message())),
        Err(_) => Err(failed("its time has run out")),
    }
}

/// Sends a call to every node that is in service, and to this one. Returns the responses, and the ids of all other
/// nodes that have not been replaced.
pub async fn ask_all<A: Message + Default>(
    links: &Arc<Links>,
    image: &Image,
    kind: Kind,
    request: &impl Message,
) -> (Vec<(BrokerId, A)>, Vec<u64>) {
    let mut calls = Vec::new();
    for broker in image.counted_brokers() {
        let id = broker.id;
        let is_asked = !broker.fenced || id == links.context.id;
        calls.push(async move {
            if !is_asked {
                return (id, None);
            }
            let response = ask(links, image, id, kind, request).await;
            (id, response.inspect_err(|error| tracing::debug!(%error, "no response about links")).ok())
        });
    }
    let mut responses = Vec::new();
    let mut silent = Vec::new();
    for (id, response) in join_all(calls).await {
        match response {
            Some(response) => responses.push((id, response)),
            None => silent.push(id.0),
        }
    }
    (responses, silent)
}

/// Responds for this node. `FailedPrecondition` means that a retry fails again.
pub fn respond(links: &Arc<Links>, call: LinkCall) -> BoxFuture<'_, Result<Bytes, Status>> {
    Box::pin(async move {
        let context = &links.context;
        if call.broker_id != context.id.0 || call.cluster_id != cluster_id(&context.image()) {
            return Err(Status::unavailable("another node responds at its address"));
        }
        dispatch(links, call).await.map(Bytes::from).map_err(|error| match error {
            ServeError::LinkRefused(_)
            | ServeError::InvalidRequest(_)
            | ServeError::Rejected(_)
            | ServeError::RecordTooLarge { .. }
            | ServeError::OffsetOutOfRange { .. } => Status::failed_precondition(error.to_string()),
            _ => Status::unavailable(error.to_string()),
        })
    })
}

async fn dispatch(links: &Arc<Links>, call: LinkCall) -> Result<Vec<u8>, ServeError> {
    let kind = Kind::try_from(call.kind).map_err(|error| ServeError::InvalidRequest(error.to_string()))?;
    let image = links.context.metadata.image_at(call.metadata_index, IMAGE_DEADLINE).await?;
    let request = call.request;
    Ok(match kind {
        Kind::Status => status::own(links, &image, &decode(request)?).await.encode_to_vec(),
        Kind::Check => super::check::own(links, decode(request)?).await?.encode_to_vec(),
        Kind::Verify => records::verify_locally(links, &image, decode(request)?).await?.encode_to_vec(),
        Kind::ListLost => records::list_lost_locally(links, &image, decode(request)?).await?.encode_to_vec(),
        Kind::ReadLost => records::read_lost_locally(links, &image, decode(request)?).await?.encode_to_vec(),
        Kind::ReadStrays => {
            records::read_strays_locally(links, &image, decode(request)?).await?.encode_to_vec()
        }
        Kind::AddStrays => {
            records::add_strays_locally(links, &image, decode(request)?).await?.encode_to_vec()
        }
    })
}

fn decode<M: Message + Default>(bytes: Bytes) -> Result<M, ServeError> {
    M::decode(bytes).map_err(|error| ServeError::InvalidRequest(error.to_string()))
}

/// The id of this cluster, as its Kafka listeners give it.
pub fn cluster_id(image: &Image) -> String {
    image.cluster_id.map(|id| id.to_string()).unwrap_or_default()
}
