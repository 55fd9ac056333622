//! The JSON of a response with records. Beyond the first megabytes, keys and values are encoded piece by piece while
//! they are sent, so a large record is in memory only once.

use super::admission::Permit;
use axum::body::Body;
use axum::http::HeaderValue;
use axum::http::header::CONTENT_TYPE;
use axum::response::Response;
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use http_body::{Frame, SizeHint};
use serde::{Serialize, Serializer};
use std::cell::RefCell;
use std::collections::VecDeque;
use std::convert::Infallible;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use strandline_limits::{InFlight, Reservation};

/// Bytes of fields that a response copies.
const COPIED_BYTES: usize = 2 << 20;
/// A field up to this size is always copied.
const SHORT_BYTES: usize = 64;
/// Bytes of a field that are encoded at once. A multiple of three, so that base64 needs no padding in between.
const PIECE_BYTES: usize = 96 << 10;
/// Stands for a deferred field. UTF-8 has no such byte.
const MARK: u8 = 0xff;

thread_local! {
    /// The state of the running [`json`]. serde passes no context to the values that it serializes.
    static DEFERRED: RefCell<Option<DeferredFields>> = const { RefCell::new(None) };
}

#[derive(Default)]
struct DeferredFields {
    copied_bytes: usize,
    fields: Vec<Section>,
}

/// How stored bytes become JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    /// They are JSON.
    Json,
    /// They are UTF-8.
    Text,
    Base64,
}

/// A key or a value: its bytes, their form, and the same as a value that serde can copy.
pub(super) struct Field<'a, T>(pub(super) &'a Bytes, pub(super) Form, pub(super) T);

impl<T: Serialize> Serialize for Field<'_, T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if defer(self.0, self.1) { serializer.serialize_bytes(&[]) } else { self.2.serialize(serializer) }
    }
}

/// A key or a value in base64.
pub(super) struct Base64<'a>(pub(super) &'a Bytes);

impl Serialize for Base64<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match defer(self.0, Form::Base64) {
            true => serializer.serialize_bytes(&[]),
            false => serializer.serialize_str(&BASE64.encode(self.0)),
        }
    }
}

/// Returns whether the field is encoded later.
fn defer(bytes: &Bytes, form: Form) -> bool {
    bytes.len() > SHORT_BYTES
        && DEFERRED.with_borrow_mut(|deferred| {
            let Some(deferred) = deferred else { return false };
            deferred.copied_bytes += bytes.len();
            let is_deferred = deferred.copied_bytes > COPIED_BYTES;
            if is_deferred {
                deferred.fields.push(Section { bytes: bytes.clone(), form });
            }
            is_deferred
        })
}

/// Writes a [`MARK`] for a byte array. Responses have no other ones than deferred fields.
struct MarkFormatter;

impl serde_json::ser::Formatter for MarkFormatter {
    fn write_byte_array<W: ?Sized + io::Write>(&mut self, writer: &mut W, _: &[u8]) -> io::Result<()> {
        writer.write_all(&[b'"', MARK, b'"'])
    }
}

/// A part of a response. It yields its JSON, without quotes around it.
#[derive(Clone)]
struct Section {
    bytes: Bytes,
    form: Form,
}

impl Section {
    fn json_bytes(&self) -> usize {
        match self.form {
            Form::Json => self.bytes.len(),
            Form::Text => self.clone().map(|piece| piece.len()).sum(),
            Form::Base64 => self.bytes.len().div_ceil(3) * 4,
        }
    }
}

impl Iterator for Section {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        let mut end = self.bytes.len().min(PIECE_BYTES);
        match self.form {
            _ if end == 0 => None,
            Form::Json => Some(std::mem::take(&mut self.bytes)),
            Form::Base64 => Some(BASE64.encode(self.bytes.split_to(end)).into()),
            Form::Text => {
                while self.bytes.get(end).is_some_and(|byte| byte & 0xc0 == 0x80) {
                    end += 1;
                }
                let piece = self.bytes.split_to(end);
                if !has_controls(&piece) && memchr::memchr2(b'"', b'\\', &piece).is_none() {
                    return Some(piece);
                }
                let text = std::str::from_utf8(&piece).expect("the piece ends between two characters");
                let quoted = Bytes::from(serde_json::to_vec(text).expect("every text has JSON"));
                Some(quoted.slice(1..quoted.len() - 1))
            }
        }
    }
}

/// Whether a byte is below the space. Looks at 16 at once: only for those does the subtraction set the highest bit.
pub(super) fn has_controls(bytes: &[u8]) -> bool {
    const ONES: u128 = u128::MAX / 0xff;
    let (words, rest) = bytes.as_chunks::<16>();
    let has_one = |word: u128| word.wrapping_sub(ONES * 0x20) & !word & (ONES * 0x80) != 0;
    words.iter().any(|word| has_one(u128::from_le_bytes(*word))) || rest.iter().any(|byte| *byte < b' ')
}

/// The body of a response.
pub(super) struct EncodedJson {
    sections: VecDeque<Section>,
    bytes: usize,
}

/// Encodes the body of a response.
pub(super) fn json(response: &impl Serialize) -> EncodedJson {
    let mut json = Vec::with_capacity(128);
    DEFERRED.set(Some(DeferredFields::default()));
    let written = response.serialize(&mut serde_json::Serializer::with_formatter(&mut json, MarkFormatter));
    let deferred = DEFERRED.take().unwrap_or_default();
    written.expect("responses have only texts as names");
    // The budget counts the length.
    json.shrink_to_fit();
    EncodedJson::new(json.into(), deferred.fields)
}

impl EncodedJson {
    fn new(mut json: Bytes, fields: Vec<Section>) -> EncodedJson {
        let mut sections = VecDeque::with_capacity(2 * fields.len() + 1);
        for field in fields {
            let at = memchr::memchr(MARK, &json).expect("each deferred field has a mark");
            let quote = usize::from(field.form == Form::Json);
            sections.extend([Section { bytes: json.slice(..at - quote), form: Form::Json }, field]);
            json = json.slice(at + 1 + quote..);
        }
        sections.push_back(Section { bytes: json, form: Form::Json });
        EncodedJson { bytes: sections.iter().map(Section::json_bytes).sum(), sections }
    }

    /// Bytes that are not sent yet.
    pub(super) fn len(&self) -> usize {
        self.bytes
    }

    fn next_piece(&mut self) -> Option<Bytes> {
        loop {
            if let Some(piece) = self.sections.front_mut()?.next() {
                self.bytes -= piece.len();
                return Some(piece);
            }
            self.sections.pop_front();
        }
    }
}

/// A response that holds its `memory` until the body is written, and its `permit` until the server has taken the body.
pub(super) fn records_response(json: EncodedJson, memory: Reservation, permit: Permit) -> Response {
    let mut response = Response::new(Body::new(RecordsBody { json, memory: memory.send(), _permit: permit }));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

struct RecordsBody {
    json: EncodedJson,
    memory: Option<InFlight>,
    _permit: Permit,
}

impl http_body::Body for RecordsBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let RecordsBody { json, memory, .. } = self.get_mut();
        let piece = json.next_piece().map(|piece| match memory {
            Some(memory) => memory.attach(piece),
            None => piece,
        });
        Poll::Ready(piece.map(|piece| Ok(Frame::data(piece))))
    }

    fn is_end_stream(&self) -> bool {
        self.json.bytes == 0
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.json.bytes as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_control_character_is_found_in_any_place() {
        for (at, byte) in (0..20).flat_map(|at| (0..=u8::MAX).map(move |byte| (at, byte))) {
            let mut bytes = [b' '; 20];
            bytes[at] = byte;
            assert_eq!(has_controls(&bytes), byte < b' ');
        }
    }

    #[test]
    fn deferred_fields_give_the_same_json_as_copied_ones() {
        let filler = "x".repeat(COPIED_BYTES);
        let text = "€\"\n\u{1}\\ÿ😀".repeat(20_000);
        let document = serde_json::to_string(&text).unwrap();
        let [first, bytes, raw] = [&filler, &text, &document].map(|text| Bytes::from(text.clone()));
        let response = (
            Field(&first, Form::Text, &filler),
            Field(&bytes, Form::Text, &text),
            Base64(&bytes),
            Field(&raw, Form::Json, &text),
        );
        let mut encoded = json(&response);
        let expected = serde_json::to_vec(&response).unwrap();
        assert_eq!((encoded.sections.len(), encoded.len()), (7, expected.len()));
        let pieces: Vec<Bytes> = std::iter::from_fn(|| encoded.next_piece()).collect();
        assert!(pieces.concat() == expected);
    }
}
