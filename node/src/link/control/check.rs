//! Runs the check of a link: the survey on this node, and the test of the connections on every node.

use super::nodes::{self, Kind};
use super::settings;
use crate::error::ServeError;
use crate::link::{Links, check};
use std::sync::Arc;
use strandline_wire::v1;

pub async fn gather(
    links: &Arc<Links>,
    request: v1::CheckLinkRequest,
) -> Result<v1::CheckLinkResponse, ServeError> {
    let link = settings::parse(request.settings.clone())?;
    let image = links.newest_image().await?;
    let of_nodes = nodes::ask_all::<v1::LinkCheckNode>(links, &image, Kind::Check, &request);
    let (mut result, (responses, silent)) =
        futures::future::join(Box::pin(check::cluster(links, &link)), of_nodes).await;
    let silent = silent.into_iter().map(|node_id| v1::LinkCheckNode {
        node_id,
        unreachable: vec!["the node itself does not respond".to_owned()],
        ..Default::default()
    });
    let mut all: Vec<_> = responses.into_iter().map(|(_, node)| node).chain(silent).collect();
    all.sort_by_key(|node| node.node_id);
    check::add_nodes(&mut result, &image, all);
    Ok(v1::CheckLinkResponse { error: None, check: Some(result) })
}

pub(super) async fn own(
    links: &Links,
    request: v1::CheckLinkRequest,
) -> Result<v1::LinkCheckNode, ServeError> {
    Ok(check::node(links, &settings::parse(request.settings)?).await)
}
