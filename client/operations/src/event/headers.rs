//! The headers of an event. Pure.
//!
//! ```text
//! {"name":"text","other":{"base64":"AAE="},"twice":["a","b"],"none":null}
//! [{"key":"name","value":"text"},{"key":"other","value_hex":"0001"}]          keeps their order
//! ```

use super::decode;
use super::exported::Hex;
use bytes::Bytes;
use serde::de::value::MapAccessDeserializer;
use serde::de::{self, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use std::collections::BTreeMap;
use std::fmt;
use strandline_client::Header;

#[derive(Debug, Default)]
pub(super) struct Headers(pub(super) Vec<Header>);

#[derive(Deserialize)]
#[serde(untagged, expecting = "a header must be a string, null, {\"base64\":…}, or an array of these")]
enum HeaderIn {
    One(Option<HeaderValue>),
    Many(Vec<Option<HeaderValue>>),
}

#[derive(Deserialize)]
#[serde(untagged)]
enum HeaderValue {
    Text(String),
    Bytes { base64: String },
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a header with \"key\" and \"value\"")]
struct ListedHeader {
    key: String,
    key_hex: Option<Hex>,
    value: Option<String>,
    value_hex: Option<Hex>,
}

impl<'de> Deserialize<'de> for Headers {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(HeadersVisitor)
    }
}

struct HeadersVisitor;

impl<'de> Visitor<'de> for HeadersVisitor {
    type Value = Headers;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object or an array of headers")
    }

    fn visit_unit<E: de::Error>(self) -> Result<Headers, E> {
        Ok(Headers::default())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Headers, A::Error> {
        let mut headers = Vec::new();
        while let Some(ListedHeader { key, key_hex, value, value_hex }) = list.next_element()? {
            let value = Hex::or(value_hex, value.map(Bytes::from), "value").map_err(de::Error::custom)?;
            headers.push(Header::new(key_hex.map_or(Bytes::from(key), |hex| hex.0), value));
        }
        Ok(Headers(headers))
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Headers, A::Error> {
        let given = BTreeMap::<String, HeaderIn>::deserialize(MapAccessDeserializer::new(map))?;
        let mut headers = Vec::new();
        for (name, values) in given {
            // The values share the memory of their name.
            let name = Bytes::from(name);
            let values = match values {
                HeaderIn::One(value) => vec![value],
                HeaderIn::Many(values) => values,
            };
            for value in values {
                let value = match value {
                    None => None,
                    Some(HeaderValue::Text(text)) => Some(Bytes::from(text)),
                    Some(HeaderValue::Bytes { base64 }) => Some(decode(&base64).map_err(de::Error::custom)?),
                };
                headers.push(Header::new(name.clone(), value));
            }
        }
        Ok(Headers(headers))
    }
}
