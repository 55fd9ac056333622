//! Publishes this node's named listeners, so that other nodes can give their addresses to clients.

use super::ASK_AGAIN_MAX;
use crate::config::Listener;
use crate::context::Context;
use crate::env::metadata::PROPOSE_DEADLINE;
use std::sync::Arc;
use strandline_metadata::version::NAMED_LISTENERS_SINCE;
use strandline_metadata::{BrokerListener, Command};

/// Completes when the metadata has the listeners of this process. Waits for metadata version 9 if any is named.
pub async fn publish_listeners(context: Arc<Context>) {
    let published = |listener: &Listener| BrokerListener {
        name: listener.name.clone(),
        protocol: listener.protocol,
        address: listener.advertised.to_string().into(),
    };
    // Without named listeners, the registration has all addresses.
    let all = context.config.client_listeners();
    let is_needed = all.iter().any(Listener::is_named);
    let listeners: Vec<_> = all.iter().filter(|_| is_needed).map(published).collect();
    let publishing = async {
        let mut images = context.raft.images();
        loop {
            let image = context.image();
            if image.listeners.get(&context.id).map_or(&[][..], Vec::as_slice) == listeners {
                return;
            }
            if let Some(epoch) = context.broker_epoch()
                && image.metadata_version >= NAMED_LISTENERS_SINCE
            {
                let command = Command::SetListeners { id: context.id, epoch, listeners: listeners.clone() };
                match context.metadata.propose(command, PROPOSE_DEADLINE).await {
                    Ok(_) => return,
                    Err(error) => tracing::debug!(%error, "the listeners are not published yet"),
                }
                tokio::time::sleep(ASK_AGAIN_MAX).await;
            } else {
                let _ = tokio::time::timeout(ASK_AGAIN_MAX, images.changed_image()).await;
            }
        }
    };
    context.unless_stopping(publishing).await;
}
