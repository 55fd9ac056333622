//! Kafka's names for keys that have another name or unit here, and Kafka's values for "no limit".

use super::address::list;
use super::keys::key;
use super::row::Key;

/// Another name of a key. It works in the file, as a variable and as a flag.
#[derive(Clone, Copy, Debug)]
pub struct Alias {
    pub name: &'static str,
    key: &'static str,
    /// If one source sets a key under several names, the lowest rank wins. The key's own name has rank 0.
    rank: u8,
    /// Converts the value; `None` if both names take the same values.
    convert: Option<Convert>,
}

/// Returns the value for the key, `None` for one that stands for "not set", or the reason to refuse it.
type Convert = fn(&str) -> Result<Option<String>, String>;

/// All aliases. The ranks are Kafka's order of precedence.
pub static ALIASES: &[Alias] = &[
    alias("authorizer.class.name", "authorizer.enable").converted(authorizer),
    alias("broker.id", "node.id").converted(|id| Ok((id != "-1").then(|| id.to_owned()))),
    alias("controller.quorum.bootstrap.servers", "join").converted(|list| Ok(Some(list.to_owned()))),
    alias("controller.quorum.voters", "form.cluster").converted(voters),
    alias("log.dir", "data.dir").converted(directory).rank(1),
    alias("log.dirs", "data.dir").converted(directory),
    alias("log.retention.hours", "log.retention.ms").converted(|hours| time(hours, "h")).rank(2),
    alias("log.retention.minutes", "log.retention.ms").converted(|minutes| time(minutes, "min")).rank(1),
    alias("log.roll.hours", "log.roll.ms").converted(|hours| time(hours, "h")).rank(1),
    alias("max.connections.per.ip", "connections.max.per.ip"),
    alias("metadata.log.segment.bytes", "raft.log.segment.bytes"),
    alias("socket.request.max.bytes", "kafka.max.request.bytes"),
    alias("ssl.client.auth", "tls.client.auth").converted(|word| Ok(Some(word.to_ascii_lowercase()))),
];

/// Keys that are always bounded here: Kafka's value for "no limit", and the bound that stands for it.
pub(super) const UNLIMITED: [(&str, &str, &str); 7] = [
    ("connections.max.idle.ms", "-1", "3650d"),
    ("connections.max.per.ip", "2147483647", "1000000"),
    ("group.consumer.max.size", "2147483647", "100000"),
    ("group.max.size", "2147483647", "100000"),
    ("log.cleaner.io.max.bytes.per.second", "1.7976931348623157E308", "1GiB"),
    ("max.connections", "2147483647", "1000000"),
    ("queued.max.request.bytes", "-1", "1TiB"),
];

const fn alias(name: &'static str, key: &'static str) -> Alias {
    Alias { name, key, rank: 0, convert: None }
}

impl Alias {
    const fn converted(self, convert: Convert) -> Self {
        Alias { convert: Some(convert), ..self }
    }

    const fn rank(self, rank: u8) -> Self {
        Alias { rank, ..self }
    }

    /// The key that the alias sets.
    pub fn key(&self) -> &'static Key {
        key(self.key).expect("an alias names a key")
    }

    /// Whether the alias has the same values as its key.
    pub fn is_renaming(&self) -> bool {
        self.convert.is_none()
    }
}

/// A name and a value in the terms of the table of keys.
#[non_exhaustive]
pub struct TranslatedKey {
    pub key: &'static Key,
    /// Text for [`Key::set`], which still checks it. `None` if the value stands for "not set".
    pub value: Option<String>,
    /// If one source sets a key under several names, the lowest rank wins.
    pub rank: u8,
}

/// Translates a key or an alias with its value. Returns `None` for an unknown name, and the reason if the value of an
/// alias cannot be converted.
pub fn translate(name: &str, value: &str) -> Option<Result<TranslatedKey, String>> {
    let (key, rank, convert) = match ALIASES.iter().find(|alias| alias.name == name) {
        Some(alias) => (alias.key(), alias.rank, alias.convert),
        None => (key(name)?, 0, None),
    };
    let unlimited = UNLIMITED
        .iter()
        .find(|(name, kafka, _)| *name == key.name && kafka.eq_ignore_ascii_case(value.trim()));
    let value = match (convert, unlimited) {
        (Some(convert), _) => convert(value.trim()),
        (None, Some((.., bound))) => Ok(Some((*bound).to_owned())),
        (None, None) => Ok(Some(value.to_owned())),
    };
    Some(value.map(|value| TranslatedKey { key, value, rank }))
}

/// Gives a plain number the unit of its name. A negative one means no limit, and other values have their own unit.
fn time(value: &str, unit: &str) -> Result<Option<String>, String> {
    match value.replace('_', "").parse::<i128>() {
        Ok(0) => Err("0 is too small".to_owned()),
        Ok(count @ 1..) => Ok(Some(format!("{count}{unit}"))),
        _ => Ok(Some(value.to_owned())),
    }
}

fn directory(value: &str) -> Result<Option<String>, String> {
    match list(value).collect::<Vec<_>>()[..] {
        [] => Ok(None),
        [one] => Ok(Some(one.to_owned())),
        ref several => Err(format!(
            "it has {} directories, and a node has one; join the disks with RAID or LVM, or run a node on each",
            several.len()
        )),
    }
}

/// Converts `1@host:9093,…`.
fn voters(value: &str) -> Result<Option<String>, String> {
    let node = |voter: &str| match voter.split_once('@') {
        Some((id, address)) => Ok(format!("{id}={address}")),
        None => Err(format!("`{voter}` is not ID@HOST:PORT")),
    };
    Ok(Some(list(value).map(node).collect::<Result<Vec<_>, _>>()?.join(",")))
}

/// Accepts the classes that enforce Kafka's own ACLs. Another class has its rules elsewhere.
fn authorizer(class: &str) -> Result<Option<String>, String> {
    const OF_KAFKA: [&str; 3] = [
        "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "kafka.security.authorizer.AclAuthorizer",
        "kafka.security.auth.SimpleAclAuthorizer",
    ];
    if class.is_empty() || OF_KAFKA.contains(&class) {
        Ok(Some((!class.is_empty()).to_string()))
    } else {
        Err("a node cannot load Java classes; set authorizer.enable to true, and add rules with `strandline acl`".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::NodeConfig;

    #[test]
    fn aliases_hide_no_key_and_bounds_are_valid() {
        for alias in ALIASES {
            assert!(key(alias.name).is_none() && key(alias.key).is_some(), "{}", alias.name);
        }
        for (name, _, bound) in UNLIMITED {
            key(name).unwrap().set(&mut NodeConfig::default(), bound).unwrap();
        }
    }
}
