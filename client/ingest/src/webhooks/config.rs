//! The table `[ingest.webhooks]` of a gateway's file: the settings that must not be changeable over HTTP.

use super::guard::AllowList;
use super::rule::check_name;
use super::signature::Signer;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;
use strandline_client::backoff::BackoffPolicy;

const DAY_MS: u64 = 24 * 60 * 60 * 1000;

/// Keys of the table `[ingest.webhooks]`. Missing keys have their default.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct WebhooksConfig {
    /// Hosts and networks that webhooks may call. Without any, nothing is called.
    pub allow: Vec<String>,
    /// Secrets by the names that webhooks use for them.
    pub secrets: BTreeMap<String, Secrets>,
    /// PEM file with certificates of authorities that are trusted in addition to those of the system.
    pub ca_file: Option<PathBuf>,
    /// Number of attempts before a message goes to the dead end.
    pub attempts: u32,
    /// First retry delay, in milliseconds. It doubles with each retry, and each delay is drawn between half and
    /// all of it.
    pub retry_backoff_ms: u64,
    /// Longest retry delay, in milliseconds.
    pub retry_backoff_max_ms: u64,
    /// Timeout of one attempt, in milliseconds.
    pub timeout_ms: u64,
}

impl Default for WebhooksConfig {
    fn default() -> Self {
        WebhooksConfig {
            allow: Vec::new(),
            secrets: BTreeMap::new(),
            ca_file: None,
            attempts: 20,
            retry_backoff_ms: 5_000,
            retry_backoff_max_ms: DAY_MS / 6,
            timeout_ms: 15_000,
        }
    }
}

/// The secrets of one name, each `whsec_BASE64`.
#[derive(Clone, PartialEq, Eq, Deserialize)]
#[serde(untagged, expecting = "expected a secret or a list of secrets")]
pub enum Secrets {
    /// The usual case.
    One(String),
    /// While a secret is being replaced, messages are signed with each.
    Several(Vec<String>),
}

impl Secrets {
    fn signer(&self) -> Result<Signer, String> {
        match self {
            Secrets::One(secret) => Signer::new(std::slice::from_ref(secret)),
            Secrets::Several(secrets) => Signer::new(secrets),
        }
    }
}

impl fmt::Debug for Secrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(hidden)")
    }
}

impl WebhooksConfig {
    /// Checks every key, and reads `ca_file`.
    ///
    /// # Errors
    /// The first invalid key, and why it is invalid.
    pub fn check(&self) -> Result<(), String> {
        for (key, value, from, to) in [
            ("attempts", u64::from(self.attempts), 1, 100),
            ("retry_backoff_ms", self.retry_backoff_ms, 1, DAY_MS),
            ("retry_backoff_max_ms", self.retry_backoff_max_ms, self.retry_backoff_ms, DAY_MS),
            ("timeout_ms", self.timeout_ms, 100, 120_000),
        ] {
            if !(from..=to).contains(&value) {
                return Err(format!("ingest.webhooks.{key} = {value} must be from {from} to {to}"));
            }
        }
        for name in self.secrets.keys() {
            check_name("a name in ingest.webhooks.secrets", name)?;
            self.signer(name)?;
        }
        self.allow_list()?;
        self.authorities().map(drop)
    }

    pub(super) fn allow_list(&self) -> Result<AllowList, String> {
        AllowList::parse(&self.allow).map_err(|error| format!("ingest.webhooks.allow: {error}"))
    }

    pub(super) fn signer(&self, name: &str) -> Result<Signer, String> {
        let secrets = self.secrets.get(name).ok_or_else(|| "is missing".to_owned());
        secrets.and_then(Secrets::signer).map_err(|error| format!("ingest.webhooks.secrets.{name} {error}"))
    }

    /// The certificates of `ca_file`.
    pub(super) fn authorities(&self) -> Result<Vec<CertificateDer<'static>>, String> {
        let Some(path) = &self.ca_file else { return Ok(Vec::new()) };
        let unusable = |why: &dyn fmt::Display| format!("ingest.webhooks.ca_file {}: {why}", path.display());
        let mut found = Vec::new();
        let text = strandline_client::read_small_file(path).map_err(|error| unusable(&error))?;
        for certificate in CertificateDer::pem_slice_iter(&strandline_client::pem::tidy(&text)) {
            found.push(certificate.map_err(|_| unusable(&"the PEM text is damaged"))?);
        }
        if found.is_empty() { Err(unusable(&"it has no certificate")) } else { Ok(found) }
    }

    pub(super) fn backoff(&self) -> BackoffPolicy {
        BackoffPolicy {
            first: Duration::from_millis(self.retry_backoff_ms),
            max: Duration::from_millis(self.retry_backoff_max_ms),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::signature::tests::SECRET;
    use crate::IngestConfig;

    #[test]
    fn invalid_keys_are_named_and_secrets_are_never_printed() {
        let parse = |text: &str| IngestConfig::from_toml(&format!("[ingest.webhooks]\n{text}")).unwrap();
        let config = parse(&format!("secrets = {{ a = '{SECRET}', b = ['{SECRET}', '{SECRET}'] }}"));
        config.compile().unwrap();
        assert!(!format!("{config:?}").contains(&SECRET[6..]));
        for (text, says) in [
            ("attempts = 0", "ingest.webhooks.attempts = 0 must be from 1"),
            ("allow = ['http://a.example']", "ingest.webhooks.allow: \"http://a.example\" is not a host"),
            ("secrets.a = 'hunter2'", "ingest.webhooks.secrets.a must be whsec_"),
            ("ca_file = 'missing.pem'", "ingest.webhooks.ca_file missing.pem"),
        ] {
            let error = parse(text).compile().unwrap_err();
            assert!(error.contains(says) && !error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn a_line_that_cannot_be_parsed_is_shown_without_its_secrets() {
        for line in ["secrets.a = KEY", "secrets = 'KEY'", "secret = 'KEY'", "secrets.a = ['KEY' 'KEY']"] {
            let text = format!("[ingest.webhooks]\n{}", line.replace("KEY", SECRET));
            let error = IngestConfig::from_toml(&text).unwrap_err();
            assert!(error.contains("line 2") && !error.contains(&SECRET[6..14]), "{error}");
        }
    }
}
