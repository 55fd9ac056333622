//! The turns in which the steps of logins call the nodes.
//!
//! Anybody can begin a login, so these requests take none of the slots that callers with credentials need. Nodes take
//! turns by address, which all clients of a proxy share. A gateway can tell them apart by `http.client.header`.

use crate::app::App;
use crate::http::admission::ClientKey;
use axum::http::request::Parts;
use strandline_limits::{FairPermit, FairSemaphore};

/// Calls that a gateway makes at the same time. A node serves as many.
const TURNS: usize = 8;
/// Most requests that wait for their turn.
const MAX_WAITING: usize = 256;

/// The turns of one gateway.
#[derive(Debug)]
pub(in crate::http::access) struct Turns(FairSemaphore<ClientKey>);

impl Default for Turns {
    fn default() -> Self {
        Turns(FairSemaphore::new(TURNS))
    }
}

/// Waits for the turn of a request's client. Returns `None` if too many wait, or after the time limit of a request.
pub(super) async fn take(app: &App, request: &Parts) -> Option<FairPermit<ClientKey>> {
    let client = app.admission.client(request);
    let turn = app.access.sign_on_turns.0.acquire_bounded(&client, MAX_WAITING);
    tokio::time::timeout(app.config.request_timeout, turn).await.ok()?.ok()
}
