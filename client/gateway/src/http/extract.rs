//! Extractors of the handlers: admitted requests, and parameters. Their errors are problem documents.

pub use super::upload::Upload;

use super::admission::{Class, Permit, too_large};
use super::cloudevents::{self, Mode};
use super::problem::Problem;
use crate::app::AppState;
use crate::input::decode;
use axum::body::Body;
use axum::extract::{FromRequest, FromRequestParts, Path, Query, Request};
use axum::http::header::{CONTENT_ENCODING, CONTENT_TYPE};
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode};
use bytes::Bytes;
use http_body::Body as _;
use http_body_util::{BodyExt, Limited};
use serde::de::DeserializeOwned;
use strandline_limits::{RequestCost, offload};

/// A larger body may take milliseconds to parse.
const LARGE_BODY_BYTES: usize = 256 << 10;

/// An admitted write request with its whole body.
#[derive(Debug)]
pub struct WriteRequest {
    /// The whole body.
    pub body: Bytes,
    /// The request's headers.
    pub headers: HeaderMap,
    /// The admission permit. It must be held until the response is ready.
    pub permit: Permit,
}

impl FromRequest<AppState> for WriteRequest {
    type Rejection = Problem;

    async fn from_request(request: Request, app: &AppState) -> Result<Self, Problem> {
        let request = WriteRequest::read(request, app).await?;
        if request.is_large() {
            offload::begin().await;
        }
        Ok(request)
    }
}

impl WriteRequest {
    /// Whether the body is so large that its work needs [`offload`].
    pub fn is_large(&self) -> bool {
        self.body.len() > LARGE_BODY_BYTES
    }

    /// Admits a request, and reads its body.
    pub(super) async fn read(request: Request, app: &AppState) -> Result<Self, Problem> {
        let (parts, body) = request.into_parts();
        check_encoding(&parts.headers)?;
        let admission = &app.admission;
        let size = body.size_hint();
        let bytes = admission.body_bytes(size.exact())?;
        let mut permit = admission.admit(&parts, Class::Write, bytes)?;
        let read = tokio::time::timeout(app.config.request_timeout, collect(body, app.config.max_body_bytes));
        let body = read.await.unwrap_or_else(|_| {
            let detail = format!("the body did not arrive within {:?}", app.config.request_timeout);
            Err(Problem::new(StatusCode::REQUEST_TIMEOUT, "body-too-slow", detail)
                .hint("nothing was done; retry"))
        })?;
        permit.shrink(body.len());
        super::quota::count_body(body.len()).await?;
        Ok(WriteRequest { body, headers: parts.headers, permit })
    }
}

/// Refuses compressed bodies, which would be reported as damaged JSON. Only an [`Upload`] may be compressed.
fn check_encoding(headers: &HeaderMap) -> Result<(), Problem> {
    match headers.get(CONTENT_ENCODING) {
        Some(encoding) if !encoding.as_bytes().eq_ignore_ascii_case(b"identity") => {
            let detail = format!("Content-Encoding {encoding:?} is not supported");
            Err(Problem::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "unsupported-encoding", detail)
                .hint("send the body uncompressed"))
        }
        _ => Ok(()),
    }
}

async fn collect(body: Body, limit: usize) -> Result<Bytes, Problem> {
    match Limited::new(body, limit).collect().await {
        Ok(collected) => Ok(collected.to_bytes()),
        Err(error) if error.is::<http_body_util::LengthLimitError>() => Err(too_large(limit)),
        Err(error) => Err(Problem::invalid(format!("the body cannot be read: {error}"))),
    }
}

/// Decodes a body to UTF-8. The encoding comes from a byte order mark or from the charset of `content-type`.
///
/// # Errors
/// 400 if the body is not text.
pub(crate) fn text_of(headers: &HeaderMap, body: &Bytes) -> Result<Bytes, Problem> {
    let content_type = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    if content_type.trim_start().to_ascii_lowercase().starts_with("multipart/") {
        return Err(Problem::invalid(
            "the body is a form upload, which contains the file as one of its parts",
        )
        .hint("send the file itself, as in: curl --data-binary @FILE"));
    }
    let charset = content_type.split(';').skip(1).find_map(|parameter| {
        let (name, value) = parameter.split_once('=')?;
        name.trim().eq_ignore_ascii_case("charset").then(|| value.trim().trim_matches('"'))
    });
    decode(body, charset).map_err(|why| Problem::invalid(format!("the body: {why}")))
}

impl WriteRequest {
    /// The body as text, in UTF-8.
    ///
    /// # Errors
    /// 400 if it is not text.
    pub fn text(&self) -> Result<Bytes, Problem> {
        text_of(&self.headers, &self.body)
    }

    /// As [`text`](Self::text), but a CloudEvent in binary mode becomes a structured one.
    ///
    /// # Errors
    /// 400 if the body is not text, or a header of the CloudEvent is invalid.
    pub fn structured_text(&self) -> Result<Bytes, Problem> {
        let text = self.text()?;
        if cloudevents::mode(&self.headers) != Ok(Some(Mode::Binary)) {
            return Ok(text);
        }
        let event = cloudevents::to_structured(&self.headers, &String::from_utf8_lossy(&text));
        event.map(Bytes::from).map_err(Problem::invalid)
    }

    /// The body as JSON; an empty one as `{}`.
    ///
    /// # Errors
    /// 400 if it is not JSON, or not the JSON that was expected; 413 if it has too many elements.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, Problem> {
        let text = self.text()?;
        let body: &[u8] = if text.trim_ascii().is_empty() { b"{}" } else { &text };
        RequestCost::default().json(body).map_err(|excess| {
            Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "body-too-large", excess.to_string())
        })?;
        serde_json::from_slice(body).map_err(|error| Problem::invalid(format!("the body: {error}")))
    }
}

/// An admitted read request. The permit must be held until the response is ready.
#[derive(Debug)]
pub struct ReadRequest(pub Permit);

impl FromRequestParts<AppState> for ReadRequest {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, app: &AppState) -> Result<Self, Problem> {
        app.admission.admit(parts, Class::Read, 0).map(ReadRequest)
    }
}

/// Query parameters.
#[derive(Debug)]
pub struct QueryParams<T>(pub T);

impl<T: DeserializeOwned + Send> FromRequestParts<AppState> for QueryParams<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &AppState) -> Result<Self, Problem> {
        match Query::try_from_uri(&parts.uri) {
            Ok(Query(value)) => Ok(QueryParams(value)),
            Err(rejection) => Err(Problem::invalid(rejection.body_text())),
        }
    }
}

/// Parameters in the path.
#[derive(Debug)]
pub struct PathParams<T>(pub T);

impl<T: DeserializeOwned + Send> FromRequestParts<AppState> for PathParams<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, app: &AppState) -> Result<Self, Problem> {
        match Path::from_request_parts(parts, app).await {
            Ok(Path(value)) => Ok(PathParams(value)),
            Err(rejection) => Err(Problem::invalid(rejection.body_text())),
        }
    }
}
