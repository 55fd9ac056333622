//! The `[ingest]` table of a gateway's configuration.

use super::normalise::{Rules, RulesConfig, RulesVersion};
use super::schemas::SchemaRule;
use super::store::PostgresStore;
use super::webhooks::WebhooksConfig;
use serde::Deserialize;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

/// Location of the event store.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub enum StoreLocation {
    /// A file that only this gateway uses: `sqlite:PATH`.
    Sqlite(PathBuf),
    /// A database that all gateways share, by the connection string that libpq takes:
    /// `postgres://USER:PASSWORD@HOST:PORT/DATABASE`, or `postgres:host=HOST dbname=DATABASE`, of which only
    /// the part after `postgres:` is kept here.
    Postgres(String),
}

impl FromStr for StoreLocation {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Some(path) = text.strip_prefix("sqlite:").filter(|path| !path.is_empty()) {
            return Ok(StoreLocation::Sqlite(path.into()));
        }
        if text.starts_with("postgres://") || text.starts_with("postgresql://") {
            return Ok(StoreLocation::Postgres(text.into()));
        }
        if let Some(keywords) = text.strip_prefix("postgres:").filter(|keywords| keywords.contains('=')) {
            return Ok(StoreLocation::Postgres(keywords.into()));
        }
        Err("expected sqlite:PATH or postgres://USER:PASSWORD@HOST:PORT/DATABASE".into())
    }
}

impl TryFrom<String> for StoreLocation {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

/// Keys of the table `[ingest]`. Missing keys have their default.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct IngestConfig {
    /// Location of the event store. Ingestion is disabled without one.
    pub store: Option<StoreLocation>,
    /// Rules for normalising events.
    pub rules: RulesConfig,
    /// Schemas of the registry that events must match.
    pub schemas: Vec<SchemaRule>,
    /// Whether the file has `rules` or `schemas`, even if they are the defaults. Only such a file is imported.
    #[serde(skip)]
    pub has_rules: bool,
    /// Number of partitions of the ingest topics when they are created.
    pub partitions: i32,
    /// Number of attempts to write an event to the store before it counts as failed.
    pub attempts: u32,
    /// First retry delay, in milliseconds. It doubles with each retry, and each delay is drawn between half
    /// and all of it.
    pub retry_backoff_ms: u64,
    /// Longest retry delay, in milliseconds.
    pub retry_backoff_max_ms: u64,
    /// Timeout of a call to the store, in milliseconds.
    pub store_timeout_ms: u64,
    /// Time that the response to a request waits for its events to be processed, in milliseconds.
    pub wait_ms: u64,
    /// Maximum number of events in one request.
    pub max_events: usize,
    /// Consumer group of the gateways that share a store.
    pub group: String,
    /// Enables development mode, which allows `?simulateFailure=true` and the demonstration. Not for
    /// production.
    pub development: bool,
    /// The addresses that webhooks may call, their secrets, and their retries.
    pub webhooks: WebhooksConfig,
    /// Place and format of the archive. Without one, this gateway drops nothing.
    pub archive: Option<crate::archive::ArchiveConfig>,
}

impl Default for IngestConfig {
    fn default() -> Self {
        IngestConfig {
            store: None,
            rules: RulesConfig::default(),
            schemas: Vec::new(),
            has_rules: false,
            partitions: 6,
            attempts: 5,
            retry_backoff_ms: 50,
            retry_backoff_max_ms: 5_000,
            store_timeout_ms: 10_000,
            wait_ms: 5_000,
            max_events: 10_000,
            group: "strandline-ingest".into(),
            development: false,
            webhooks: WebhooksConfig::default(),
            archive: None,
        }
    }
}

impl IngestConfig {
    /// Reads the `[ingest]` table of a TOML document.
    ///
    /// # Errors
    /// The error with its line, or an invalid entry of `[[ingest.schemas]]`. A document that has other tables is
    /// refused, because their keys would have no effect.
    pub fn from_toml(text: &str) -> Result<Self, String> {
        #[derive(Deserialize)]
        struct Document {
            #[serde(default)]
            ingest: IngestConfig,
        }
        // The text may begin with a byte order mark.
        let text = text.strip_prefix('\u{feff}').unwrap_or(text);
        let shown = |error: toml::de::Error| without_values(text, &error);
        let document: Document = toml::from_str(text).map_err(shown)?;
        let tables: toml::Table = toml::from_str(text).map_err(shown)?;
        let has = |key: &str| tables.get("ingest").is_some_and(|ingest| ingest.get(key).is_some());
        let has_rules = has("rules") || has("schemas");
        let others: Vec<&str> = tables.keys().map(String::as_str).filter(|key| *key != "ingest").collect();
        if !others.is_empty() {
            return Err(format!(
                "{} would have no effect outside the table [ingest]; write [ingest.rules] and [[ingest.schemas]] \
                 here, and set retention, tenants and webhooks with `strandline ingest rules set`",
                others.join(", ")
            ));
        }
        document.ingest.schemas.iter().try_for_each(SchemaRule::check)?;
        Ok(IngestConfig { has_rules, ..document.ingest })
    }

    /// Checks every key and compiles the rules in every version.
    ///
    /// # Errors
    /// The first invalid key, and why it is invalid.
    pub fn compile(&self) -> Result<[Rules; RulesVersion::ALL.len()], String> {
        let bounds = [
            ("partitions", i64::from(self.partitions), 1, 10_000),
            ("attempts", i64::from(self.attempts), 1, 100),
            ("retry_backoff_ms", whole(self.retry_backoff_ms), 1, 60_000),
            ("retry_backoff_max_ms", whole(self.retry_backoff_max_ms), whole(self.retry_backoff_ms), 600_000),
            ("store_timeout_ms", whole(self.store_timeout_ms), 100, 600_000),
            ("wait_ms", whole(self.wait_ms), 0, 60_000),
            ("max_events", i64::try_from(self.max_events).unwrap_or(i64::MAX), 1, 100_000),
        ];
        if let Some((key, value, from, to)) =
            bounds.into_iter().find(|(_, value, from, to)| !(from..=to).contains(&value))
        {
            return Err(format!("ingest.{key} = {value} must be from {from} to {to}"));
        }
        self.archive.iter().try_for_each(|archive| archive.check())?;
        self.webhooks.check()?;
        if let Some(StoreLocation::Postgres(connection)) = &self.store {
            PostgresStore::check(connection)?;
        }
        if self.group.is_empty() {
            return Err("ingest.group must not be empty".into());
        }
        self.schemas.iter().try_for_each(SchemaRule::check)?;
        let compile = |version| Rules::of_version(self.rules.clone(), version);
        Ok([
            compile(RulesVersion::V1)?,
            compile(RulesVersion::V2)?,
            compile(RulesVersion::V3)?,
            compile(RulesVersion::V4)?,
        ])
    }

    pub(super) fn store_timeout(&self) -> Duration {
        Duration::from_millis(self.store_timeout_ms)
    }

    pub(super) fn wait(&self) -> Duration {
        Duration::from_millis(self.wait_ms)
    }
}

/// The line and the message of an error. Any value of a gateway's file may be a secret, so none is quoted.
pub(crate) fn without_values(text: &str, error: &toml::de::Error) -> String {
    let message = error.message().trim();
    let quoting = ["invalid type", "invalid value", "unknown variant"]
        .into_iter()
        .find(|kind| message.starts_with(kind));
    let message = match (quoting, message.rsplit_once(", expected ")) {
        (Some(kind), Some((_, expected))) => format!("{kind}, expected {expected}"),
        (Some(kind), None) => kind.to_owned(),
        (None, _) => message.to_owned(),
    };
    match error.span().and_then(|span| text.get(..span.start)) {
        Some(before) => format!("line {}: {message}", before.matches('\n').count() + 1),
        None => message,
    }
}

fn whole(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_keys_have_defaults_and_invalid_ones_are_named() {
        let text = "[ingest]\nstore = \"sqlite:/data/i.db\"\nattempts = 3\n\
                    [ingest.rules]\ndefault_client = \"nobody\"";
        let config = IngestConfig::from_toml(text).unwrap();
        assert_eq!(config.store, Some(StoreLocation::Sqlite("/data/i.db".into())));
        assert_eq!((config.attempts, config.wait_ms), (3, 5_000));
        assert_eq!(config.rules.default_client.as_deref(), Some("nobody"));
        config.compile().unwrap();
        let url = "postgres://u:p@db/events?sslmode=require";
        assert_eq!(url.parse(), Ok(StoreLocation::Postgres(url.into())));
        assert_eq!("postgres:host=db user=a".parse(), Ok(StoreLocation::Postgres("host=db user=a".into())));
        let with_rule = format!("{text}\n[[ingest.schemas]]\nsubject = \"s\"");
        let rule = SchemaRule { subject: "s".into(), ..SchemaRule::default() };
        assert_eq!(
            IngestConfig::from_toml(&with_rule).unwrap(),
            IngestConfig { schemas: vec![rule], ..config }
        );
        assert_eq!(IngestConfig::from_toml("").unwrap(), IngestConfig::default());
        for (text, says) in [
            ("[ingest]\nstore = \"mysql://x\"", "expected sqlite:PATH or postgres://"),
            ("[ingest]\nattempt = 3", "unknown field `attempt`"),
            ("[[ingest.schemas]]\nsubject = \"s\"\nversion = 0", "ingest.schemas.version = 0 must be from 1"),
            ("[[ingest.schemas]]\nsubject = \"s\"\nmetric = \"\"", "ingest.schemas.metric must not be empty"),
            ("[[ingest.schemas]]\nsubject = \"s\"\nother = 1", "line 3"),
            ("[ingest]\n\nwait_ms = true", "line 3"),
            ("[rules]\ntime_formats = []", "rules would have no effect"),
            ("[ingest]\n[retention]\n[[schemas]]", "retention, schemas would have no effect"),
            ("[ingest.archive]\nsecret_key = 'hidden'", "line 2: unknown field `secret_key`"),
            ("[ingest.archive]\ncredentials = 'hidden'", "line 2: unknown variant, expected"),
            ("[ingest]\nstore = 'postgress://u:hidden@db'", "line 2: expected sqlite:PATH"),
            ("[ingest]\nstore = hidden", "line 2"),
        ] {
            let error = IngestConfig::from_toml(text).unwrap_err();
            assert!(error.contains(says) && !error.contains("hidden"), "{error}");
        }
        for (text, says) in [
            ("[ingest]\nstore = 'postgres://db?sslmod=require'", "unknown option `sslmod`"),
            ("[ingest]\nattempts = 0", "ingest.attempts = 0 must be from 1 to 100"),
            ("[ingest]\nretry_backoff_max_ms = 10", "ingest.retry_backoff_max_ms = 10 must be from 50"),
            ("[ingest.rules]\nclient_fields = []", "ingest.rules.client_fields must contain"),
        ] {
            let error = IngestConfig::from_toml(text).unwrap().compile().unwrap_err();
            assert!(error.contains(says), "{error}");
        }
    }
}
