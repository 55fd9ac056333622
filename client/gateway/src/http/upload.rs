//! Decompresses and unpacks the body of a request that sends events.
//!
//! ```text
//!  body ─► Content-Encoding ─► file (gzip, workbook), by its first bytes ─► form with one field `payload`
//! ```
//!
//! `http.max.body.bytes` limits the result of each step, and the result counts among the bytes in flight.

use super::access::in_query;
use super::cloudevents::{self, Mode, essence, percent_decode};
use super::extract::WriteRequest;
use super::problem::Problem;
use crate::app::AppState;
use crate::input::{self, UnpackError, UnpackedFile};
use axum::extract::{FromRequest, Request};
use axum::http::header::{CONTENT_ENCODING, CONTENT_TYPE};
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use bytes::Bytes;
use flate2::read::{MultiGzDecoder, ZlibDecoder};
use strandline_limits::offload;

/// An admitted request whose body is unpacked. A workbook has become `text/csv`; the query parameter `sheet` names
/// its sheet.
#[derive(Debug)]
pub struct Upload(pub WriteRequest);

/// A `Content-Encoding`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Coding {
    Identity,
    Gzip,
    Deflate,
}

impl Coding {
    /// Removes the header, and returns its value.
    fn take(headers: &mut HeaderMap) -> Result<Coding, Problem> {
        let Some(value) = headers.remove(CONTENT_ENCODING) else { return Ok(Coding::Identity) };
        match value.as_bytes().trim_ascii().to_ascii_lowercase().as_slice() {
            b"identity" => Ok(Coding::Identity),
            b"gzip" | b"x-gzip" => Ok(Coding::Gzip),
            b"deflate" => Ok(Coding::Deflate),
            _ => {
                let detail = format!("Content-Encoding {value:?} is not supported");
                Err(Problem::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "unsupported-encoding", detail)
                    .hint("send the body uncompressed, or with gzip"))
            }
        }
    }
}

impl FromRequest<AppState> for Upload {
    type Rejection = Problem;

    async fn from_request(mut request: Request, app: &AppState) -> Result<Self, Problem> {
        let coding = Coding::take(request.headers_mut())?;
        let sheet = request.uri().query().and_then(|_| in_query(request.uri(), "sheet"));
        let sheet = sheet.filter(|sheet| !sheet.is_empty());
        let mut request = WriteRequest::read(request, app).await?;
        if coding != Coding::Identity || sheet.is_some() || input::is_packed(&request.body) {
            let work = offload::run(async {
                let most = app.config.max_body_bytes;
                unpack(&mut request.headers, &mut request.body, coding, sheet.as_deref(), most)?;
                app.admission.grow(&mut request.permit, request.body.len())
            });
            tokio::time::timeout(app.config.request_timeout, work).await.unwrap_or_else(|_| {
                Err(Problem::new(
                    StatusCode::SERVICE_UNAVAILABLE,
                    "timed-out",
                    "too many bodies wait to be unpacked",
                )
                .hint("nothing was written; try again in a moment")
                .may_have_happened(false))
            })?;
            super::quota::count_body(request.body.len()).await?;
        }
        if let Some(json) = payload_of_form(&request.headers, &request.body) {
            request.body = json.into();
        }
        Ok(Upload(request))
    }
}

/// Whether the body is the data of a CloudEvent, which is kept as it is.
fn is_opaque(headers: &HeaderMap) -> bool {
    cloudevents::mode(headers) == Ok(Some(Mode::Binary))
}

fn unpack(
    headers: &mut HeaderMap,
    body: &mut Bytes,
    coding: Coding,
    sheet: Option<&str>,
    most: usize,
) -> Result<(), UnpackError> {
    match coding {
        Coding::Identity => {}
        Coding::Gzip => *body = input::decompress(MultiGzDecoder::new(&body[..]), most)?.into(),
        Coding::Deflate => *body = input::decompress(ZlibDecoder::new(&body[..]), most)?.into(),
    }
    if is_opaque(headers) {
        return Ok(());
    }
    match input::unpack(body, sheet, most)? {
        None => {}
        Some(UnpackedFile::Bytes(plain)) => *body = plain.into(),
        Some(UnpackedFile::Table(text)) => {
            *body = text.into();
            headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/csv"));
        }
    }
    Ok(())
}

/// The JSON object in a form whose only field is `payload`, as GitHub and Slack send it.
fn payload_of_form(headers: &HeaderMap, body: &[u8]) -> Option<String> {
    let encoded = std::str::from_utf8(body.strip_prefix(b"payload=")?).ok()?;
    if essence(headers) != "application/x-www-form-urlencoded" || encoded.contains('&') || is_opaque(headers)
    {
        return None;
    }
    percent_decode(&encoded.replace('+', " ")).ok().filter(|json| json.trim_start().starts_with('{'))
}

impl From<UnpackError> for Problem {
    fn from(why: UnpackError) -> Problem {
        let detail = format!("the body: {why}");
        match why {
            UnpackError::TooLarge(_) => Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "body-too-large", detail)
                .hint("nothing was written; split the file, use `strandline produce`, or raise http.max.body.bytes"),
            UnpackError::Invalid(_) => Problem::invalid(detail).hint("nothing was written"),
            UnpackError::Sheet(_) => {
                Problem::invalid(detail).hint("nothing was written; name the sheet, as in ?sheet=NAME")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::app::App;
    use axum::body::Body;
    use std::io::Write;

    fn gzip(bytes: &[u8]) -> Vec<u8> {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
        encoder.write_all(bytes).unwrap();
        encoder.finish().unwrap()
    }

    async fn upload(app: &AppState, header: (&str, &str), body: &[u8]) -> Result<WriteRequest, u16> {
        let request = Request::post("/").header(header.0, header.1).body(Body::from(body.to_vec())).unwrap();
        Upload::from_request(request, app).await.map(|upload| upload.0).map_err(|why| why.status().as_u16())
    }

    #[tokio::test]
    async fn a_body_is_taken_out_of_its_wrappings_within_the_limit() {
        let app = App::without_cluster();
        let coded = ("content-encoding", "GZIP");
        let form = ("content-type", "application/x-www-form-urlencoded");
        let json = br#"{"a":"b c+"}"#;
        let packed = gzip(br#"{"a":"b c+"}"#);
        for (header, body, expected) in [
            (coded, &packed[..], Ok(&json[..])),
            (form, &packed, Ok(json)),
            (coded, &gzip(&packed), Ok(json)),
            (form, b"payload=%7B%22a%22%3A%22b+c%2B%22%7D", Ok(json)),
            (form, b"payload=%7B%7D&other=1", Ok(b"payload=%7B%7D&other=1")),
            (("content-type", "text/plain"), b"payload={}", Ok(b"payload={}")),
            (("ce-specversion", "1.0"), &packed, Ok(&packed)),
            (coded, json, Err(400)),
            (("content-encoding", "zstd"), json, Err(415)),
            (coded, &gzip(&[b' '; 1 << 20]).repeat(100), Err(413)),
        ] {
            let found = upload(&app, header, body).await;
            assert_eq!(found.as_ref().map(|request| &request.body[..]).map_err(|status| *status), expected);
        }
        let held = upload(&app, coded, &gzip(&[b' '; 1 << 20])).await.unwrap();
        assert_eq!(app.admission.in_use().bytes, held.body.len());
    }
}
