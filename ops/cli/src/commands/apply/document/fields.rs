//! A table with a fixed set of keys.

use super::{Location, Node, Value};
use crate::exit::Failure;
use std::collections::BTreeMap;

/// Names that other tools use, in the form of [`simplified`], with ours.
const SYNONYMS: [(&str, &str); 3] =
    [("replicationfactor", "replication"), ("replicas", "replication"), ("principal", "user")];

/// The members of one object, each under the documented spelling of its key.
pub struct Fields {
    pub location: Location,
    members: BTreeMap<&'static str, Node>,
}

impl Fields {
    /// Reads a table. Fails if it has a key that is not among `keys`, because that may be a misspelled one.
    pub fn of(table: &Node, keys: &[&'static str]) -> Result<Fields, Failure> {
        let mut fields = Fields { location: table.location.clone(), members: BTreeMap::new() };
        for (written, node) in table.members()? {
            // As in Compose, these keys hold anchors and the notes of other tools.
            if written.starts_with("x-") {
                continue;
            }
            let key = find_key(written, keys).ok_or_else(|| unknown_key(written, node, keys))?;
            fields.insert(key, node.clone())?;
        }
        Ok(fields)
    }

    /// Reads a table of another tool, whose keys have one spelling. A member without a value counts as absent.
    pub fn exactly(table: &Node, keys: &[&'static str]) -> Result<Fields, Failure> {
        let mut fields = Fields { location: table.location.clone(), members: BTreeMap::new() };
        for (written, node) in table.members()? {
            let Some(key) = keys.iter().copied().find(|key| key == written) else {
                return Err(unknown_key(written, node, keys));
            };
            if !matches!(node.value, Value::Null) {
                fields.insert(key, node.clone())?;
            }
        }
        Ok(fields)
    }

    /// Reads an optional member with [`Fields::exactly`]. If it is absent, the result is empty.
    pub fn table(&self, key: &str, keys: &[&'static str]) -> Result<Fields, Failure> {
        match self.get(key) {
            Some(node) => Fields::exactly(node, keys),
            None => Ok(Fields { location: self.location.clone(), members: BTreeMap::new() }),
        }
    }

    /// Reads the objects of a section, whose names are under the first of `keys`. The section is a list of tables
    /// or of names, or a table with a member for each name.
    pub fn of_named(section: &Node, keys: &[&'static str]) -> Result<Vec<Fields>, Failure> {
        let mut objects = Vec::new();
        if let Value::Table(members) = &section.value {
            for (name, node) in members {
                if matches!(node.value, Value::Text(_)) {
                    return Err(node
                        .location
                        .mistake(format_args!("`{name}` is outside of an entry"))
                        .hint("begin each entry with `- ` in YAML, and with double brackets such as [[topics]] in TOML"));
                }
                let mut fields = Fields::of(node, keys)?;
                fields.insert(
                    keys[0],
                    Node { location: node.location.clone(), value: Value::Text(name.clone()) },
                )?;
                objects.push(fields);
            }
            return Ok(objects);
        }
        for item in section.items() {
            if matches!(item.value, Value::Text(_)) {
                let members = BTreeMap::from([(keys[0], item.clone())]);
                objects.push(Fields { location: item.location.clone(), members });
            } else {
                objects.push(Fields::of(item, keys)?);
            }
        }
        Ok(objects)
    }

    fn insert(&mut self, key: &'static str, node: Node) -> Result<(), Failure> {
        if self.members.contains_key(key) {
            return Err(node.location.mistake(format_args!("`{key}` is given twice")));
        }
        self.members.insert(key, node);
        Ok(())
    }

    /// Returns an optional member.
    pub fn get(&self, key: &str) -> Option<&Node> {
        self.members.get(key)
    }

    /// Returns a member that must be there.
    pub fn require(&self, key: &str) -> Result<&Node, Failure> {
        self.get(key).ok_or_else(|| self.location.mistake(format_args!("this entry needs `{key}`")))
    }

    /// Returns the items of an optional list.
    pub fn items(&self, key: &str) -> &[Node] {
        self.get(key).map(Node::items).unwrap_or_default()
    }

    /// Returns an optional number from 1 to `max`.
    pub fn number(&self, key: &str, max: usize) -> Result<Option<u32>, Failure> {
        self.get(key).map(|node| node.number(max)).transpose()
    }

    /// Returns a boolean that is false by default.
    pub fn flag(&self, key: &str) -> Result<bool, Failure> {
        self.get(key).map_or(Ok(false), Node::flag)
    }

    /// Fails if both keys are there.
    pub fn refuse_both(&self, first: &str, second: &str) -> Result<(), Failure> {
        match self.get(first).and(self.get(second)) {
            Some(node) => Err(node.location.mistake(format_args!("give `{first}` or `{second}`, not both"))),
            None => Ok(()),
        }
    }
}

/// Finds a key in any usual spelling: `client_id`, `client-id` or `clientId`, in the singular or the plural.
fn find_key(written: &str, keys: &[&'static str]) -> Option<&'static str> {
    let written = simplified(written);
    let mut spellings = vec![written.clone(), format!("{written}s")];
    spellings.extend(written.strip_suffix('s').map(str::to_owned));
    for (synonym, key) in SYNONYMS {
        if written == synonym {
            spellings.push(key.to_owned());
        }
    }
    spellings.iter().find_map(|spelling| keys.iter().copied().find(|key| simplified(key) == *spelling))
}

fn simplified(key: &str) -> String {
    key.to_ascii_lowercase().replace(['-', '_', '.'], "")
}

fn unknown_key(written: &str, node: &Node, keys: &[&str]) -> Failure {
    let message = format!("unknown key `{}`; the keys here are {}", written.escape_debug(), keys.join(", "));
    let failure = node.location.mistake(message);
    let has_dots = written.contains('.') || matches!(node.value, Value::Table(_));
    if has_dots && keys.contains(&"config") {
        return failure.hint("settings belong under `config`; in TOML, a name with dots needs quotes");
    }
    failure
}
