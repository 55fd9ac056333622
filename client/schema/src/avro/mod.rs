//! Apache Avro: texts, compatibility, and records as plain JSON.
//!
//! Texts and verdicts follow the Java library (1.12), because clients compare the registry's responses with it. The
//! crate `apache-avro` prints another text and has no limit on work, so it serves only as a second opinion in tests.

mod compatibility;
mod decode;
mod defaults;
mod encode;
mod logical;
mod model;
mod number;
mod parse;
mod resolve;
mod text;
mod value;

use model::{Kind, Model};
pub(crate) use number::scaled_integer;
use text::Style;

use crate::typed::{Spelling, Value};
use crate::{DataError, Decoded, Import, Policy, SchemaError};

/// A parsed Avro schema.
pub(crate) struct AvroSchema {
    model: Model,
    canonical: String,
}

impl AvroSchema {
    pub(crate) fn parse(text: &str, imports: &[Import]) -> Result<Self, SchemaError> {
        let model = parse::parse(text, imports).map_err(invalid)?;
        let canonical = text::print(&model, Style::Canonical).map_err(invalid)?;
        if !imports.is_empty() {
            // Written out, the references must also stay within the limit of depth.
            text::print(&model, Style::Resolved).map_err(invalid)?;
        }
        Ok(AvroSchema { model, canonical })
    }

    pub(crate) fn check_new(&self) -> Result<(), SchemaError> {
        parse::check_portable_names(&self.model).and_then(|()| defaults::check(&self.model)).map_err(invalid)
    }

    pub(crate) fn canonical_text(&self) -> &str {
        &self.canonical
    }

    pub(crate) fn normalized_text(&self) -> String {
        text::print(&self.model, Style::Normalized).expect("it has the structure of the canonical text")
    }

    pub(crate) fn formatted(&self, format: &str) -> Option<String> {
        if format.eq_ignore_ascii_case("resolved") {
            text::print(&self.model, Style::Resolved).ok()
        } else {
            None
        }
    }

    pub(crate) fn record_name(&self) -> Option<&str> {
        match &self.model[self.model.root].kind {
            Kind::Record(record) => Some(record.named.name.full()),
            _ => None,
        }
    }

    pub(crate) fn problems_reading(&self, writer: &Self, _policy: Policy) -> Vec<String> {
        compatibility::problems(&self.model, &writer.model)
    }

    pub(crate) fn encode(
        &self,
        json: &str,
        message: Option<&str>,
        spelling: Spelling,
    ) -> Result<Vec<u8>, DataError> {
        if let Some(message) = message {
            return Err(DataError::Invalid(format!(
                "the message '{message}' was selected, but only Protobuf schemas have messages; this one is Avro"
            )));
        }
        encode::encode(&self.model, json, spelling)
    }

    pub(crate) fn decode(&self, body: &[u8]) -> Result<Decoded, DataError> {
        Ok(Decoded { json: decode::decode(&self.model, body)?, message: None })
    }

    pub(crate) fn decode_value<'a>(&'a self, body: &'a [u8]) -> Result<Value<'a>, DataError> {
        Ok(value::decode(&self.model, body)?)
    }

    /// Returns the body that this schema would have written for the value of `writer`.
    pub(crate) fn rewrite(&self, writer: &Self, body: &[u8]) -> Result<Vec<u8>, DataError> {
        Ok(resolve::rewrite(&self.model, &writer.model, body)?)
    }
}

fn invalid(cause: String) -> SchemaError {
    SchemaError::Invalid(format!("invalid Avro schema: {cause}"))
}

/// Why a value cannot be encoded or decoded. The path grows while the failure returns through its containers.
struct Failure {
    /// Steps such as `.name` and `[3]`, innermost first.
    path: Vec<String>,
    cause: String,
}

impl Failure {
    fn in_member(mut self, name: &str) -> Self {
        self.path.push(format!(".{}", excerpt(name)));
        self
    }

    fn in_item(mut self, index: u64) -> Self {
        self.path.push(format!("[{index}]"));
        self
    }
}

impl From<String> for Failure {
    fn from(cause: String) -> Self {
        Failure { path: Vec::new(), cause }
    }
}

impl From<Failure> for DataError {
    fn from(failure: Failure) -> Self {
        const MAX_STEPS: usize = 16;
        let path: String = failure.path.iter().rev().take(MAX_STEPS).map(String::as_str).collect();
        let more = if failure.path.len() > MAX_STEPS { "..." } else { "" };
        DataError::Invalid(format!("at ${path}{more}: {}", failure.cause))
    }
}

/// Shortens a user's text for a message.
fn excerpt(text: &str) -> String {
    match text.char_indices().nth(60) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text.to_owned(),
    }
}

/// Joins the first few names for a message.
fn list<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    let mut names = names.into_iter();
    let shown: Vec<_> = names.by_ref().take(10).collect();
    shown.join(", ") + if names.next().is_some() { ", ..." } else { "" }
}

/// The steps that an operation may still take.
struct Budget(usize);

impl Budget {
    /// Takes `steps` from the budget and returns whether something is left.
    fn spend(&mut self, steps: usize) -> bool {
        self.0 = self.0.saturating_sub(steps);
        !self.is_spent()
    }

    fn is_spent(&self) -> bool {
        self.0 == 0
    }
}
