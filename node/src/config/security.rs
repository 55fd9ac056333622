//! Values of the keys under "Security".

use super::address::list;
use super::keys::NodeConfig;
use super::value::{ConfigValue, Unit, words};
use std::sync::Arc;
use strandline_core::access::SaslMechanism;
use strandline_core::access::principal::MappingRules;

/// Whether clients must log in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum ClientAuthentication {
    #[default]
    None,
    Required,
}

/// Which decisions are written to the audit log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum AuditLog {
    None,
    /// Denied requests, and changes that were made.
    #[default]
    Denied,
    All,
}

/// The permissions on its subjects that follow from permissions on a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum TopicRights {
    None,
    /// Readers and writers of the topic may read its schemas.
    Read,
    /// Its writers may also register them.
    #[default]
    Write,
}

/// Principals, such as `User:admin`.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Principals(pub Vec<Arc<str>>);

words! {
    ClientAuthentication, "none or required" { "none" => None, "required" => Required };
    AuditLog, "none, denied or all" { "none" => None, "denied" => Denied, "all" => All };
    TopicRights, "write, read or none" { "write" => Write, "read" => Read, "none" => None };
}

impl ConfigValue for Vec<String> {
    fn kind(_: Unit) -> &'static str {
        "list of names"
    }
    fn allowed(_: Unit) -> &'static str {
        "a name, or a comma-separated list; empty for none"
    }
    fn parse(text: &str, _: Unit) -> Result<Self, String> {
        Ok(list(text).map(str::to_owned).collect())
    }
    fn render(&self, _: Unit) -> String {
        self.join(",")
    }
}

impl ConfigValue for Principals {
    fn kind(_: Unit) -> &'static str {
        "list of principals"
    }
    fn allowed(_: Unit) -> &'static str {
        "User:NAME, or a list separated by semicolons"
    }
    fn parse(text: &str, _: Unit) -> Result<Self, String> {
        let named = text.split(';').map(str::trim).filter(|name| !name.is_empty());
        let checked = named.map(|name| match name.strip_prefix("User:") {
            Some(user) if !user.is_empty() => Ok(Arc::from(name)),
            _ => Err(format!("`{name}` is not a principal")),
        });
        checked.collect::<Result<_, _>>().map(Principals)
    }
    fn render(&self, _: Unit) -> String {
        self.0.join(";")
    }
}

impl ConfigValue for Vec<SaslMechanism> {
    fn kind(_: Unit) -> &'static str {
        "list of mechanisms"
    }
    fn allowed(_: Unit) -> &'static str {
        "PLAIN, SCRAM-SHA-256, SCRAM-SHA-512, OAUTHBEARER, or a comma-separated list"
    }
    fn parse(text: &str, _: Unit) -> Result<Self, String> {
        let mut mechanisms = Vec::new();
        for name in list(text) {
            let known = SaslMechanism::by_name(name);
            let mechanism = known.ok_or_else(|| format!("`{name}` is not a supported mechanism"))?;
            if !mechanisms.contains(&mechanism) {
                mechanisms.push(mechanism);
            }
        }
        if mechanisms.is_empty() {
            Err("at least one mechanism is needed".to_owned())
        } else {
            Ok(mechanisms)
        }
    }
    fn render(&self, _: Unit) -> String {
        self.iter().map(|mechanism| mechanism.name()).collect::<Vec<_>>().join(",")
    }
}

impl ConfigValue for MappingRules {
    fn kind(_: Unit) -> &'static str {
        "list of rules"
    }
    fn allowed(_: Unit) -> &'static str {
        "rules of the form RULE:PATTERN/REPLACEMENT/, with L or U after it for lower or upper case, or DEFAULT"
    }
    fn parse(text: &str, _: Unit) -> Result<Self, String> {
        text.parse()
    }
    fn render(&self, _: Unit) -> String {
        self.to_string()
    }
}

/// Checks the rules between the keys about logins.
pub(super) fn check(config: &NodeConfig, mut refuse: impl FnMut(&'static str, String)) {
    if let Some(source) = &config.sasl_oauthbearer_jwks_endpoint_url {
        if source.starts_with("http://") {
            let why = "must be a file or an https URL: who changes the keys on their way can authenticate as anybody";
            refuse("sasl.oauthbearer.jwks.endpoint.url", why.to_owned());
        }
        for (key, value) in [
            ("sasl.oauthbearer.expected.issuer", &config.sasl_oauthbearer_expected_issuer),
            ("sasl.oauthbearer.expected.audience", &config.sasl_oauthbearer_expected_audience),
        ] {
            if value.is_none() {
                let why = "must be given with sasl.oauthbearer.jwks.endpoint.url, or tokens for other services would be \
                           accepted";
                refuse(key, why.to_owned());
            }
        }
    }
    if config.super_user_password_file.is_some() && config.super_users.0.is_empty() {
        refuse("super.user.password.file", "has no effect without super.users".to_owned());
    }
}

/// Hides the values of keys for secrets, and the user and password in addresses of other services.
pub fn without_secrets(key: &str, value: &str) -> String {
    let names_a_secret = ["password", "secret", "token"].iter().any(|word| key.contains(word));
    if (names_a_secret && !key.ends_with(".file")) || value.to_ascii_lowercase().contains("password") {
        return "(hidden)".to_owned();
    }
    let Some((scheme, rest)) = value.split_once("://") else { return value.to_owned() };
    // A password may contain every character that ends another part of an address, so the last @ counts.
    let (is_hidden, rest) = rest.rfind('@').map_or((false, rest), |at| (true, &rest[at..]));
    // The name of a parameter may be written with escapes, and then be that of a password.
    let (address, parameters) = rest.split_once('?').unwrap_or((rest, ""));
    let is_escaped = |parameter: &str| parameter.split('=').next().is_some_and(|name| name.contains('%'));
    let shown =
        if parameters.split('&').any(is_escaped) { format!("{address}?(hidden)") } else { rest.to_owned() };
    format!("{scheme}://{}{shown}", if is_hidden { "(hidden)" } else { "" })
}

#[cfg(test)]
mod tests {
    use super::*;
    use strandline_record::BrokerId;

    #[test]
    fn tokens_need_an_issuer_an_audience_and_a_safe_source_of_keys() {
        let mut config = NodeConfig::new(BrokerId(1), "data");
        let refused = |config: &NodeConfig| {
            let mut keys = Vec::new();
            check(config, |key, _| keys.push(key));
            keys
        };
        assert_eq!(refused(&config), [""; 0]);
        config.sasl_oauthbearer_jwks_endpoint_url = Some("http://login.example/keys".to_owned());
        assert_eq!(refused(&config).len(), 3);
        config.sasl_oauthbearer_jwks_endpoint_url = Some("/etc/keys.json".to_owned());
        config.sasl_oauthbearer_expected_issuer = Some("https://login.example".to_owned());
        assert_eq!(refused(&config), ["sasl.oauthbearer.expected.audience"]);
    }

    #[test]
    fn super_users_are_separated_by_semicolons() {
        let parse = |text| Principals::parse(text, Unit::of("super.users")).map(|found| found.0.len());
        assert_eq!(parse("User:admin; User:CN=ops,O=acme;"), Ok(2));
        assert!(parse("admin").is_err());
        assert!(parse("User:").is_err());
    }

    #[test]
    fn no_form_of_a_connection_string_shows_its_password() {
        for (value, shown) in [
            ("postgres://me:s3cret@db/events", "postgres://(hidden)@db/events"),
            ("postgres://me:s3cret/x@db/events", "postgres://(hidden)@db/events"),
            ("postgres://me:@s3cret@db:5432/events", "postgres://(hidden)@db:5432/events"),
            ("postgres://me:a:s3cret@[::1]:5432/events", "postgres://(hidden)@[::1]:5432/events"),
            (
                "postgres://me:a?s3cret@one,two/events?sslmode=require",
                "postgres://(hidden)@one,two/events?sslmode=require",
            ),
            ("postgres://me:a%40s3cret#@db", "postgres://(hidden)@db"),
            ("postgres://me:a://s3cret@db", "postgres://(hidden)@db"),
            ("postgres://db/events?user=me&password=s3cret", "(hidden)"),
            ("postgres://db/events?pass%77ord=s3cret", "postgres://db/events?(hidden)"),
            ("postgres://db/events?sslkey=/a.key&sslpassword=s3cret", "(hidden)"),
            ("postgres:host=db user=me password='s3 cret'", "(hidden)"),
            ("host=db PASSWORD = s3cret", "(hidden)"),
            ("postgres://db/events", "postgres://db/events"),
            ("postgres:host=db dbname=events", "postgres:host=db dbname=events"),
            ("sqlite:/data/a@b/events", "sqlite:/data/a@b/events"),
        ] {
            assert_eq!(without_secrets("ingest.store", value), shown);
        }
    }
}
