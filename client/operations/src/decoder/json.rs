//! Writes JSON text of a bounded size.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde::Serialize;

/// A few bytes can stand for much JSON.
const MAX_JSON_BYTES: usize = 4 << 20;

/// The JSON of one key or value. Each method fails if the text would become too long.
#[derive(Default)]
pub(super) struct JsonWriter(String);

impl JsonWriter {
    /// Appends text that is JSON already, such as punctuation.
    pub(super) fn raw(&mut self, json: &str) -> Result<(), String> {
        if self.0.len() + json.len() > MAX_JSON_BYTES {
            return Err(format!("its JSON would have more than {MAX_JSON_BYTES} bytes"));
        }
        self.0.push_str(json);
        Ok(())
    }

    /// Appends the comma in front of each element but the first.
    pub(super) fn separate(&mut self, index: usize) -> Result<(), String> {
        self.raw(if index == 0 { "" } else { "," })
    }

    pub(super) fn value(&mut self, value: &(impl Serialize + ?Sized)) -> Result<(), String> {
        self.raw(&serde_json::to_string(value).map_err(|error| error.to_string())?)
    }

    /// Appends a float. Those that JSON lacks become strings, as in Protobuf's JSON mapping.
    pub(super) fn float(&mut self, number: impl Into<f64> + Serialize + Copy) -> Result<(), String> {
        let wide: f64 = number.into();
        if wide.is_finite() {
            self.value(&number)
        } else if wide.is_nan() {
            self.value("NaN")
        } else {
            self.value(if wide > 0.0 { "Infinity" } else { "-Infinity" })
        }
    }

    /// Appends bytes as an object, so that they are not taken for a text.
    pub(super) fn bytes(&mut self, bytes: &[u8]) -> Result<(), String> {
        self.raw(&format!(r#"{{"$base64":"{}"}}"#, BASE64.encode(bytes)))
    }

    pub(super) fn finish(self) -> String {
        self.0
    }
}
