//! Converts the lines that need no other line: keys, aliases, and Kafka's keys without an equivalent.

use super::conversion::{Conversion, Line, Outcome, list};
use std::collections::BTreeMap;
use strandline_node::config::{
    Key, NodeConfig, Notation, WithoutEquivalent, advice, translate, without_equivalent,
};

/// Keys that a listener can have for itself, besides those that [`super::security`] converts.
const OF_LISTENERS: [&str; 6] = [
    "max.connections",
    "client.authentication",
    "tls.certificate.file",
    "tls.key.file",
    "tls.ca.file",
    "tls.client.auth",
];

/// The value that each key has got so far, with the rank and the name of its line.
type ValuesByKey = BTreeMap<&'static str, (String, u8, String)>;

/// Kafka's keys that delete records only under the policy `delete`.
const RETENTION: [&str; 4] =
    ["log.retention.ms", "log.retention.minutes", "log.retention.hours", "log.retention.bytes"];
const KEEPS_ALL: &str =
    "no limit, because log.cleanup.policy lacks `delete`; set a retention on topics that need one";

pub(super) fn convert(conversion: &mut Conversion) {
    let keeps_all = lift_retention(conversion);
    let rank = |line: &&mut Line| {
        // An override counts before the file, whichever name it has.
        (
            line.number.is_some(),
            translate(&line.key, &line.value).and_then(Result::ok).map_or(0, |it| it.rank),
        )
    };
    let mut lines: Vec<&mut Line> = conversion.undecided().collect();
    lines.sort_by_key(rank);
    let mut written = ValuesByKey::new();
    for line in lines {
        if translate(&line.key, "").is_some() {
            convert_key(line, &mut written);
        } else {
            explain(line);
        }
    }
    if !written.contains_key("data.dir") {
        conversion.add("data.dir", "/var/lib/strandline", "the file has no log.dirs");
    }
    if keeps_all && !written.contains_key("log.retention.ms") {
        conversion.add("log.retention.ms", "-1", KEEPS_ALL);
    }
    conversion.add("auto.create.topics.enable", "true", "Kafka's default; here it is false");
}

/// Removes the file's limits of retention if the broker's default policy ignores them, and returns whether it does.
/// Here the default policy is always `delete`, so they would delete records that the broker keeps.
fn lift_retention(conversion: &mut Conversion) -> bool {
    let keeps_all = conversion.undecided().any(|line| {
        line.key == "log.cleanup.policy" && !list(&line.value).any(|word| word.eq_ignore_ascii_case("delete"))
    });
    for line in conversion.undecided() {
        if keeps_all && line.number.is_some() && RETENTION.contains(&line.key.as_str()) {
            "-1".clone_into(&mut line.value);
            KEEPS_ALL.clone_into(&mut line.note);
        }
    }
    keeps_all
}

fn convert_key(line: &mut Line, written: &mut ValuesByKey) {
    let mut lack = None;
    if line.key == "log.dirs" && list(&line.value).count() > 1 {
        let first = list(&line.value).next().unwrap_or_default().to_owned();
        line.value = first;
        lack = Some("a node has one directory, so it gets the first; join the disks with RAID or LVM");
    }
    let translated = match translate(&line.key, &line.value).expect("the caller has found the key") {
        Ok(translated) => translated,
        Err(why) => return line.decide(Outcome::Invalid, why),
    };
    let key = translated.key;
    // An empty number is an error in Kafka too, and must not become a default that keeps fewer records.
    let is_number = matches!(key.kind(), "integer" | "bytes" | "milliseconds" | "seconds");
    let Some(mut value) = translated.value.filter(|_| is_number || !line.value.is_empty()) else {
        return line.decide(Outcome::NotNeeded, "the value stands for no value");
    };
    if let Some(nearest) = nearest(key, &value) {
        (value, lack) = (nearest, Some("the value is out of range here, so this is the nearest one"));
    }
    let mut config = NodeConfig::default();
    if let Err(why) = key.set(&mut config, &value) {
        let why = if value.is_empty() { "the value is empty" } else { &why };
        return line.decide(Outcome::Invalid, format!("{why}; allowed: {}", key.allowed()));
    }
    let rank = if line.number.is_some() { translated.rank + 1 } else { 0 };
    match written.get(key.name) {
        Some((other, same, name)) if *same == rank && *other != key.get(&config) => {
            return line.decide(Outcome::Invalid, format!("{name} is the same key, but has another value"));
        }
        Some((.., name)) => return line.decide(Outcome::NotNeeded, format!("{name} counts first")),
        None => drop(written.insert(key.name, (key.get(&config), rank, line.key.clone()))),
    }
    let is_same = key.name == line.key && value == line.value && line.note.is_empty();
    line.settings.push((key.name.to_owned(), value));
    line.outcome = Some(if is_same { Outcome::Taken } else { Outcome::Converted });
    if let Some(what) = lack {
        line.decide(Outcome::NotSupported, what);
    } else if key.name == "data.dir" && line.key != key.name {
        "it must be empty, because a node cannot read Kafka's files".clone_into(&mut line.note);
    }
}

/// Returns the nearest allowed number for one that Kafka accepts, and that is out of the key's range.
fn nearest(key: &Key, value: &str) -> Option<String> {
    let (low, high) = key.range()?;
    let number = value.parse::<u64>().ok()?;
    (!(low..=high).contains(&number)).then(|| number.clamp(low, high).to_string())
}

/// Decides about a line whose key is not one of a node.
fn explain(line: &mut Line) {
    let of_listener = line.key.strip_prefix("listener.name.").and_then(|rest| Some(rest.split_once('.')?.1));
    // The name of a SASL mechanism may come first.
    let name = of_listener
        .map_or(&*line.key, |name| name.find("sasl.").map_or(name, |start| &name[start..]))
        .to_owned();
    if of_listener.is_some() && OF_LISTENERS.contains(&&*name) && line.may_be_shown() {
        let value = translate(&name, &line.value).and_then(|translated| translated.ok()?.value);
        line.settings.push((line.key.clone(), value.unwrap_or_default()));
        return line.decide(Outcome::Taken, "");
    }
    // Under an empty policy, Kafka keeps all records.
    let is_unset = line.value.is_empty() && name != "log.cleanup.policy";
    match without_equivalent(&name, &line.value) {
        Some(WithoutEquivalent::NotNeeded(why)) => line.decide(Outcome::NotNeeded, why),
        Some(_) if is_unset => line.decide(Outcome::NotNeeded, "the value stands for no value"),
        Some(WithoutEquivalent::NotSupported(what)) => line.decide(Outcome::NotSupported, what),
        _ if translate(&name, "").is_some() => {
            line.decide(Outcome::NotSupported, format!("all listeners have the same value; set {name}"));
        }
        _ => {
            let advice = advice(&name, &line.value, Notation::Setting);
            let advice = advice
                .unwrap_or_else(|| "if a plug-in of the broker reads it, replace that plug-in".to_owned());
            line.decide(Outcome::NotSupported, format!("unknown key; {advice}"));
        }
    }
}
