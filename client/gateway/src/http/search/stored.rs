//! A record with its exact bytes. Unlike an event of `/consume`, it passes through a JSON parser unchanged.

use crate::app::App;
use crate::http::access;
use crate::http::decompression::weight;
use crate::http::document::as_text;
use crate::http::problem::Problem;
use crate::http::records_body::{Base64, Field, Form};
use crate::http::typed::{DecodedPart, DecodedRecord, Decoder, UsedSchema};
use bytes::Bytes;
use serde::{Serialize, Serializer};
use strandline_client::ConsumerRecord;
use strandline_operations::decoder::{PartDecoder, PartDecoders};
use utoipa::ToSchema;

/// A response ends with the record that brings it to this size.
const RESPONSE_BYTES: u64 = 2 << 20;

/// Converts the records of one response.
pub(super) struct RecordWriter {
    decoder: Decoder,
    bytes: u64,
    /// Why schemas cannot be looked up. The records are readable all the same, and further schemas are not tried.
    pub(super) schema_error: Option<String>,
}

impl RecordWriter {
    pub(super) fn new(app: &App, chosen: PartDecoders) -> RecordWriter {
        let decoder = Decoder::with_choice(Some(access::codec(app)), chosen);
        RecordWriter { decoder, bytes: 0, schema_error: None }
    }

    /// Whether the response must end here. Never true before the first record.
    pub(super) fn is_full(&self) -> bool {
        self.bytes >= RESPONSE_BYTES || self.decoder.is_full()
    }

    pub(super) async fn write(&mut self, record: &ConsumerRecord) -> Result<StoredRecord, Problem> {
        self.bytes += weight(record);
        let decoded = match self.decoder.record(record).await {
            Err(problem) if problem.status().is_server_error() => {
                self.schema_error = problem.to_value()["detail"].as_str().map(str::to_owned);
                self.decoder.stop_using_schemas();
                self.decoder.record(record).await?
            }
            decoded => decoded?,
        };
        Ok(StoredRecord::new(record, decoded))
    }
}

#[derive(Serialize, ToSchema)]
pub(super) struct StoredRecord {
    partition: i32,
    offset: i64,
    timestamp: i64,
    #[schema(required = true)]
    key: Option<StoredBytes>,
    #[schema(required = true)]
    value: Option<StoredBytes>,
    /// In the order of the record; names may repeat.
    headers: Vec<StoredHeader>,
}

#[derive(Serialize, ToSchema)]
struct StoredHeader {
    name: String,
    #[schema(required = true)]
    value: Option<StoredBytes>,
}

/// A key or a value.
#[derive(Serialize, ToSchema)]
struct StoredBytes {
    /// The bytes, if they are UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, nullable = false)]
    text: Option<Text>,
    /// The bytes otherwise.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, nullable = false)]
    base64: Option<Binary>,
    /// The text of the JSON that `schema` or `decoder` makes of the bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    decoded: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    schema: Option<UsedSchema>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    decoder: Option<PartDecoder>,
    /// Why bytes that name a schema, or have a chosen decoder, were not decoded.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    error: Option<String>,
}

/// Bytes that are UTF-8.
struct Text(Bytes);

impl Serialize for Text {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let text = std::str::from_utf8(&self.0).map_err(serde::ser::Error::custom)?;
        Field(&self.0, Form::Text, text).serialize(serializer)
    }
}

struct Binary(Bytes);

impl Serialize for Binary {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Base64(&self.0).serialize(serializer)
    }
}

impl StoredRecord {
    fn new(record: &ConsumerRecord, decoded: DecodedRecord) -> StoredRecord {
        let headers = record.headers.iter().map(|header| StoredHeader {
            name: String::from_utf8_lossy(&header.key).into_owned(),
            value: StoredBytes::new(header.value.as_ref(), DecodedPart::Plain),
        });
        StoredRecord {
            partition: record.partition,
            offset: record.offset,
            timestamp: record.timestamp_ms,
            key: StoredBytes::new(record.key.as_ref(), decoded.key),
            value: StoredBytes::new(record.value.as_ref(), decoded.value),
            headers: headers.collect(),
        }
    }
}

impl StoredBytes {
    fn new(bytes: Option<&Bytes>, decoded: DecodedPart) -> Option<StoredBytes> {
        let bytes = bytes?;
        let text = as_text(bytes).map(|_| Text(bytes.clone()));
        let base64 = text.is_none().then(|| Binary(bytes.clone()));
        let stored = StoredBytes { text, base64, decoded: None, schema: None, decoder: None, error: None };
        Some(match decoded {
            DecodedPart::Plain => stored,
            DecodedPart::Json(json, schema) => {
                StoredBytes { decoded: Some(json.get().to_owned()), schema: Some(schema), ..stored }
            }
            DecodedPart::Chosen(json, decoder) => {
                StoredBytes { decoded: Some(json.get().to_owned()), decoder: Some(decoder), ..stored }
            }
            DecodedPart::Failed(why) => StoredBytes { error: Some(why), ..stored },
        })
    }
}
