//! Errors in the registry's shape: `{"error_code":40401,"message":"…"}`.

use crate::http::problem::Problem;
use axum::http::StatusCode;
use serde_json::json;
use std::time::Duration;
use strandline_client::schemas::code::{ACCESS_DENIED, NOT_LOGGED_IN, STORE_FAILED, TIMED_OUT};
use strandline_client::{Error, ErrorCode, ErrorKind};

pub(super) type Result<T> = std::result::Result<T, RegistryError>;

/// Codes whose messages programs match: our opening words, and those of Confluent's registry, which replace them.
const OPENINGS: [(u32, &str, &str); 4] = [
    (40901, "the schema is incompatible", "Schema being registered is incompatible"),
    (42201, "invalid schema", "Invalid schema"),
    (42202, "invalid version", "The specified version is not a valid version id"),
    (42203, "invalid compatibilityLevel", "Invalid compatibility level"),
];

/// A refused or failed request.
#[derive(Debug)]
pub(super) struct RegistryError {
    /// An HTTP status, or one with two more digits.
    pub code: u32,
    pub message: String,
    pub retry_after: Option<Duration>,
}

impl RegistryError {
    pub fn new(code: u32, message: impl Into<String>) -> RegistryError {
        let mut message: String = message.into();
        if let Some((_, ours, theirs)) = OPENINGS.iter().find(|(known, ..)| *known == code) {
            // The SDK names its call before the cause. That is left out, because the client knows its request.
            let cause = message.split_once(*ours).filter(|(call, _)| call.matches(": ").count() <= 1);
            message = match cause {
                Some((_, rest)) => format!("{theirs}{rest}"),
                None => format!("{theirs}: {message}"),
            };
        }
        RegistryError { code, message, retry_after: None }
    }

    /// A malformed request.
    pub fn invalid(message: impl Into<String>) -> RegistryError {
        RegistryError::new(400, message)
    }

    pub fn status(&self) -> StatusCode {
        let status = if self.code < 1000 { self.code } else { self.code / 100 };
        let status = u16::try_from(status).ok().and_then(|status| StatusCode::from_u16(status).ok());
        status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
    }

    pub fn body(&self) -> String {
        json!({"error_code": self.code, "message": self.message}).to_string()
    }
}

impl From<Problem> for RegistryError {
    fn from(problem: Problem) -> RegistryError {
        let code = match problem.status() {
            StatusCode::UNAUTHORIZED => NOT_LOGGED_IN,
            StatusCode::FORBIDDEN => ACCESS_DENIED,
            StatusCode::GATEWAY_TIMEOUT => TIMED_OUT,
            status if status.is_server_error() => STORE_FAILED,
            status => status.as_u16().into(),
        };
        RegistryError { code, message: problem.message(), retry_after: problem.wait() }
    }
}

impl From<Error> for RegistryError {
    fn from(error: Error) -> RegistryError {
        if let Some(code) = error.registry_code() {
            return RegistryError::new(code, error.message());
        }
        let is_late =
            *error.kind() == ErrorKind::TimedOut || error.code() == Some(ErrorCode::RequestTimedOut);
        let general = RegistryError::from(Problem::from(error));
        match general.code {
            _ if is_late => RegistryError { code: TIMED_OUT, ..general },
            // Clients take 409 for an incompatible schema.
            409 => RegistryError { code: STORE_FAILED, ..general },
            _ => general,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_begins_with_the_words_that_programs_match() {
        let ours = "register a schema for s: the schema is incompatible with an earlier schema";
        let theirs = "Schema being registered is incompatible with an earlier schema";
        assert_eq!(RegistryError::new(40901, ours).message, theirs);
    }

    #[test]
    fn problems_of_the_gateway_get_codes_of_the_registry_and_keep_their_advice() {
        for (status, code, expected) in [
            (400, 400, 400),
            (401, 40101, 401),
            (403, 40301, 403),
            (413, 413, 413),
            (429, 429, 429),
            (503, 50001, 500),
            (504, 50002, 500),
        ] {
            let problem = Problem::new(StatusCode::from_u16(status).unwrap(), "x", "it failed");
            let error = RegistryError::from(problem.hint("try again").retry_after(Duration::from_secs(2)));
            assert_eq!(error.status(), expected);
            assert_eq!(error.body(), format!(r#"{{"error_code":{code},"message":"it failed; try again"}}"#));
            assert_eq!(error.retry_after, Some(Duration::from_secs(2)));
        }
    }
}
