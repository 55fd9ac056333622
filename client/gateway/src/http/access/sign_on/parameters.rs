//! The parameters of the provider's response (RFC 6749, section 4.1.2).

use axum::extract::Query;
use axum::http::{Method, Uri};
use serde::Deserialize;

/// The provider's response. Anybody can write one.
#[derive(Default, Deserialize)]
pub(super) struct Parameters {
    #[serde(default)]
    pub state: String,
    code: Option<String>,
    /// The issuer (RFC 9207).
    pub iss: Option<String>,
    pub error: Option<String>,
    pub error_description: Option<String>,
}

impl Parameters {
    /// Reads the form of a `POST`, or else the query. A response that repeats a parameter counts as empty.
    pub fn of(method: &Method, uri: &Uri, form: &str) -> Parameters {
        let text = if method == Method::POST { form } else { uri.query().unwrap_or_default() };
        // A form has the encoding of a query.
        let Ok(uri) = format!("/?{text}").parse::<Uri>() else { return Parameters::default() };
        Query::try_from_uri(&uri).map(|Query(parameters)| parameters).unwrap_or_default()
    }

    /// The provider's code, unless it reports an error.
    pub fn code(&self) -> Option<&str> {
        self.code.as_deref().filter(|code| !code.is_empty() && self.error.is_none())
    }

    /// The names and values that `strandline login` reads.
    pub fn for_command(&self) -> Vec<(&'static str, &str)> {
        let all = [
            ("state", Some(self.state.as_str())),
            ("code", self.code()),
            ("iss", self.iss.as_deref()),
            ("error", self.error.as_deref()),
        ];
        all.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
    }
}
