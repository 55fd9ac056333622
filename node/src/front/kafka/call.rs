//! One Kafka request: its header, the decoding of its body and the encoding of its response.

use super::KafkaFront;
use super::encoded_response::EncodedResponse;
use super::late_requests::Connection;
use super::quiet::QuietPoll;
use super::requests::{self, SupportedApi};
use super::shape::{self, ShapeError};
use crate::access::{LoginError, Permissions};
use crate::front::receiving::SMALL_REQUEST_BYTES;
use crate::service::Caller;
use bytes::{Buf, Bytes};
use kafka_protocol::messages::{ApiKey, ResponseHeader};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// Reason why a request gets no response, and the connection is closed.
#[derive(Debug, thiserror::Error)]
pub enum Refusal {
    #[error("{} in version {version} is not served{}", name_of(*key), versions_of(*key))]
    NotServed { key: i16, version: i16 },
    #[error("it sent {key:?} before it had authenticated; {}", login_advice(.certificate.as_deref()))]
    NotLoggedIn {
        key: ApiKey,
        /// Subject of its certificate, which no mapping rule makes a user.
        certificate: Option<Arc<str>>,
    },
    #[error("its session has ended: {0}")]
    LoginEnded(&'static str),
    #[error("its authentication failed")]
    LoginFailed,
    /// The client may try again.
    #[error("its credentials could not be verified: {0}")]
    LoginUnverified(LoginError),
    #[error("the request header is incomplete")]
    Header,
    #[error("{key:?} {version}: {error}")]
    Shape { key: ApiKey, version: i16, error: ShapeError },
    #[error("{key:?} {version}: {error}")]
    Malformed { key: ApiKey, version: i16, error: String },
    /// A client that is still there connects again and repeats the request.
    #[error("its transactional id was used through another connection, so its request may be a late copy")]
    Late,
    /// Clients ask for metadata when a connection ends.
    #[error("its member of a share group must learn that a partition has returned to its leader")]
    LeaderReturned,
    /// A bug in this program.
    #[error("the response to {key:?} {version} cannot be encoded: {error}")]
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
        .map(|supported| format!(", versions {} to {} are", supported.min, supported.max))
        .unwrap_or_default()
}

/// A request of `kafka-protocol`, or one that is decoded by hand.
pub trait Decode: Sized {
    fn from_body(body: &mut Bytes, version: i16) -> Result<Self, String>;
}

impl<Q: Decodable> Decode for Q {
    fn from_body(body: &mut Bytes, version: i16) -> Result<Self, String> {
        Q::decode(body, version).map_err(|error| error.to_string())
    }
}

/// A response of `kafka-protocol`, or one that was encoded by hand.
pub trait IntoResponse {
    fn into_response(self, call: &Call) -> Result<EncodedResponse, Refusal>;
}

impl<R: Encodable + HeaderVersion + 'static> IntoResponse for R {
    fn into_response(self, call: &Call) -> Result<EncodedResponse, Refusal> {
        call.encode(&self)
    }
}

impl IntoResponse for EncodedResponse {
    fn into_response(self, _: &Call) -> Result<EncodedResponse, Refusal> {
        Ok(self)
    }
}

/// A request and its sender. It dereferences to the [`Caller`], which has the operations.
pub struct Call {
    pub front: Arc<KafkaFront>,
    pub version: i16,
    pub connection: Arc<Connection>,
    caller: Caller,
    correlation: i32,
    /// `None` for an ApiVersions request of an unknown, newer version.
    supported: Option<&'static SupportedApi>,
    body: Bytes,
}

impl std::ops::Deref for Call {
    type Target = Caller;

    fn deref(&self) -> &Caller {
        &self.caller
    }
}

impl Call {
    pub fn key(&self) -> Option<ApiKey> {
        self.supported.map(|supported| supported.key)
    }

    /// Decodes the request after its counts were checked. Bytes in it are slices of the frame.
    pub fn decode<Q: Decode>(&self) -> Result<Q, Refusal> {
        let supported = self.supported.expect("the one request without a row is not decoded");
        let key = supported.key;
        let version = self.version;
        supported.check(version, &self.body).map_err(|error| Refusal::Shape { key, version, error })?;
        Q::from_body(&mut self.body.clone(), version).map_err(|error| Refusal::Malformed {
            key,
            version,
            error,
        })
    }

    /// The encoded request, without its header.
    pub fn body(&self) -> &[u8] {
        &self.body
    }

    /// Lets go of the frame once the request is decoded, and returns the size of its body in bytes.
    pub fn release_body(&mut self) -> usize {
        std::mem::take(&mut self.body).len()
    }

    /// The estimated memory for serving a costly request. Others have none, and neither has one that `decode` refuses.
    pub fn costly_bytes(&self) -> Option<usize> {
        let supported = self.supported.filter(|_| self.body.len() > SMALL_REQUEST_BYTES)?;
        supported.check(self.version, &self.body).ok()?.costly_bytes()
    }

    pub fn encode<R: Encodable + HeaderVersion + 'static>(
        &self,
        response: &R,
    ) -> Result<EncodedResponse, Refusal> {
        self.connection.referrals.note(response);
        self.encode_as(response, self.version)
    }

    pub fn encode_as<R: Encodable + HeaderVersion>(
        &self,
        response: &R,
        version: i16,
    ) -> Result<EncodedResponse, Refusal> {
        let mut bytes = EncodedResponse::begin();
        let header = ResponseHeader::default().with_correlation_id(self.correlation);
        header
            .encode(&mut bytes, R::header_version(version))
            .and_then(|()| response.encode(&mut bytes, version))
            .map_err(|error| self.encoding_failed(version, error.to_string()))?;
        Ok(EncodedResponse::new(bytes, Vec::new()))
    }

    fn encoding_failed(&self, version: i16, error: String) -> Refusal {
        let key = self.key().unwrap_or(ApiKey::ApiVersions);
        tracing::error!(?key, version, %error, "cannot encode a response");
        Refusal::Encode { key, version, error }
    }

    /// Correlation id, for responses that are encoded by hand.
    pub fn correlation(&self) -> i32 {
        self.correlation
    }

    /// Reads the header: key, version, correlation id, client id, and tagged fields if the version has them.
    pub fn parse(
        front: &Arc<KafkaFront>,
        connection: &Arc<Connection>,
        permissions: &Arc<Permissions>,
        mut frame: Bytes,
    ) -> Result<Call, Refusal> {
        if frame.len() < 8 {
            return Err(Refusal::Header);
        }
        let key = frame.get_i16();
        let version = frame.get_i16();
        let correlation = frame.get_i32();
        let call = |supported: Option<&'static SupportedApi>, client_id: &[u8], body| Call {
            front: front.clone(),
            version,
            connection: connection.clone(),
            caller: Caller {
                service: front.service.clone(),
                permissions: permissions.clone(),
                client_id: String::from_utf8_lossy(client_id).into(),
                request: supported.map_or("", |supported| supported.name),
                documented: Some(supported.map_or(&[], |supported| supported.permissions)),
            },
            correlation,
            supported,
            body,
        };
        let supported = requests::find(key).filter(|supported| supported.has(version));
        let Some(supported) = supported else {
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
        if supported.is_flexible(version) {
            let left = shape::skip_tags(&frame).map_err(|_| Refusal::Header)?.len();
            frame.advance(frame.len() - left);
        }
        Ok(call(Some(supported), &client_id, frame))
    }
}

/// The reason why a connection is not read for a while after a request.
pub enum Pause {
    None,
    /// The client has exceeded its quota (KIP-219).
    Throttled(Duration),
    Quiet(QuietPoll),
}

impl Pause {
    /// The pause of a client that is throttled for this time, which may be zero.
    pub fn for_quota(throttled: Duration) -> Self {
        if throttled.is_zero() { Pause::None } else { Pause::Throttled(throttled) }
    }
}

/// A response in the queue, in the order of the requests.
pub enum PendingResponse {
    Ready(EncodedResponse),
    /// Arrives when the batches are durable. If the sender is dropped without a value, the connection ends.
    Later(oneshot::Receiver<DeferredResponse>),
}

/// Result of a produce request.
pub enum DeferredResponse {
    Encoded(EncodedResponse),
    /// `acks=0`: the client expects no response.
    Nothing,
    /// `acks=0` and an error: closing the connection is the only way to report it.
    Close,
}
