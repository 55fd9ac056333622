//! Errors of the registry, with the codes of Confluent's HTTP API. Clients tell them apart by these codes.

use crate::error::ServeError;
use strandline_metadata::Rejection;
use strandline_metadata::registry::Refusal;

/// The `error_code` of a refusal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Code {
    UnknownSubject = 40401,
    UnknownVersion = 40402,
    UnknownSchema = 40403,
    SubjectDeleted = 40404,
    SubjectNotDeleted = 40405,
    VersionDeleted = 40406,
    VersionNotDeleted = 40407,
    Incompatible = 40901,
    InvalidSchema = 42201,
    InvalidVersion = 42202,
    InvalidLevel = 42203,
    InvalidMode = 42204,
    NotPermitted = 42205,
    Referenced = 42206,
    InvalidSubject = 42208,
    TooLarge = 42209,
    InvalidRules = 42210,
    ContextNotEmpty = 42211,
    Store = 50001,
    Timeout = 50002,
}

impl Code {
    /// A refusal with this code.
    pub fn because(self, message: impl Into<String>) -> RegistryError {
        RegistryError::Refused(self, message.into())
    }
}

/// Reason why a request to the registry failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RegistryError {
    /// The request had no effect.
    #[error("{1}")]
    Refused(Code, String),
    /// The request had no effect and may be repeated.
    #[error("too many schemas wait to be parsed at this node; try again")]
    Busy,
    /// A permission is missing, or the cluster failed.
    #[error("{0}")]
    Serve(ServeError),
}

impl From<ServeError> for RegistryError {
    fn from(error: ServeError) -> Self {
        match error {
            ServeError::Rejected(Rejection::Registry(refusal)) => refusal.into(),
            error => RegistryError::Serve(error),
        }
    }
}

impl From<Refusal> for RegistryError {
    fn from(refusal: Refusal) -> Self {
        let code = match refusal {
            Refusal::UnknownSubject(_) => Code::UnknownSubject,
            Refusal::UnknownVersion(..) => Code::UnknownVersion,
            Refusal::SubjectDeleted(_) => Code::SubjectDeleted,
            Refusal::VersionDeleted(..) => Code::VersionDeleted,
            Refusal::SubjectNotDeleted(_) => Code::SubjectNotDeleted,
            Refusal::VersionNotDeleted(..) => Code::VersionNotDeleted,
            Refusal::Referenced(..) => Code::Referenced,
            Refusal::MissingReference(..) | Refusal::InvalidSchema(_) => Code::InvalidSchema,
            Refusal::InvalidSubject(_) => Code::InvalidSubject,
            Refusal::InvalidVersion(_) => Code::InvalidVersion,
            Refusal::InvalidMode(_) => Code::InvalidMode,
            Refusal::NotPermitted(_) => Code::NotPermitted,
            Refusal::ContextNotEmpty(_) => Code::ContextNotEmpty,
            Refusal::Full { .. } => Code::Store,
        };
        code.because(refusal.to_string())
    }
}

/// The error for a schema that is not valid.
pub fn invalid_schema(why: impl std::fmt::Display) -> RegistryError {
    Refusal::InvalidSchema(why.to_string()).into()
}

/// The beginning of a client's text, for a message.
pub fn excerpt(text: &str) -> String {
    const SHOWN: usize = 80;
    match text.char_indices().nth(SHOWN) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}
