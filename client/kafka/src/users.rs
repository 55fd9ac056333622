//! The SCRAM credentials in a dump of a Kafka cluster's metadata. No request of the protocol returns them.
//!
//! Three formats are read, and other lines are ignored:
//!
//! * the output of `kafka-dump-log --cluster-metadata-decoder`, for a snapshot and the segments after it;
//! * the output of `kafka-configs --zookeeper … --describe --entity-type users`;
//! * the JSON of ZooKeeper's `/config/users/NAME`, after that path or the name, on the same line or the one before.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use std::collections::BTreeMap;

/// In the order of Kafka's numbers, which begin at 1.
const MECHANISMS: [&str; 2] = ["SCRAM-SHA-256", "SCRAM-SHA-512"];

/// The salted hashes of one password. Has no `Debug`, because they are secret.
#[derive(Clone, PartialEq, Eq)]
pub struct Credential {
    pub iterations: u32,
    pub salt: Vec<u8>,
    pub stored_key: Vec<u8>,
    pub server_key: Vec<u8>,
}

/// Credentials by user and by the name of the mechanism. Every user has at least one.
pub type Users = BTreeMap<String, BTreeMap<&'static str, Credential>>;

/// Returns the users that exist at the end of a dump.
///
/// # Errors
/// A message that names the first line whose credential cannot be read, without quoting it.
pub fn parse(dump: &str) -> Result<Users, String> {
    let mut users = Users::new();
    let mut previous = "";
    for (line, number) in dump.lines().map(str::trim).zip(1..) {
        let read = if line.contains("USER_SCRAM_CREDENTIAL_RECORD\"") {
            read_record(line, &mut users)
        } else if line.contains("stored_key=") {
            read_configs(line, previous, &mut users)
        } else {
            Some(())
        };
        read.ok_or_else(|| {
            format!("line {number} has a SCRAM credential that is damaged or has no user name")
        })?;
        if !line.is_empty() {
            previous = line;
        }
    }
    users.retain(|_, credentials| !credentials.is_empty());
    Ok(users)
}

fn read_record(line: &str, users: &mut Users) -> Option<()> {
    let json = &line[line.find("{\"type\"")?..];
    let record: Value = serde_json::Deserializer::from_str(json).into_iter().next()?.ok()?;
    let data = record.get("data")?;
    let mechanism =
        *MECHANISMS.get(usize::try_from(data.get("mechanism")?.as_u64()?).ok()?.checked_sub(1)?)?;
    let credentials = users.entry(data.get("name")?.as_str()?.to_owned()).or_default();
    if record.get("type")?.as_str()?.starts_with("REMOVE_") {
        credentials.remove(mechanism);
        return Some(());
    }
    let bytes = |field: &str| STANDARD.decode(data.get(field)?.as_str()?).ok();
    let credential = Credential {
        iterations: u32::try_from(data.get("iterations")?.as_u64()?).ok()?,
        salt: bytes("salt")?,
        stored_key: bytes("storedKey")?,
        server_key: bytes("serverKey")?,
    };
    credentials.insert(mechanism, credential);
    Some(())
}

fn read_configs(line: &str, previous: &str, users: &mut Users) -> Option<()> {
    let (name, configs) = match line.split_once("user-principal '") {
        Some((_, rest)) => {
            rest.split_once("' are ").map(|(name, rest)| (name.to_owned(), rest.to_owned()))?
        }
        None => {
            let (before, json) = line.split_at(line.find('{')?);
            let label = if before.is_empty() { previous } else { before }.trim_end_matches([' ', '\t', ':']);
            let name = match label.rsplit_once("/config/users/") {
                Some((_, name)) => name,
                None => Some(label).filter(|name| !name.is_empty() && !name.contains([' ', '{']))?,
            };
            let json: Value = serde_json::from_str(json).ok()?;
            let config = json.get("config")?.as_object()?.iter();
            let configs = config.filter_map(|(key, value)| Some(format!("{key}={},", value.as_str()?)));
            (percent_decoded(name)?, configs.collect())
        }
    };
    for mechanism in MECHANISMS {
        let Some((_, rest)) = configs.split_once(&format!("{mechanism}=")) else { continue };
        let field = |name: &str| rest.split(',').take(4).find_map(|field| field.strip_prefix(name));
        let bytes = |name: &str| STANDARD.decode(field(name)?).ok();
        let credential = Credential {
            iterations: field("iterations=")?.parse().ok()?,
            salt: bytes("salt=")?,
            stored_key: bytes("stored_key=")?,
            server_key: bytes("server_key=")?,
        };
        users.entry(name.clone()).or_default().insert(mechanism, credential);
    }
    Some(())
}

/// Decodes the name of a ZooKeeper node.
fn percent_decoded(name: &str) -> Option<String> {
    let decoded = percent_encoding::percent_decode_str(name).decode_utf8().ok()?;
    // The decoder keeps a `%` without two digits, but Kafka writes none.
    (decoded.len() + 2 * name.matches('%').count() == name.len()).then(|| decoded.into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYS: &str = "salt=AQ==,stored_key=Ag==,server_key=Aw==,iterations=4096";

    fn summary(dump: &str) -> Vec<String> {
        let expected =
            Credential { iterations: 4096, salt: vec![1], stored_key: vec![2], server_key: vec![3] };
        let users = parse(dump).unwrap();
        assert!(users.values().flat_map(BTreeMap::values).all(|credential| *credential == expected));
        users.iter().flat_map(|(name, all)| all.keys().map(move |kind| format!("{name} {kind}"))).collect()
    }

    #[test]
    fn later_records_of_the_metadata_log_replace_and_remove_earlier_ones() {
        let record = |kind: &str, name: &str, iterations: u32| {
            format!(
                "| offset: 3 headerKeys: [] payload: {{\"type\":\"{kind}USER_SCRAM_CREDENTIAL_RECORD\",\"version\":0,\
                 \"data\":{{\"name\":\"{name}\",\"mechanism\":2,\"salt\":\"AQ==\",\"storedKey\":\"Ag==\",\
                 \"serverKey\":\"Aw==\",\"iterations\":{iterations}}}}}\n"
            )
        };
        let dump = [
            record("", "ann", 8192),
            record("", "bob", 1),
            record("", "ann", 4096),
            record("REMOVE_", "bob", 0),
        ];
        assert_eq!(summary(&format!("Dumping 0.log\n{}", dump.concat())), ["ann SCRAM-SHA-512"]);
    }

    #[test]
    fn users_of_zookeeper_are_read_from_its_json_and_from_kafka_configs() {
        let json = format!(
            "{{\"version\":1,\"config\":{{\"producer_byte_rate\":\"1\",\"SCRAM-SHA-256\":\"{KEYS}\"}}}}"
        );
        let dump = format!(
            "get /config/users/a%40b\n{json}\nbob {json}\n\
             Configs for user-principal 'cy' are SCRAM-SHA-512={KEYS},SCRAM-SHA-256={KEYS}\n"
        );
        let expected = ["a@b SCRAM-SHA-256", "bob SCRAM-SHA-256", "cy SCRAM-SHA-256", "cy SCRAM-SHA-512"];
        assert_eq!(summary(&dump), expected);
        assert!(parse(&json).err().unwrap().starts_with("line 1 "));
        assert!(parse(&format!("a%4 {json}")).is_err());
    }
}
