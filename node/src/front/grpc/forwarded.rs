//! Calls that a gateway makes for a user.
//!
//! The gateway names the user's principal and groups, which it has learned from `CheckAccess`. It sends no credentials:
//! the call may do only what both the user and the gateway may do, so a false name gains nothing. The audit log has both
//! names.
//!
//! Because the calls carry no credentials of the user, no token is verified again for each of them, and an HTTP
//! consumer outlasts the token with which it joined. A handler cannot reach further than its caller, whatever the data
//! or a group's assignment leads it to. In a task without a caller, the gateway's client refuses every call.
//!
//! The gateway still asks `CheckAccess` where no call can carry the caller:
//!
//! | Case | Reason |
//! |---|---|
//! | the rule of a route | It refuses before the body is read, and guards what the gateway serves from memory |
//! | the topic of each written record | All callers share the producers' batches |
//! | the poll of a consumer | It has fetched ahead |
//! | ingested events | A tenant has no permission on the pipeline's topics |
//! | lists and new topics, below metadata version 13 or beside a node without ACLs | Such a node may ignore the caller |

use crate::access::{Gateway, Identity, Protocol, ProviderGroups, Resource};
use crate::error::ServeError;
use crate::service::Caller;
use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use prost::Message;
use std::sync::Arc;
use strandline_metadata::AclOperation;
use strandline_wire::{CALLER_HEADER, v1};
use tonic::Status;
use tonic::codegen::http::HeaderMap;
use tonic::metadata::MetadataValue;

/// Returns the user for whom `gateway` makes a call with these headers, if they name one.
pub fn user(gateway: &Caller, headers: &HeaderMap) -> Result<Option<Identity>, Status> {
    let Some(header) = headers.get(CALLER_HEADER) else { return Ok(None) };
    gateway.may(AclOperation::ClusterAction, Resource::Cluster).map_err(denied)?;
    let bytes = STANDARD_NO_PAD.decode(header.as_bytes()).ok();
    let named = bytes.and_then(|bytes| v1::GatewayCaller::decode(bytes.as_slice()).ok());
    let Some(named) = named.filter(|named| !named.principal.is_empty()) else {
        return Err(about_user(Status::permission_denied(format!(
            "the header {CALLER_HEADER} names no user"
        ))));
    };
    if named.must_decide && !gateway.context().access.rules_apply() {
        let why = "this node does not check permissions as the others do; restart it with their settings";
        return Err(about_user(Status::unavailable(why)));
    }
    let gateway = Gateway { identity: gateway.identity().clone(), request: named.request };
    Ok(Some(Identity {
        principal: named.principal.into(),
        gateway: Some(Arc::new(gateway)),
        provider_groups: ProviderGroups::new(named.provider_groups, None),
        ..Identity::anonymous(&named.host).with_protocol(Protocol::Http)
    }))
}

/// The status for a missing permission.
pub fn denied(error: ServeError) -> Status {
    let status = Status::permission_denied(error.to_string());
    if matches!(error, ServeError::Denied { is_forwarded: true, .. }) { about_user(status) } else { status }
}

/// Tells the gateway that a refusal is not about its own login.
fn about_user(mut status: Status) -> Status {
    status.metadata_mut().insert_bin(CALLER_HEADER, MetadataValue::from_bytes(b""));
    status
}
