//! `strandline produce --value-schema` and `--key-schema`: turns JSON into keys and values of a schema.

use crate::exit::{Exit, Failure};
use bytes::Bytes;
use strandline_client::Client;
use strandline_client::schemas::Version;
use strandline_client::schemas::codec::{Codec, CodecError, ResolvedSchema};
use strandline_client::shell;

/// The schemas with which keys and values are encoded.
#[derive(Debug, clap::Args)]
pub struct EncodingArgs {
    /// Encode each value, which is JSON, with this version of the subject TOPIC-value: a number or latest
    #[arg(long, value_name = "VERSION")]
    value_schema: Option<Version>,
    /// Subject of --value-schema, if it is not TOPIC-value
    #[arg(long, value_name = "SUBJECT", requires = "value_schema")]
    value_subject: Option<String>,
    /// Protobuf message of the values, if it is not the first of its schema
    #[arg(long, value_name = "NAME", requires = "value_schema")]
    value_message: Option<String>,
    /// Encode each key, which is JSON, with this version of the subject TOPIC-key; use a separator that JSON lacks,
    /// such as \t
    #[arg(long, value_name = "VERSION", requires = "key_separator")]
    key_schema: Option<Version>,
    /// Subject of --key-schema, if it is not TOPIC-key
    #[arg(long, value_name = "SUBJECT", requires = "key_schema")]
    key_subject: Option<String>,
    /// Protobuf message of the keys, if it is not the first of its schema
    #[arg(long, value_name = "NAME", requires = "key_schema")]
    key_message: Option<String>,
}

/// Encodes keys and values. Those without a schema stay as they are.
pub struct Encoder {
    key: Option<PartEncoder>,
    value: Option<PartEncoder>,
}

struct PartEncoder {
    /// `key` or `value`.
    part: &'static str,
    schema: ResolvedSchema,
    message: Option<String>,
}

impl Encoder {
    /// Fetches the schemas. "Latest" is the version of this moment.
    pub async fn fetch(args: &EncodingArgs, topic: &str, client: &Client) -> Result<Encoder, Failure> {
        let codec = Codec::new(client.schemas());
        let mut encoders = [None, None];
        let parts = [
            ("key", args.key_schema, &args.key_subject, &args.key_message),
            ("value", args.value_schema, &args.value_subject, &args.value_message),
        ];
        for (encoder, (part, version, subject, message)) in encoders.iter_mut().zip(parts) {
            let Some(version) = version else { continue };
            let subject = subject.clone().unwrap_or_else(|| format!("{topic}-{part}"));
            let schema = codec.by_subject(&subject, version.number()).await.map_err(|error| match error {
                CodecError::Registry(error) => Failure::from(error),
                CodecError::UnknownSchema(why) => Failure::new(Exit::NotFound, why).hint(format_args!(
                    "`strandline schema list` shows the subjects, `strandline schema register {} FILE` adds one",
                    shell::operand(&subject)
                )),
                error => Failure::new(Exit::Failure, error),
            })?;
            if !schema.in_default_context {
                let why = "is in another context, whose ids mean other schemas to readers";
                return Err(Failure::usage(format_args!("the schema of {subject} {why}"))
                    .hint("register it under a subject of the default context"));
            }
            *encoder = Some(PartEncoder { part, schema, message: message.clone() });
        }
        let [key, value] = encoders;
        Ok(Encoder { key, value })
    }

    /// Whether values must be JSON, so that an empty line is not a record.
    pub fn encodes_values(&self) -> bool {
        self.value.is_some()
    }

    /// Returns the key and the value of the record for a line.
    pub fn encode(
        &self,
        key: Option<Bytes>,
        value: Option<Bytes>,
    ) -> Result<(Option<Bytes>, Option<Bytes>), Failure> {
        let encode = |encoder: &Option<PartEncoder>, text: Option<Bytes>| match (encoder, text) {
            (Some(encoder), Some(text)) => encoder.encode(&text).map(Some),
            (_, text) => Ok(text),
        };
        Ok((encode(&self.key, key)?, encode(&self.value, value)?))
    }
}

impl PartEncoder {
    fn encode(&self, json: &[u8]) -> Result<Bytes, Failure> {
        let failure =
            |why: String| Failure::new(Exit::Failure, format_args!("cannot encode the {}: {why}", self.part));
        let json = std::str::from_utf8(json).map_err(|_| {
            failure("it is not UTF-8".to_owned()).hint("name its encoding, as in --encoding windows-1252")
        })?;
        self.schema
            .encode(json, self.message.as_deref())
            .map(Bytes::from)
            .map_err(|error| failure(error.to_string()))
    }
}
