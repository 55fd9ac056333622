//! The documents of the route for faults, which `strandline fault` uses as well.

use crate::exit::{Exit, Failure};
use axum::http::StatusCode;
use serde::{Deserialize, Deserializer, Serialize};

pub const PATH: &str = "/v1/faults";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Fault {
    Kill,
    Freeze,
    Isolate,
    Slow,
    DropResponse,
    Heal,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Protocol {
    Kafka,
    Grpc,
    Http,
}

/// The body of a POST.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Request {
    pub fault: Fault,
    /// A node id or a role, such as "leader of orders-3".
    #[serde(default, deserialize_with = "text_or_number")]
    pub target: Option<String>,
    /// For `kill`, `freeze` and `isolate`: also waits until the other nodes have taken over.
    #[serde(default)]
    pub wait: bool,
    /// For `isolate`: also cuts clients off.
    #[serde(default)]
    pub clients: bool,
    /// For `slow`.
    pub delay_ms: Option<u64>,
    /// For `drop-response`.
    pub protocol: Option<Protocol>,
    pub timeout_ms: Option<u64>,
}

impl Request {
    pub fn new(fault: Fault, target: Option<String>) -> Request {
        Request {
            fault,
            target,
            wait: false,
            clients: false,
            delay_ms: None,
            protocol: None,
            timeout_ms: None,
        }
    }
}

fn text_or_number<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    match serde_json::Value::deserialize(deserializer)? {
        serde_json::Value::Null => Ok(None),
        serde_json::Value::String(text) => Ok(Some(text)),
        serde_json::Value::Number(id) => Ok(Some(id.to_string())),
        _ => Err(serde::de::Error::custom("target must be a node id or a text")),
    }
}

/// The response to a fault that is in effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcome {
    pub fault: Fault,
    /// The node that was hit; `None` for a request without a target.
    pub node: Option<u64>,
    /// For `heal`: false if the remaining faults leave no majority, without which no node can catch up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub in_sync: Option<bool>,
    pub message: String,
}

/// The response to a request that failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    pub error: String,
    pub hint: Option<String>,
}

/// Statuses and the exit codes that mean the same.
const STATUSES: [(StatusCode, Exit); 7] = [
    (StatusCode::BAD_REQUEST, Exit::Usage),
    (StatusCode::NOT_FOUND, Exit::NotFound),
    (StatusCode::CONFLICT, Exit::Refused),
    (StatusCode::UNAUTHORIZED, Exit::Refused),
    (StatusCode::FORBIDDEN, Exit::Refused),
    (StatusCode::SERVICE_UNAVAILABLE, Exit::Unreachable),
    (StatusCode::GATEWAY_TIMEOUT, Exit::OutcomeUnknown),
];

impl Problem {
    pub fn of(failure: Failure) -> (StatusCode, Problem) {
        let known = STATUSES.iter().find(|(_, exit)| *exit == failure.exit);
        let status = known.map_or(StatusCode::INTERNAL_SERVER_ERROR, |(status, _)| *status);
        (status, Problem { error: failure.message, hint: failure.hint })
    }

    pub fn into_failure(self, status: StatusCode) -> Failure {
        let exit =
            STATUSES.iter().find(|(known, _)| *known == status).map_or(Exit::Failure, |(_, exit)| *exit);
        self.hint.into_iter().fold(Failure::new(exit, self.error), Failure::hint)
    }
}
