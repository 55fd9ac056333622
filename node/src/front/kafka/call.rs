//! One Kafka request: its header, the decoding of its body and the encoding of its response.

use super::KafkaFront;
use super::frame::Answer;
use super::late::ConnectionNumber;
use super::requests::{self, Served};
use super::shape::{self, ShapeError};
use crate::access::quota::{self, Traffic};
use crate::access::{Asked, LoginError, Resource, Rights};
use crate::context::Context;
use crate::error::ServeError;
use bytes::{Buf, Bytes};
use kafka_protocol::messages::{ApiKey, ResponseHeader};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion};
use std::sync::Arc;
use std::time::Duration;
use strandline_metadata::AclOperation;
use tokio::sync::oneshot;

/// Reason why a request gets no response, and the connection is closed.
#[derive(Debug, thiserror::Error)]
pub enum Refusal {
    #[error("{} in version {version} is not served{}", name_of(*key), versions_of(*key))]
    NotServed { key: i16, version: i16 },
    #[error("it sent {key:?} before it had logged in; {}", login_advice(.certificate.as_deref()))]
    NotLoggedIn {
        key: ApiKey,
        /// Subject of its certificate, which no mapping rule makes a user.
        certificate: Option<Arc<str>>,
    },
    #[error("its login has ended: {0}")]
    LoginEnded(&'static str),
    #[error("its login failed")]
    LoginFailed,
    /// The client may try again.
    #[error("its login could not be verified: {0}")]
    LoginUnverified(LoginError),
    #[error("the request header is incomplete")]
    Header,
    #[error("{key:?} {version}: {error}")]
    Shape { key: ApiKey, version: i16, error: ShapeError },
    #[error("{key:?} {version}: {error}")]
    Malformed { key: ApiKey, version: i16, error: String },
    /// A bug in this program.
    #[error("the answer to {key:?} {version} cannot be encoded: {error}")]
    Encode { key: ApiKey, version: i16, error: String },
}

fn login_advice(certificate: Option<&str>) -> String {
    match certificate {
        Some(subject) => format!("no rule of ssl.principal.mapping.rules matches its certificate {subject}"),
        None => {
            "set security.protocol to SASL_SSL (or SASL_PLAINTEXT), with a mechanism, a user and a password"
                .to_owned()
        }
    }
}

fn name_of(key: i16) -> String {
    ApiKey::try_from(key).map_or_else(|_| format!("request {key}"), |key| format!("{key:?}"))
}

fn versions_of(key: i16) -> String {
    requests::find(key)
        .map(|served| format!(", versions {} to {} are", served.min, served.max))
        .unwrap_or_default()
}

/// A request and its sender.
pub struct Call {
    pub front: Arc<KafkaFront>,
    pub version: i16,
    pub client_id: Arc<str>,
    /// Address of the client with a slash in front, as Kafka writes it.
    pub host: Arc<str>,
    pub connection: ConnectionNumber,
    /// The client and what it may do.
    pub rights: Arc<Rights>,
    correlation: i32,
    /// `None` for an ApiVersions request of an unknown, newer version.
    served: Option<&'static Served>,
    body: Bytes,
}

impl Call {
    pub fn key(&self) -> Option<ApiKey> {
        self.served.map(|served| served.key)
    }

    /// Name of the request, as Kafka writes it.
    pub fn name(&self) -> &'static str {
        self.served.map_or("", |served| served.name)
    }

    pub fn context(&self) -> &Arc<Context> {
        self.front.context()
    }

    /// Whether the client may do this, by the rules. The request's row in `requests` must list the right.
    pub fn sees(&self, operation: AclOperation, resource: Resource<'_>) -> bool {
        debug_assert!(
            self.served.is_some_and(|served| served.rights.contains(&(operation, resource.kind()))),
            "{:?} asks for {operation:?} on {resource:?}, which its row does not list",
            self.key()
        );
        self.context().access.sees(self.rights.identity(), operation, resource)
    }

    /// Like [`Call::sees`], and writes the audit line. The error names the missing right.
    pub fn may(&self, operation: AclOperation, resource: Resource<'_>) -> Result<(), ServeError> {
        self.may_for(operation, resource, "")
    }

    /// Like [`Call::may`], for a right on the cluster that allows to change a thing in it.
    fn may_for(
        &self,
        operation: AclOperation,
        resource: Resource<'_>,
        change: &str,
    ) -> Result<(), ServeError> {
        let allowed = self.sees(operation, resource);
        let who = self.rights.identity();
        let asked = Asked { request: self.name(), change };
        self.context().access.audit(who, asked, operation, resource, allowed);
        if allowed {
            return Ok(());
        }
        let principal = who.principal.clone();
        Err(ServeError::Denied {
            principal,
            operation,
            resource: resource.kind(),
            name: resource.name().into(),
        })
    }

    /// Checks the right to do this on the cluster, or else on the resource.
    pub fn may_on_cluster_or(
        &self,
        operation: AclOperation,
        resource: Resource<'_>,
    ) -> Result<(), ServeError> {
        if !self.sees(operation, Resource::Cluster) {
            return self.may(operation, resource);
        }
        let change = match resource {
            Resource::Topic(name) => format!("topic {name}"),
            _ => String::new(),
        };
        self.may_for(operation, Resource::Cluster, &change)
    }

    /// Counts record bytes for the client's quota. Returns the time for which to throttle it.
    pub fn count(&self, traffic: Traffic, bytes: usize) -> Duration {
        let client = quota::Client { user: self.rights.identity().user_name(), id: &self.client_id };
        let context = self.context();
        context.quotas.count(&context.image(), traffic, client, bytes, context.now_ms())
    }

    /// Decodes the request after its counts were checked. Bytes in it are slices of the frame.
    pub fn decode<Q: Decodable>(&self) -> Result<Q, Refusal> {
        let served = self.served.expect("the one request without a row is not decoded");
        let (key, version) = (served.key, self.version);
        served.check(version, &self.body).map_err(|error| Refusal::Shape { key, version, error })?;
        Q::decode(&mut self.body.clone(), version).map_err(|error| Refusal::Malformed {
            key,
            version,
            error: error.to_string(),
        })
    }

    pub fn encode<R: Encodable + HeaderVersion>(&self, response: &R) -> Result<Answer, Refusal> {
        self.encode_as(response, self.version)
    }

    pub fn encode_as<R: Encodable + HeaderVersion>(
        &self,
        response: &R,
        version: i16,
    ) -> Result<Answer, Refusal> {
        let mut bytes = Answer::begin();
        let key = self.key().unwrap_or(ApiKey::ApiVersions);
        let failed = |error: String| {
            tracing::error!(?key, version, %error, "cannot encode a response");
            Refusal::Encode { key, version, error }
        };
        let header = ResponseHeader::default().with_correlation_id(self.correlation);
        header.encode(&mut bytes, R::header_version(version)).map_err(|error| failed(error.to_string()))?;
        response.encode(&mut bytes, version).map_err(|error| failed(error.to_string()))?;
        Ok(Answer::new(bytes, Vec::new()))
    }

    /// Correlation id, for responses that are encoded by hand.
    pub fn correlation(&self) -> i32 {
        self.correlation
    }

    /// Reads the header: key, version, correlation id, client id, and tagged fields if the version has them.
    pub fn parse(
        front: &Arc<KafkaFront>,
        host: &Arc<str>,
        connection: ConnectionNumber,
        rights: &Arc<Rights>,
        mut frame: Bytes,
    ) -> Result<Call, Refusal> {
        if frame.len() < 8 {
            return Err(Refusal::Header);
        }
        let (key, version, correlation) = (frame.get_i16(), frame.get_i16(), frame.get_i32());
        let call = |served, client_id: &[u8], body| Call {
            front: front.clone(),
            version,
            client_id: String::from_utf8_lossy(client_id).into(),
            host: host.clone(),
            connection,
            rights: rights.clone(),
            correlation,
            served,
            body,
        };
        let served = requests::find(key).filter(|served| served.has(version));
        let Some(served) = served else {
            return match key == ApiKey::ApiVersions as i16 {
                true => Ok(call(None, b"", Bytes::new())),
                false => Err(Refusal::NotServed { key, version }),
            };
        };
        if frame.len() < 2 {
            return Err(Refusal::Header);
        }
        let client_id = match frame.get_i16() {
            -1 => Bytes::new(),
            len => {
                let len = usize::try_from(len).map_err(|_| Refusal::Header)?;
                if len > frame.len() {
                    return Err(Refusal::Header);
                }
                frame.split_to(len)
            }
        };
        if served.is_flexible(version) {
            let left = shape::skip_tags(&frame).map_err(|_| Refusal::Header)?.len();
            frame.advance(frame.len() - left);
        }
        Ok(call(Some(served), &client_id, frame))
    }
}

/// A response in the queue, in the order of the requests.
pub enum Pending {
    Ready(Answer),
    /// Arrives when the batches are durable. If the sender is dropped without a value, the connection ends.
    Later(oneshot::Receiver<DeferredAnswer>),
}

/// Result of a produce request.
pub enum DeferredAnswer {
    Answer(Answer),
    /// `acks=0`: the client expects no response.
    Nothing,
    /// `acks=0` and an error: closing the connection is the only way to report it.
    Close,
}
