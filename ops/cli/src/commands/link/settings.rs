//! The flags that become the settings of a link.

use crate::cli::parse_size;
use crate::exit::Failure;
use crate::position::Position;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use strandline_client::OffsetSpec;
use strandline_client::links::{LinkLogin, LinkSasl, LinkSettings, LinkTls};
use strandline_kafka::properties::{ClientProperties, Sasl, Tls};

/// Largest properties file or certificate file. A larger one is most likely the wrong file.
const LOGIN_FILE_BYTES_MAX: u64 = 4 << 20;

/// The part of the other cluster that is copied, and how.
#[derive(Debug, clap::Args)]
pub(super) struct CopyArgs {
    /// Copy only topics with such a name, where * stands for any text; may be repeated
    #[arg(long = "topic", value_name = "PATTERN")]
    topics: Vec<String>,
    /// Leave out topics with such a name; may be repeated
    #[arg(long = "exclude-topic", value_name = "PATTERN")]
    excluded_topics: Vec<String>,
    /// Copy the offsets only of groups with such a name; may be repeated
    #[arg(long = "group", value_name = "PATTERN")]
    groups: Vec<String>,
    /// Leave out groups with such a name; may be repeated
    #[arg(long = "exclude-group", value_name = "PATTERN")]
    excluded_groups: Vec<String>,
    /// Leave out older records: an age such as 7d or 12h, or a time such as 2026-01-31T12:00:00Z
    #[arg(long, value_name = "AGE|TIME", value_parser = parse_since)]
    since: Option<i64>,
    /// Limit in bytes per second for all nodes together, such as 100MB
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    rate: Option<u64>,
    /// Delete a topic in the target when it is deleted in the source
    #[arg(long)]
    follow_deletes: bool,
    /// Raise delete.retention.ms of compacted topics in the source during their first pass, so that no deleted key
    /// comes back
    #[arg(long)]
    hold_deletes: bool,
}

/// The login of the nodes at the other cluster's Kafka listeners.
#[derive(Debug, clap::Args)]
pub(super) struct KafkaLoginArgs {
    /// Properties file of Kafka's tools with the TLS and SASL settings for the other cluster; the nodes store them.
    ///
    /// The names of librdkafka work too. A SCRAM credential may have up to 16 384 iterations. A token
    /// endpoint must use https, with a CA that the node's system trusts or that is in `tls.ca.file`.
    /// OAUTHBEARER is tested only against Strandline.
    #[arg(long, value_name = "FILE")]
    pub from_config: Option<PathBuf>,
    /// Path of such a file on every node, so that the cluster stores no password
    #[arg(long, value_name = "PATH", conflicts_with = "from_config")]
    pub login_file: Option<String>,
}

impl CopyArgs {
    /// Returns the settings of a link without a login.
    pub(super) fn settings(&self, name: &str, bootstrap: &[String]) -> LinkSettings {
        let mut settings = LinkSettings::new(name, bootstrap);
        (settings.topics.include, settings.topics.exclude) =
            (self.topics.clone(), self.excluded_topics.clone());
        (settings.groups.include, settings.groups.exclude) =
            (self.groups.clone(), self.excluded_groups.clone());
        (settings.since_ms, settings.bytes_per_second) = (self.since, self.rate.unwrap_or(0));
        (settings.follow_deletes, settings.hold_deletes) = (self.follow_deletes, self.hold_deletes);
        settings
    }
}

impl KafkaLoginArgs {
    /// Reads the properties file, and the certificates that it names.
    pub(super) fn read(&self) -> Result<LinkLogin, Failure> {
        let mut login = LinkLogin::default();
        login.file.clone_from(&self.login_file);
        if let Some(path) = &self.from_config {
            let read = |path: &str| read_at_most(Path::new(path), LOGIN_FILE_BYTES_MAX);
            let properties = ClientProperties::load(&path.to_string_lossy(), read).map_err(Failure::usage)?;
            (login.tls, login.sasl) = (properties.tls.map(tls), properties.sasl.map(sasl));
        }
        Ok(login)
    }
}

fn tls(Tls { ca, certificate, key, verify_host }: Tls) -> LinkTls {
    let mut tls = LinkTls::default();
    (tls.ca_pem, tls.certificate_pem, tls.key_pem, tls.any_host_name) = (ca, certificate, key, !verify_host);
    tls
}

fn sasl(Sasl { mechanism, user, password, token_url, scope }: Sasl) -> LinkSasl {
    match token_url {
        Some(url) => LinkSasl::client_credentials(&url, &user, &password, scope.as_deref()),
        None => LinkSasl::password(mechanism, &user, &password),
    }
}

/// Reads a file, unless it has more than `limit` bytes.
pub(super) fn read_at_most(path: &Path, limit: u64) -> io::Result<Vec<u8>> {
    let mut content = Vec::new();
    std::fs::File::open(path)?.take(limit + 1).read_to_end(&mut content)?;
    match content.len() as u64 > limit {
        true => Err(io::Error::other(format!("it is larger than {} MiB", limit >> 20))),
        false => Ok(content),
    }
}

/// Parses `HOST:PORT`. The listener's name before it, as in `SASL_SSL://`, is dropped.
pub(super) fn parse_address(text: &str) -> Result<String, String> {
    let address = text.trim().rsplit("://").next().unwrap_or_default();
    match address.rsplit_once(':') {
        Some((host, port)) if !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port > 0) => {
            Ok(address.to_owned())
        }
        _ => Err(format!("`{text}` is not an address such as kafka-1:9092")),
    }
}

/// Parses an age or a time, and returns milliseconds since 1970. A number without a unit is neither.
pub fn parse_since(text: &str) -> Result<i64, String> {
    match text.parse() {
        Ok(Position(OffsetSpec::Timestamp(time))) => Ok(time),
        _ => Err(format!(
            "`{text}` is neither an age such as 7d or 12h nor a time such as 2026-01-31T12:00:00Z"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn since_is_an_age_or_a_time() {
        let week_ago = jiff::Timestamp::now().as_millisecond() - 7 * 86_400_000;
        assert!((week_ago..week_ago + 60_000).contains(&parse_since("7d").unwrap()));
        assert!((week_ago..week_ago + 60_000).contains(&parse_since("168h").unwrap()));
        assert_eq!(parse_since("2023-11-14T22:13:20Z"), Ok(1_700_000_000_000));
        assert_eq!(parse_since("99999999d"), Ok(0));
        assert!(["7", "", "d", "-1d", "earliest", "7w"].iter().all(|text| parse_since(text).is_err()));
    }

    #[test]
    fn addresses_have_a_host_and_a_port() {
        assert_eq!(parse_address(" SASL_SSL://kafka-1:9093").as_deref(), Ok("kafka-1:9093"));
        assert_eq!(parse_address("[::1]:9092").as_deref(), Ok("[::1]:9092"));
        assert!(
            ["kafka-1", ":9092", "kafka-1:0", "kafka-1:x", ""]
                .iter()
                .all(|text| parse_address(text).is_err())
        );
    }

    #[test]
    fn a_properties_file_becomes_the_login() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let jaas = r#"sasl.jaas.config=ScramLoginModule required username="ann" password="secret";"#;
        std::fs::write(&file, format!("security.protocol=SASL_SSL\nsasl.mechanism=SCRAM-SHA-512\n{jaas}\n"))
            .unwrap();
        let login =
            KafkaLoginArgs { from_config: Some(file.path().into()), login_file: None }.read().unwrap();
        assert_eq!(login.sasl, Some(LinkSasl::password("SCRAM-SHA-512", "ann", "secret")));
        assert_eq!(login.tls, Some(LinkTls::default()));
    }
}
