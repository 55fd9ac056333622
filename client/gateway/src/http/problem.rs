//! Errors as problem documents (RFC 9457): what went wrong, what to do, and whether the request may have
//! taken effect all the same.

use axum::body::Body;
use axum::http::header::{CONTENT_TYPE, RETRY_AFTER};
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use serde::Serialize;
use serde_json::{Map, Value};
use std::borrow::Cow;
use std::time::Duration;
use strandline_client::{Error, ErrorCode, ErrorKind, Reason};
use strandline_operations::{OperationCause, OperationError};

/// An error response.
///
/// ```text
/// {"type":"/docs#unknown-topic","title":"Not Found","status":404,
///  "detail":"topic orders does not exist","hint":"create it: POST /v1/topics"}
/// ```
///
/// Responses with 429 or 5xx have the member `may_have_happened`: `false` is a promise that nothing was written.
#[derive(Clone, Debug, Serialize)]
#[serde(transparent)]
pub struct Problem(Box<Document>);

/// The members of a problem document.
#[derive(Clone, Debug, Serialize, utoipa::ToSchema)]
struct Document {
    #[serde(rename = "type")]
    kind: String,
    #[schema(value_type = String)]
    title: &'static str,
    status: u16,
    detail: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, nullable = false)]
    hint: Option<Cow<'static, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    may_have_happened: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    retry_after_ms: Option<u64>,
    #[serde(flatten)]
    #[schema(ignore)]
    more: Map<String, Value>,
}

impl Problem {
    /// Creates a problem. `kind` is its type: the fragment of `/docs` that explains it.
    pub fn new(status: StatusCode, kind: &str, detail: impl Into<String>) -> Problem {
        let doubtful = status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS;
        Problem(Box::new(Document {
            kind: format!("/docs#{kind}"),
            title: status.canonical_reason().unwrap_or("Error"),
            status: status.as_u16(),
            detail: detail.into(),
            hint: None,
            may_have_happened: doubtful.then_some(false),
            retry_after_ms: None,
            more: Map::new(),
        }))
    }

    /// A 400 response: the client must change the request.
    pub fn invalid(detail: impl Into<String>) -> Problem {
        Problem::new(StatusCode::BAD_REQUEST, "invalid-request", detail)
    }

    /// Sets the advice on what to do.
    pub fn hint(mut self, hint: impl Into<Cow<'static, str>>) -> Problem {
        self.0.hint = Some(hint.into());
        self
    }

    /// Sets whether the request may have taken effect in spite of the error.
    pub fn may_have_happened(mut self, may: bool) -> Problem {
        self.0.may_have_happened = Some(may);
        self
    }

    /// Sets the time after which to retry: the header `Retry-After` in whole seconds, rounded up, and the
    /// member `retry_after_ms`.
    pub fn retry_after(mut self, wait: Duration) -> Problem {
        self.0.retry_after_ms = Some(u64::try_from(wait.as_millis()).unwrap_or(u64::MAX));
        self
    }

    /// Adds a member to the document.
    pub fn with(mut self, name: &str, value: impl Into<Value>) -> Problem {
        self.0.more.insert(name.to_owned(), value.into());
        self
    }

    /// Removes the additional members, which may be long.
    pub(crate) fn shorten(&mut self) {
        self.0.more = Map::new();
    }

    /// Whether the request may have taken effect.
    pub fn is_in_doubt(&self) -> bool {
        self.0.may_have_happened == Some(true)
    }

    /// HTTP status of the response.
    pub fn status(&self) -> StatusCode {
        StatusCode::from_u16(self.0.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
    }

    /// What went wrong, without the hint.
    pub(crate) fn detail(&self) -> &str {
        &self.0.detail
    }

    /// Detail and hint as one text.
    pub(crate) fn message(&self) -> String {
        self.0.hint.iter().fold(self.0.detail.clone(), |detail, hint| format!("{detail}; {hint}"))
    }

    /// The time after which to retry.
    pub(crate) fn wait(&self) -> Option<Duration> {
        self.0.retry_after_ms.map(Duration::from_millis)
    }

    /// Whether the cluster refuses the gateway itself, for which its callers are not to blame.
    pub(crate) fn is_of_gateway(&self) -> bool {
        self.0.kind.ends_with(NOT_ALLOWED)
    }

    /// The document as JSON, to be embedded in another one.
    pub fn to_value(&self) -> Value {
        serde_json::to_value(self).unwrap_or_default()
    }
}

impl utoipa::PartialSchema for Problem {
    fn schema() -> utoipa::openapi::RefOr<utoipa::openapi::Schema> {
        Document::schema()
    }
}

impl utoipa::ToSchema for Problem {}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let body = serde_json::to_vec(&self).unwrap_or_default();
        let mut response = Response::new(Body::from(body));
        *response.status_mut() = self.status();
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
        if let Some(ms) = self.0.retry_after_ms {
            headers.insert(RETRY_AFTER, HeaderValue::from(ms.div_ceil(1000).max(1)));
        }
        response
    }
}

/// Retry delay for temporary failures of the cluster.
const SOON: Duration = Duration::from_secs(1);

impl From<Error> for Problem {
    fn from(error: Error) -> Problem {
        let (status, kind, hint) = meaning(&error);
        let mut problem = Problem::new(status, kind, error.message());
        if let Some(hint) = hint {
            problem = problem.hint(hint);
        }
        if error.reason() == Some(Reason::CallerDenied) {
            problem = super::access::explained(problem);
        }
        if let ErrorKind::OffsetOutOfRange { log_start_offset, high_watermark, .. } = error.kind() {
            problem =
                problem.with("logStartOffset", *log_start_offset).with("highWatermark", *high_watermark);
        }
        if matches!(status, StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS) {
            problem = problem.retry_after(SOON);
        }
        if error.may_have_happened() {
            problem = problem.may_have_happened(true);
        }
        problem
    }
}

impl From<OperationError> for Problem {
    fn from(OperationError { cause, message, hint }: OperationError) -> Problem {
        let problem = match cause {
            OperationCause::Cluster(error) => Problem::from(error),
            OperationCause::Invalid => Problem::invalid(message),
            OperationCause::Refused => Problem::new(StatusCode::CONFLICT, "conflict", message),
            OperationCause::Unfinished => {
                Problem::new(StatusCode::SERVICE_UNAVAILABLE, "unfinished", message).may_have_happened(true)
            }
        };
        match hint {
            Some(hint) => problem.hint(hint),
            None => problem,
        }
    }
}

const UNKNOWN: &str = "the request may or may not have taken effect; check before you repeat it";
const LATER: &str = "try again in a moment";
const NOT_ALLOWED: &str = "#gateway-not-allowed";
/// Hint for when the cluster refuses the login of the gateway.
pub(crate) const LOGIN_OF_GATEWAY: &str =
    "start the gateway with valid credentials, for example --client-config FILE";
/// Hint for when the gateway lacks a permission.
pub(crate) const PERMISSIONS_OF_GATEWAY: &str = "the gateway's own user needs this permission, and \
                                            cluster-action on the cluster to check its callers: \
                                            strandline acl add --user GATEWAY --cluster --allow \
                                            cluster-action";

/// Whether the cluster refuses the gateway itself. The permissions of callers are checked before the gateway acts for
/// them.
pub(crate) fn refuses_gateway(error: &Error) -> bool {
    *error.kind() == ErrorKind::Authentication || error.reason() == Some(Reason::AccessDenied)
}

/// Status, problem type and hint for each cause.
fn meaning(error: &Error) -> (StatusCode, &'static str, Option<&'static str>) {
    use StatusCode as S;
    let is = |reason| error.reason() == Some(reason);
    match error.kind() {
        _ if is(Reason::CallerDenied) => (S::FORBIDDEN, "access-denied", None),
        _ if error.is_copied_topic() => (S::CONFLICT, "copied-topic", None),
        _ if is(Reason::StaleReceipt) => (S::CONFLICT, "stale-receipt", None),
        _ if is(Reason::InvalidReceipt) => (S::BAD_REQUEST, "invalid-receipt", None),
        _ if is(Reason::InvalidTimestamp) => (S::BAD_REQUEST, "invalid-delivery-time", None),
        _ if is(Reason::QueueFull) => {
            (S::CONFLICT, "queue-full", Some("no record is lost; receive again later"))
        }
        ErrorKind::Broker(code) => of_code(*code),
        ErrorKind::Indeterminate => (S::GATEWAY_TIMEOUT, "outcome-unknown", Some(UNKNOWN)),
        ErrorKind::Connection => (S::SERVICE_UNAVAILABLE, "cluster-unreachable", Some(LATER)),
        ErrorKind::TimedOut => (S::SERVICE_UNAVAILABLE, "timed-out", Some(LATER)),
        ErrorKind::Authentication => (S::SERVICE_UNAVAILABLE, "gateway-not-allowed", Some(LOGIN_OF_GATEWAY)),
        ErrorKind::RecordTooLarge => (S::PAYLOAD_TOO_LARGE, "record-too-large", None),
        ErrorKind::Invalid => (S::BAD_REQUEST, "invalid-request", None),
        ErrorKind::OffsetOutOfRange { .. } => (
            S::RANGE_NOT_SATISFIABLE,
            "offset-out-of-range",
            Some("read from logStartOffset, or wait for new records at highWatermark"),
        ),
        ErrorKind::NoOffset(_) => (S::CONFLICT, "no-offset", Some("commit an offset for the group first")),
        ErrorKind::Rebalanced => {
            (S::CONFLICT, "rebalanced", Some("the partitions were assigned to other members; poll again"))
        }
        ErrorKind::Truncated { .. } => {
            (S::CONFLICT, "log-truncated", Some("continue at the end offset in the message"))
        }
        ErrorKind::Corrupt(_) | ErrorKind::Protocol => (S::BAD_GATEWAY, "bad-answer", None),
        ErrorKind::Closed => (S::SERVICE_UNAVAILABLE, "stopping", Some("use another gateway")),
        _ => (S::INTERNAL_SERVER_ERROR, "unexpected", Some(UNKNOWN)),
    }
}

fn of_code(code: ErrorCode) -> (StatusCode, &'static str, Option<&'static str>) {
    use ErrorCode as E;
    use StatusCode as S;
    match code {
        E::UnknownTopicOrPartition => {
            (S::NOT_FOUND, "unknown-topic", Some("create the topic with POST /v1/topics, or check its name"))
        }
        E::AccessDenied => (S::SERVICE_UNAVAILABLE, "gateway-not-allowed", Some(PERMISSIONS_OF_GATEWAY)),
        E::GroupNotFound => (S::NOT_FOUND, "unknown-group", None),
        E::NodeNotFound => (S::NOT_FOUND, "unknown-node", None),
        E::OffsetOutOfRange => (S::RANGE_NOT_SATISFIABLE, "offset-out-of-range", None),
        E::RecordTooLarge => (
            S::PAYLOAD_TOO_LARGE,
            "record-too-large",
            Some("send smaller records, or raise the topic's max.message.bytes"),
        ),
        E::TopicExists => (S::CONFLICT, "topic-exists", None),
        E::GroupNotEmpty => (S::CONFLICT, "group-not-empty", Some("stop its members first")),
        E::RebalanceInProgress => (S::CONFLICT, "rebalance-in-progress", Some("poll, then try again")),
        E::IllegalGeneration | E::UnknownMemberId | E::FencedInstanceId | E::MemberIdRequired => {
            (S::CONFLICT, "not-a-member", Some("join the group again"))
        }
        E::InconsistentGroupProtocol => (S::CONFLICT, "no-common-assignor", None),
        E::Rejected | E::UnstableOffsets => (S::CONFLICT, "rejected", None),
        E::InvalidTopic
        | E::InvalidPartitions
        | E::InvalidReplicationFactor
        | E::InvalidConfig
        | E::InvalidRequest
        | E::InvalidRecord
        | E::CorruptRecord
        | E::InvalidSessionTimeout => (S::BAD_REQUEST, "invalid-request", None),
        E::Throttled => (S::TOO_MANY_REQUESTS, "throttled", Some(LATER)),
        E::RequestTimedOut | E::OutcomeUnknown => (S::GATEWAY_TIMEOUT, "outcome-unknown", Some(UNKNOWN)),
        E::StorageFull => {
            (S::INSUFFICIENT_STORAGE, "storage-full", Some("free disk space or lower the retention"))
        }
        E::NotEnoughReplicas => (
            S::SERVICE_UNAVAILABLE,
            "not-enough-replicas",
            Some("start the missing nodes, or lower min.insync.replicas"),
        ),
        E::NotLeader
        | E::FencedLeaderEpoch
        | E::UnknownLeaderEpoch
        | E::LeaderNotAvailable
        | E::OffsetNotAvailable
        | E::StorageError
        | E::ShuttingDown
        | E::NotCoordinator
        | E::CoordinatorLoading
        | E::ClusterNotReady => (S::SERVICE_UNAVAILABLE, "cluster-not-ready", Some(LATER)),
        E::None
        | E::Unknown
        | E::OutOfOrderSequence
        | E::DuplicateSequence
        | E::ProducerFenced
        | E::UnknownProducerId => (S::INTERNAL_SERVER_ERROR, "unexpected", Some(UNKNOWN)),
    }
}

/// Problem types of the gateway with status and meaning, for the documentation page.
pub(crate) const KINDS: &[(&str, &str)] = &[
    ("invalid-request", "400: the request is malformed or has an invalid value; nothing was done"),
    ("invalid-topic", "400: a topic name must have 1 to 249 letters, digits, '.', '_' and '-'"),
    ("invalid-idempotency-key", "400: a key must have 1 to 255 printable ASCII characters"),
    ("invalid-receipt", "400: the receipt is malformed, or belongs to another topic or group"),
    (
        "invalid-delivery-time",
        "400: `deliver-at` is malformed, or it or the timestamp is beyond the topic's limits",
    ),
    ("not-logged-in", "401: the request has no valid credentials; send the header Authorization"),
    ("access-denied", "403: the user may not do this; `strandline acl add` allows it"),
    ("no-such-path", "404: no route has this path; GET /docs lists them"),
    ("unknown-topic", "404: the topic does not exist; create it with POST /v1/topics"),
    ("unknown-partition", "404: the topic has no such partition; GET /v1/topics/{topic} lists them"),
    ("unknown-group", "404: the group does not exist"),
    ("no-dead-letter-topic", "404: the group has no dead-letter topic, so it has nothing to redrive"),
    ("unknown-role", "404: the role does not exist"),
    ("unknown-node", "404: the cluster has no node with this id"),
    ("unknown-quota", "404: this user or client id has no quota of its own"),
    ("unknown-schema", "404: the schema of an event does not exist, or the user may not read it"),
    ("unknown-consumer", "404: the consumer was deleted or idle for too long, or belongs to another gateway"),
    ("body-too-slow", "408: the request body did not arrive in time; nothing was done"),
    ("cross-site", "403: a browser sent the write for a page of another site; nothing was done"),
    (
        "development-only",
        "403: the gateway has not enabled this; the demonstration needs --http-demo-enable true, and \
         simulateFailure needs --ingest-development true",
    ),
    ("method-not-allowed", "405: the path supports other methods"),
    ("topic-exists", "409: a topic of this name exists already"),
    ("topic-replaced", "409: the topic was deleted and created again; begin the search again"),
    ("copied-topic", "409: the topic is a read-only copy of another cluster's; write to that cluster"),
    ("rejected", "409: the cluster refuses the change, such as a user that exists; `detail` says why"),
    ("group-not-empty", "409: the group has members; stop them first"),
    (
        "log-truncated",
        "409: records that were read are no longer in the log; continue at the end offset in the message",
    ),
    ("rebalanced", "409: the partitions were assigned to other members; poll again"),
    ("rebalance-in-progress", "409: the group is rebalancing; poll, then commit again"),
    ("no-common-assignor", "409: the group is of another type, or its members use other assignors"),
    ("conflict", "409: the state of the group or its topics does not allow the request; nothing was done"),
    ("job-state", "409: the offset has no unfinished job, or the job's state does not allow the action"),
    ("stale-receipt", "409: the delivery has ended, for example because its lock expired; do not retry"),
    ("queue-full", "409: a partition has too many open records, and none is available; receive again later"),
    ("consumer-busy", "409: the consumer is serving another request"),
    ("body-too-large", "413: the request body exceeds http.max.body.bytes; split the batch"),
    ("record-too-large", "413: the record exceeds the topic's max.message.bytes"),
    ("unsupported-media-type", "415: CloudEvents and logs of OpenTelemetry are supported as JSON only"),
    ("unsupported-encoding", "415: only events may be compressed, and only with gzip or deflate"),
    ("offset-out-of-range", "416: the offset is not between logStartOffset and highWatermark"),
    ("idempotency-key-reused", "422: the key was already used for a different request"),
    ("over-quota", "429: the user exceeds its byte quota; retry after Retry-After; nothing was done"),
    ("rate-limited", "429: the client exceeds its request rate; nothing was done"),
    ("too-many-in-flight", "429: too many requests are in flight; retry after Retry-After; nothing was done"),
    (
        "too-many-bytes-in-flight",
        "429: too many bytes are in flight; retry after Retry-After; nothing was done",
    ),
    ("too-many-consumers", "429: the gateway runs the maximum number of consumers"),
    (
        "too-many-viewers",
        "429: the gateway serves the maximum number of live streams; close another dashboard",
    ),
    ("headers-too-large", "431: the request line and headers exceed 64 KiB"),
    ("partly-written", "some records of a batch were not written; `results` has the outcome of each"),
    ("unexpected", "500: an internal error; check whether the request took effect, and report the error"),
    ("bad-answer", "502: a node sent an invalid response"),
    ("outcome-unknown", "504: the request may or may not have taken effect; check before you repeat it"),
    ("cluster-unreachable", "503: no node of the cluster responds"),
    ("cluster-not-ready", "503: the cluster is electing a leader or starting; try again in a moment"),
    ("not-enough-replicas", "503: fewer replicas are in sync than min.insync.replicas; nothing was written"),
    ("not-ready", "503: the gateway cannot reach a majority of the cluster"),
    (
        "gateway-not-allowed",
        "503: the cluster refuses the gateway's own credentials, or the gateway lacks a permission",
    ),
    ("schemas-unavailable", "503: the cluster cannot look up a schema now; nothing was written or skipped"),
    ("transaction-aborted", "503: an atomic write failed for a temporary reason; nothing was written"),
    ("timed-out", "503: the request timed out; nothing was written"),
    ("stopping", "503: this gateway is shutting down; use another one"),
    ("storage-full", "507: the disk of a node is full"),
    ("unfinished", "503: the operation has begun, and did not end in time"),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_429_and_5xx_response_has_may_have_happened() {
        for status in [429, 500, 502, 503, 504, 507] {
            let problem = Problem::new(StatusCode::from_u16(status).unwrap(), "x", "y");
            assert_eq!(problem.to_value()["may_have_happened"], false, "{status}");
        }
        assert!(Problem::invalid("y").to_value().get("may_have_happened").is_none());
    }

    #[test]
    fn a_gateway_that_lacks_a_permission_does_not_blame_its_callers() {
        let (status, kind, hint) = of_code(ErrorCode::AccessDenied);
        assert_eq!((status, kind), (StatusCode::SERVICE_UNAVAILABLE, "gateway-not-allowed"));
        assert!(hint.unwrap().contains("--allow cluster-action"));
        assert!(Problem::new(status, kind, "x").is_of_gateway());
    }

    #[test]
    fn retry_after_is_rounded_up_to_at_least_one_second() {
        for (ms, seconds) in [(0, "1"), (1, "1"), (1000, "1"), (1001, "2")] {
            let wait = Duration::from_millis(ms);
            let response =
                Problem::new(StatusCode::TOO_MANY_REQUESTS, "x", "y").retry_after(wait).into_response();
            assert_eq!(response.headers()[RETRY_AFTER], seconds);
            assert_eq!(response.headers()[CONTENT_TYPE], "application/problem+json");
        }
    }
}
