//! Kafka's syntax for lists of listeners: `NAME://HOST:PORT,…` and `NAME:VALUE,…`.

use super::{ListenerProtocol, protocol_named};
use crate::config::address::{HostPort, list};
use crate::config::value::{ConfigValue, Unit};
use std::fmt;
use std::str::FromStr;

/// Longest name of a listener, in bytes.
const MAX_NAME: usize = 64;

/// A value for each of some listeners, in the given order. The names are in upper case.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ByListener<T>(Vec<(String, T)>);

impl<T> Default for ByListener<T> {
    fn default() -> Self {
        ByListener(Vec::new())
    }
}

impl<T> ByListener<T> {
    pub(super) fn iter(&self) -> impl Iterator<Item = (&str, &T)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value))
    }

    pub(super) fn get(&self, name: &str) -> Option<&T> {
        self.iter().find(|(known, _)| *known == name).map(|(_, value)| value)
    }

    pub(super) fn set(&mut self, name: &str, value: T) {
        self.0.retain(|(known, _)| known != name);
        self.0.push((name.to_owned(), value));
    }

    /// Parses entries that have a name, `separator` and a value. `form` describes an entry.
    fn read(
        text: &str,
        (separator, form): (&str, &str),
        value: impl Fn(&str) -> Result<T, String>,
    ) -> Result<Self, String> {
        let mut all = Self::default();
        for entry in list(text) {
            let (name, rest) =
                entry.split_once(separator).ok_or_else(|| format!("`{entry}` is not {form}"))?;
            let name = parse_name(name)?;
            if all.get(&name).is_some() {
                return Err(format!("the listener {name} is listed twice"));
            }
            all.0.push((name, value(rest.trim()).map_err(|why| format!("in `{entry}`, {why}"))?));
        }
        Ok(all)
    }

    fn write(&self, entry: impl Fn(&str, &T) -> String) -> String {
        self.iter().map(|(name, value)| entry(name, value)).collect::<Vec<_>>().join(",")
    }
}

/// Returns the name of a listener in upper case.
pub(super) fn parse_name(text: &str) -> Result<String, String> {
    let name = text.trim();
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == '-';
    if name.is_empty() || name.len() > MAX_NAME || !name.chars().all(is_allowed) {
        return Err(format!(
            "`{name}` is not a listener name, which has 1 to {MAX_NAME} letters, digits, _ and -"
        ));
    }
    Ok(name.to_ascii_uppercase())
}

/// Parses `HOST:PORT`, where the host may be empty.
fn parse_address(text: &str) -> Result<HostPort, String> {
    match text.strip_prefix(':').map(str::parse::<u16>) {
        Some(Ok(port @ 1..)) => Ok(HostPort::new("", port)),
        _ if text.contains(['/', '@']) => Err(format!("`{text}` is not HOST:PORT")),
        _ => text.parse(),
    }
}

impl ConfigValue for ByListener<HostPort> {
    fn kind(_: Unit) -> &'static str {
        "list of listeners"
    }
    fn allowed(_: Unit) -> &'static str {
        "NAME://HOST:PORT, or a comma-separated list; the host may be empty, and IPv6 needs brackets"
    }
    fn parse(text: &str, _: Unit) -> Result<Self, String> {
        Self::read(text, ("://", "NAME://HOST:PORT"), parse_address)
    }
    fn render(&self, _: Unit) -> String {
        self.write(|name, address| format!("{name}://{address}"))
    }
}

impl ConfigValue for ByListener<ListenerProtocol> {
    fn kind(_: Unit) -> &'static str {
        "map"
    }
    fn allowed(_: Unit) -> &'static str {
        "NAME:PROTOCOL with kafka, grpc or http, or a comma-separated list"
    }
    fn parse(text: &str, _: Unit) -> Result<Self, String> {
        let protocol = |name: &str| protocol_named(name).ok_or_else(|| format!("`{name}` is not a protocol"));
        Self::read(text, (":", "NAME:PROTOCOL"), protocol)
    }
    fn render(&self, _: Unit) -> String {
        self.write(|name, protocol| format!("{name}:{}", protocol.name()))
    }
}

impl ConfigValue for ByListener<SecurityProtocol> {
    fn kind(_: Unit) -> &'static str {
        "map"
    }
    fn allowed(_: Unit) -> &'static str {
        "NAME:PROTOCOL with PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL, or a comma-separated list"
    }
    fn parse(text: &str, _: Unit) -> Result<Self, String> {
        Self::read(text, (":", "NAME:PROTOCOL"), str::parse)
    }
    fn render(&self, _: Unit) -> String {
        self.write(|name, protocol| format!("{name}:{protocol}"))
    }
}

/// Whether a listener uses TLS, and whether its clients log in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SecurityProtocol {
    Plaintext,
    Ssl,
    SaslPlaintext,
    SaslSsl,
}

impl SecurityProtocol {
    /// Kafka's name for it.
    pub fn name(self) -> &'static str {
        match self {
            SecurityProtocol::Plaintext => "PLAINTEXT",
            SecurityProtocol::Ssl => "SSL",
            SecurityProtocol::SaslPlaintext => "SASL_PLAINTEXT",
            SecurityProtocol::SaslSsl => "SASL_SSL",
        }
    }

    pub(super) fn encrypts(self) -> bool {
        matches!(self, SecurityProtocol::Ssl | SecurityProtocol::SaslSsl)
    }

    pub(super) fn logs_in(self) -> bool {
        matches!(self, SecurityProtocol::SaslPlaintext | SecurityProtocol::SaslSsl)
    }
}

impl fmt::Display for SecurityProtocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for SecurityProtocol {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let all = [Self::Plaintext, Self::Ssl, Self::SaslPlaintext, Self::SaslSsl];
        let known = all.into_iter().find(|protocol| protocol.name().eq_ignore_ascii_case(text));
        known.ok_or_else(|| format!("`{text}` is not a security protocol"))
    }
}
