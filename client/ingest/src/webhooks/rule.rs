//! Webhooks as the rules of the cluster state them.

use crate::normalise::EventId;
use crate::tenant::Tenant;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use url::Url;

/// Maximum number of webhooks in a cluster.
const MAX_WEBHOOKS: usize = 50;
/// Maximum length of the name of a webhook or a secret, in bytes.
const MAX_NAME_BYTES: usize = 64;
/// Maximum length of a URL, in bytes.
const MAX_URL_BYTES: usize = 2048;
/// Longest window of a threshold, in minutes.
const MAX_WINDOW_MINUTES: u32 = 24 * 60;
/// Parts of a whole in a [`Percent`].
const MILLION: u32 = 1_000_000;

/// A receiver and the messages that it gets: one table `[[webhooks]]` of the cluster's rules.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WebhookRule {
    /// Name: up to 64 letters, digits, `-` and `_`.
    pub name: String,
    /// Address of the receiver. The gateway's own file must allow it.
    pub url: String,
    /// Name of a secret in the gateway's own file.
    pub secret: String,
    /// The tenant whose events are reported; all tenants if missing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<Tenant>,
    /// What is reported.
    pub on: Vec<Trigger>,
    /// The limit, if `on` has `threshold`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub threshold: Option<Threshold>,
}

/// A cause of messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Trigger {
    /// An event was rejected.
    Rejected,
    /// An event became a dead letter.
    Failed,
    /// The share of bad events exceeded the [`Threshold`], or no longer does.
    Threshold,
}

/// A limit on the share of bad events, such as "more than 1 % rejected in 5 minutes".
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Threshold {
    /// The events that count as bad.
    pub of: Measure,
    /// The largest share that is not reported.
    pub percent: Percent,
    /// Length of the window, in minutes.
    pub minutes: u32,
    /// Number of events that the window must have before the limit counts as exceeded.
    pub min_events: u64,
}

impl Default for Threshold {
    fn default() -> Self {
        Threshold { of: Measure::Rejected, percent: Percent(MILLION / 100), minutes: 5, min_events: 100 }
    }
}

/// The events that a [`Threshold`] counts as bad.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Measure {
    /// Rejected events.
    Rejected,
    /// Failed events.
    Failed,
}

/// A share from 0 to below 100 %, with up to four decimal places.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "f64", into = "f64")]
pub struct Percent(u32);

impl Percent {
    /// Whether `part` of `whole` is more than this share.
    pub fn is_exceeded_by(self, part: u64, whole: u64) -> bool {
        u128::from(part) * u128::from(MILLION) > u128::from(whole) * u128::from(self.0)
    }
}

impl TryFrom<f64> for Percent {
    type Error = String;

    fn try_from(number: f64) -> Result<Self, String> {
        let percent = Percent((number * 10_000.0).round() as u32);
        if percent.0 < MILLION && f64::from(percent) == number {
            return Ok(percent);
        }
        Err(format!("percent = {number} must be from 0 to below 100, with at most four decimal places"))
    }
}

impl From<Percent> for f64 {
    fn from(percent: Percent) -> f64 {
        f64::from(percent.0) / 10_000.0
    }
}

impl WebhookRule {
    /// Checks all webhooks of a document: each one, their number, and that their names differ.
    ///
    /// # Errors
    /// The first invalid key, and why it is invalid.
    pub fn check_all(rules: &[WebhookRule]) -> Result<(), String> {
        if rules.len() > MAX_WEBHOOKS {
            return Err(format!("there are {} webhooks; at most {MAX_WEBHOOKS} are allowed", rules.len()));
        }
        let mut names = BTreeSet::new();
        for rule in rules {
            rule.check()?;
            if !names.insert(&rule.name) {
                return Err(format!("two webhooks have the name '{}'", rule.name));
            }
        }
        Ok(())
    }

    /// Checks the keys. Whether the address is allowed and the secret exists depends on each gateway's file.
    ///
    /// # Errors
    /// The first invalid key, and why it is invalid.
    pub fn check(&self) -> Result<(), String> {
        check_name("webhooks.name", &self.name)?;
        self.check_keys().map_err(|error| format!("webhook '{}': {error}", self.name))
    }

    fn check_keys(&self) -> Result<(), String> {
        self.address()?;
        if self.secret.starts_with(super::signature::PREFIX) {
            return Err("secret must be the name of a secret in the gateway's file, not the secret".into());
        }
        check_name("secret", &self.secret)?;
        if self.on.is_empty() {
            return Err("on must list rejected, failed or threshold".into());
        }
        match (&self.threshold, self.on.contains(&Trigger::Threshold)) {
            (None, false) => Ok(()),
            (None, true) => Err("on has threshold, so the table threshold is needed".into()),
            (Some(_), false) => Err("the table threshold has no effect unless on has threshold".into()),
            (Some(Threshold { minutes, .. }), true) if !(1..=MAX_WINDOW_MINUTES).contains(minutes) => {
                Err(format!("threshold.minutes = {minutes} must be from 1 to {MAX_WINDOW_MINUTES}"))
            }
            (Some(_), true) => Ok(()),
        }
    }

    /// The parsed URL, in which every spelling of an IP address has become the usual one.
    pub(super) fn address(&self) -> Result<Url, String> {
        if self.url.len() > MAX_URL_BYTES {
            return Err(format!("url is longer than {MAX_URL_BYTES} bytes"));
        }
        let url = Url::parse(&self.url).map_err(|error| format!("url is invalid: {error}"))?;
        if !matches!(url.scheme(), "http" | "https") {
            return Err("url must begin with https:// or http://".into());
        }
        if !url.username().is_empty() || url.password().is_some() {
            return Err("url must not contain a user or password; receivers check the signature".into());
        }
        Ok(url)
    }

    /// SHA-256 of the URL, which identifies the receiver without showing a token.
    pub(super) fn url_digest(&self) -> String {
        EventId::of(self.url.as_bytes()).to_string()
    }

    /// Whether the webhook reports events of `tenant`.
    pub fn covers(&self, tenant: &Tenant) -> bool {
        self.tenant.as_ref().is_none_or(|own| own == tenant)
    }
}

/// Checks the name of a webhook or a secret.
pub(super) fn check_name(key: &str, name: &str) -> Result<(), String> {
    let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    if is_plain && (1..=MAX_NAME_BYTES).contains(&name.len()) {
        return Ok(());
    }
    Err(format!("{key} must have 1 to {MAX_NAME_BYTES} letters, digits, '-' and '_'"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const RULE: &str = "name = 'a'\nurl = 'https://hooks.example/'\nsecret = 's'\non = ['threshold']\n\
                        threshold = { percent = 0.07 }";

    #[test]
    fn a_rule_keeps_its_share_in_toml_and_json() {
        let rule: WebhookRule = toml::from_str(RULE).unwrap();
        rule.check().unwrap();
        assert_eq!(
            serde_json::from_str::<WebhookRule>(&serde_json::to_string(&rule).unwrap()).unwrap(),
            rule
        );
        let percent = rule.threshold.as_ref().unwrap().percent;
        assert!(!percent.is_exceeded_by(7, 10_000) && percent.is_exceeded_by(8, 10_000));
        assert!(WebhookRule::check_all(&[rule.clone(), rule]).unwrap_err().contains("two webhooks"));
    }

    #[test]
    fn invalid_keys_are_named() {
        for (from, to, says) in [
            ("'a'", "'a/b'", "webhooks.name must have"),
            ("https://", "file://", "url must begin with"),
            ("https://", "https://user:word@", "must not contain a user"),
            ("'s'", "'whsec_abc'", "not the secret"),
            ("['threshold']", "[]", "on must list"),
            ("['threshold']", "['failed']", "has no effect"),
            ("threshold = { percent = 0.07 }", "", "the table threshold is needed"),
            ("percent = 0.07", "minutes = 0", "threshold.minutes = 0"),
            ("0.07", "100", "percent = 100 must be"),
            ("0.07", "-1", "percent = -1 must be"),
            ("0.07", "nan", "percent = NaN must be"),
        ] {
            let parsed = toml::from_str::<WebhookRule>(&RULE.replace(from, to));
            let error = parsed.map_err(|error| error.to_string()).and_then(|rule| rule.check()).unwrap_err();
            assert!(error.contains(says), "{to}: {error}");
        }
    }
}
