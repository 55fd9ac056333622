//! Calls that a gateway makes for its callers, and their quotas. Not part of the stable interface.

use crate::admin::Admin;
use crate::call::Effect;
use crate::client::Client;
use crate::connection::Channel;
use crate::error::{Error, ErrorCode, ErrorKind, Reason, Result};
use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use prost::Message;
use std::sync::Arc;
use std::time::Duration;
use strandline_wire::v1;
use strandline_wire::v1::access_client::AccessClient;
use strandline_wire::v1::count_traffic_request::Stage as WireStage;
use tonic::codegen::http::HeaderValue;

/// Most bytes of a caller's groups in its header. In Base64 they take half of the 16 KiB that a node accepts for all
/// headers of a call.
const MAX_GROUP_BYTES: usize = 6 << 10;
/// Most bytes that Protobuf adds to the name of a group.
const GROUP_FRAMING_BYTES: usize = 3;

/// The user whose permissions limit the calls of a client.
#[derive(Clone)]
pub(crate) enum OnBehalfOf {
    /// Only the client's own user.
    Own,
    /// Also the caller in this header.
    Caller(HeaderValue),
    /// An unknown caller, who may do nothing.
    Nobody,
}

impl OnBehalfOf {
    pub(crate) fn apply(&self, channel: Channel) -> Result<Channel> {
        match self {
            OnBehalfOf::Own => Ok(channel),
            OnBehalfOf::Caller(header) => Ok(channel.for_caller(header.clone())),
            OnBehalfOf::Nobody => {
                let error = Error::new(ErrorKind::Broker(ErrorCode::AccessDenied), "the call has no caller");
                Err(error.with_reason(Reason::CallerDenied))
            }
        }
    }
}

impl Client {
    /// Returns a client whose calls may do only what both this client and `principal` at `host` may do. That includes its
    /// producers and consumers. It shares the connections and the cache of topics, which [`Client::topic`] shows to all.
    ///
    /// Rely on the nodes only if [`WhoAmI::decides_for_callers`](crate::WhoAmI::decides_for_callers), and say so with
    /// `must_decide`. `request` is for the audit log.
    #[doc(hidden)]
    pub fn on_behalf_of(&self, principal: &str, host: &str, request: &str, must_decide: bool) -> Client {
        self.on_behalf_of_member(principal, &[], host, request, must_decide)
    }

    /// Like [`Client::on_behalf_of`], for a caller with the roles of these groups
    /// ([`AccessAnswer::provider_groups`](crate::AccessAnswer::provider_groups)). Groups beyond 6 KiB are left out, so
    /// the caller lacks the roles that only they give.
    #[doc(hidden)]
    pub fn on_behalf_of_member(
        &self,
        principal: &str,
        provider_groups: &[String],
        host: &str,
        request: &str,
        must_decide: bool,
    ) -> Client {
        let caller = v1::GatewayCaller {
            principal: principal.to_owned(),
            host: host.to_owned(),
            request: request.to_owned(),
            must_decide,
            provider_groups: fitting_groups(provider_groups),
        };
        let header = HeaderValue::try_from(STANDARD_NO_PAD.encode(caller.encode_to_vec()));
        self.acting_for(header.map_or(OnBehalfOf::Nobody, OnBehalfOf::Caller))
    }

    /// Returns a client whose calls are all refused.
    #[doc(hidden)]
    pub fn on_behalf_of_nobody(&self) -> Client {
        self.acting_for(OnBehalfOf::Nobody)
    }

    fn acting_for(&self, on_behalf_of: OnBehalfOf) -> Client {
        Client { inner: Arc::new(self.inner.acting_for(on_behalf_of)), ..self.clone() }
    }
}

/// Returns the first groups, as many as fit into the header.
fn fitting_groups(groups: &[String]) -> Vec<String> {
    let mut bytes = 0;
    let mut fitting = Vec::new();
    for group in groups {
        bytes += group.len() + GROUP_FRAMING_BYTES;
        if bytes > MAX_GROUP_BYTES {
            break;
        }
        fitting.push(group.clone());
    }
    fitting
}

/// The direction of bytes. Each has its own quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Traffic {
    /// From the caller.
    Produced,
    /// To the caller.
    Consumed,
}

/// The progress of a request whose bytes are counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// It can wait or be refused.
    Before,
    /// It can be refused, but holds too much to wait.
    During {
        /// Its bytes that were counted earlier.
        counted: u64,
    },
    /// The bytes have moved.
    After,
}

/// The result of [`Admin::take_turn`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Turn {
    /// The caller has no quota.
    Unlimited,
    /// The bytes are counted, and may move after this time.
    After(Duration),
    /// The bytes must not move: the caller is in debt for this time.
    Refused(Duration),
}

impl Admin {
    /// Whether its calls are for the client's own user, and not [for another](Client::on_behalf_of).
    #[doc(hidden)]
    pub fn acts_for_itself(&self) -> bool {
        matches!(self.client.inner.on_behalf_of, OnBehalfOf::Own)
    }

    /// Counts bytes for the quota of a caller. A node of an older release refuses nothing, and delays its response
    /// instead.
    ///
    /// # Errors
    /// Those of [`Admin::check_access`].
    #[doc(hidden)]
    pub async fn take_turn(
        &self,
        principal: &str,
        traffic: Traffic,
        stage: Stage,
        bytes: u64,
    ) -> Result<Turn> {
        let traffic = match traffic {
            Traffic::Produced => v1::TrafficKind::Produced,
            Traffic::Consumed => v1::TrafficKind::Consumed,
        };
        let (stage, counted) = match stage {
            Stage::Before => (WireStage::Before, 0),
            Stage::During { counted } => (WireStage::During, counted),
            Stage::After => (WireStage::After, 0),
        };
        let traffic = traffic as i32;
        let stage = stage as i32;
        let request =
            v1::CountTrafficRequest { principal: principal.to_owned(), traffic, bytes, stage, counted };
        let what = format!("count traffic of {principal}");
        let response = self.client.inner.call_service(what, Effect::NotIdempotent, |channel| {
            AccessClient::new(channel).count_traffic(request.clone())
        });
        let response = response.await?;
        let wait = Duration::from_millis(response.wait_ms);
        Ok(match (response.has_quota, response.refused) {
            (false, _) => Turn::Unlimited,
            (true, false) => Turn::After(wait),
            (true, true) => Turn::Refused(wait),
        })
    }
}
