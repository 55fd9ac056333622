//! `strandline consume --decode`, `--key-decoder` and `--value-decoder`: turn keys and values into JSON.

use crate::exit::Failure;
use crate::output::Output;
use serde::Serialize;
use serde_json::value::RawValue;
use strandline_client::schemas::codec::{Codec, CodecError, Part};
use strandline_client::{Client, ConsumerRecord};
use strandline_operations::decoder::{PartDecoder, PartDecoders};

/// The result of decoding a key or a value.
#[derive(Debug, Default)]
pub enum Decoding {
    /// It stays as it is: it is null, a key without a schema, or nobody asked.
    #[default]
    Unchanged,
    Decoded(Box<RawValue>, SchemaName),
    /// The user has chosen this decoder.
    Chosen(Box<RawValue>, PartDecoder),
    /// It stays as it is, for this reason.
    Failed(String),
}

impl Decoding {
    pub fn chosen_decoder(&self) -> Option<PartDecoder> {
        match self {
            Decoding::Chosen(_, decoder) => Some(*decoder),
            _ => None,
        }
    }
}

/// The schema of a decoded key or value.
#[derive(Debug, Serialize)]
pub struct SchemaName {
    id: u32,
    #[serde(rename = "type")]
    kind: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    message: Option<String>,
}

pub struct Decoder {
    /// `None` without `--decode`.
    codec: Option<Codec>,
    chosen: PartDecoders,
    out: Output,
}

impl Decoder {
    /// Returns `None` if there is nothing to decode.
    pub fn new(client: &Client, uses_schemas: bool, chosen: PartDecoders, out: Output) -> Option<Self> {
        let codec = uses_schemas.then(|| Codec::new(client.schemas()));
        (uses_schemas || !chosen.is_empty()).then_some(Decoder { codec, chosen, out })
    }

    /// Decodes the key and the value of a record. Fails only if the registry cannot be asked, because the record
    /// may be fine then.
    pub async fn decode(&self, record: &ConsumerRecord) -> Result<[Decoding; 2], Failure> {
        Ok([self.decode_part(record, Part::Key).await?, self.decode_part(record, Part::Value).await?])
    }

    async fn decode_part(&self, record: &ConsumerRecord, part: Part) -> Result<Decoding, Failure> {
        let (name, payload) = match part {
            Part::Key => ("key", &record.key),
            Part::Value => ("value", &record.value),
        };
        let Some(payload) = payload else { return Ok(Decoding::Unchanged) };
        let place = || format!("the {name} at offset {} of {}", record.offset, record.topic_partition());
        if let Some(decoder) = self.chosen.of(part) {
            let json = decoder.decode(payload);
            return Ok(
                match json.and_then(|json| RawValue::from_string(json).map_err(|error| error.to_string())) {
                    Ok(json) => Decoding::Chosen(json, decoder),
                    Err(reason) => self.failed(&place(), reason),
                },
            );
        }
        let Some(codec) = &self.codec else { return Ok(Decoding::Unchanged) };
        let reason = match codec.decode(part, payload, &record.headers).await {
            Ok(decoded) => match RawValue::from_string(decoded.json) {
                Ok(json) => {
                    let schema =
                        SchemaName { id: decoded.id, kind: decoded.kind.as_str(), message: decoded.message };
                    return Ok(Decoding::Decoded(json, schema));
                }
                Err(error) => error.to_string(),
            },
            // Plain keys are usual with values with schemas.
            Err(CodecError::NoSchemaId) if part == Part::Key => return Ok(Decoding::Unchanged),
            Err(CodecError::Registry(error)) => {
                return Err(Failure::from(error).context(format_args!("cannot decode {}", place())));
            }
            Err(error) => error.to_string(),
        };
        Ok(self.failed(&place(), reason))
    }

    fn failed(&self, place: &str, reason: String) -> Decoding {
        self.out.remark(&format!("{place} is not decoded: {reason}"));
        Decoding::Failed(reason)
    }
}
