//! The node's report about itself, for `cluster status`, `cluster doctor` and the dashboard.

use crate::config::{KEYS, NodeConfig};
use crate::context::Context;
use crate::net::strangers;
use crate::net::tls::certificate_reports;
use std::collections::BTreeMap;
use strandline_raft::MemberProgress;
use strandline_wire::v1::{MetadataMember, NodeReport};

/// Returns the report of this node.
pub fn own(context: &Context) -> NodeReport {
    let (open_files, open_files_max) = context.env.open_files().unwrap_or_default();
    NodeReport {
        node_id: context.id.0,
        version: context.env.version(),
        metadata_version_max: strandline_metadata::MetadataVersion::LATEST.0,
        host: context.identity.process.host.to_string(),
        uptime_ms: context.now_ms(),
        disk: Some(crate::health::disk::report(context)),
        wall_clock_ms: context.env.wall_clock_ms(),
        open_files,
        open_files_max,
        config: differing(&context.config),
        certificates: certificate_reports(context),
        problems: context.problems.texts(),
        open_to_strangers: strangers::is_open(&context.config),
        metadata_members: metadata_members(context),
    }
}

/// Returns how far the members have copied the metadata log, if this node leads it.
pub fn metadata_members(context: &Context) -> Vec<MetadataMember> {
    let members = context.raft.progress().unwrap_or_default().into_iter();
    let member = |(node_id, member): (u64, MemberProgress)| MetadataMember {
        node_id,
        log_end: member.log_end,
        silent_ms: member.silent_for.map(|silent| silent.as_millis() as u64),
    };
    members.map(member).collect()
}

/// Returns the configuration values that differ from the defaults, without secrets.
fn differing(config: &NodeConfig) -> BTreeMap<String, String> {
    let defaults = NodeConfig::default();
    let changed = KEYS.iter().filter_map(|key| {
        let value = key.get(config);
        (value != key.get(&defaults)).then(|| (key.name.to_owned(), without_secrets(key.name, &value)))
    });
    changed.collect()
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
    fn a_report_has_the_changed_configuration_without_passwords() {
        let mut config = NodeConfig::new(BrokerId(1), "/data");
        for (key, value) in [
            ("ingest.store", "postgres://me:pass@db/events"),
            ("num.partitions", "12"),
            ("super.user.password.file", "/etc/password"),
        ] {
            crate::config::key(key).unwrap().set(&mut config, value).unwrap();
        }
        let report = differing(&config);
        assert_eq!(report["ingest.store"], "postgres://(hidden)@db/events");
        assert_eq!((report["num.partitions"].as_str(), report["data.dir"].as_str()), ("12", "/data"));
        assert!(!report.contains_key("log.retention.ms") && !format!("{report:?}").contains("pass@"));
        assert_eq!(without_secrets("some.token", "x"), "(hidden)");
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
