//! The content of a file, after all checks that need no cluster.

use super::document::{Fields, Format, Location, Node, Value};
use super::{acls, cluster_settings, groups, quotas, schemas, topics, users};
use crate::commands::schema::file;
use crate::exit::Failure;
use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;
use strandline_client::AccessRule;

/// Largest file.
const FILE_BYTES_MAX: u64 = 64 << 20;
const SECTIONS: [&str; 10] = [
    "prefixes",
    "exempt_prefixes",
    "cluster_settings",
    "topics",
    "queues",
    "groups",
    "schemas",
    "users",
    "acls",
    "quotas",
];

/// The objects that a file declares, by name.
#[derive(Default)]
pub struct Declaration {
    /// The name of the file in messages.
    pub(super) name: String,
    pub(super) prefixes: Prefixes,
    pub(super) cluster_settings: BTreeMap<String, cluster_settings::DeclaredSetting>,
    pub(super) topics: BTreeMap<String, topics::DeclaredTopic>,
    /// Queues, and other groups with settings.
    pub(super) groups: BTreeMap<String, groups::DeclaredGroup>,
    /// Subjects, and contexts with settings.
    pub(super) subjects: BTreeMap<String, schemas::DeclaredSubject>,
    pub(super) users: BTreeMap<String, users::DeclaredUser>,
    pub(super) acls: BTreeMap<AccessRule, Location>,
    pub(super) quotas: BTreeMap<String, quotas::DeclaredQuota>,
}

impl Declaration {
    /// Reads a file, or standard input for `-`, with the schemas and passwords that it names.
    pub fn read(path: &Path) -> Result<Declaration, Failure> {
        let text = if path == Path::new("-") {
            file::text_up_to(std::io::stdin(), FILE_BYTES_MAX)
        } else {
            File::open(path).and_then(|input| file::text_up_to(input, FILE_BYTES_MAX))
        };
        let text =
            text.map_err(|error| Failure::usage(format_args!("cannot read {}: {error}", file::name(path))))?;
        Declaration::parse(path, &text)
    }

    pub(super) fn parse(path: &Path, text: &str) -> Result<Declaration, Failure> {
        let mut declaration = Declaration { name: file::name(path), ..Declaration::default() };
        let directory = path.parent().unwrap_or(path);
        let format = Format::of_path(path).unwrap_or_else(|| Format::of_text(text));
        for mut document in format.parse(&declaration.name, text)? {
            // As in Compose, these keys only hold anchors.
            if let Value::Table(members) = &mut document.value {
                members.retain(|(key, _)| !key.starts_with("x-"));
            }
            declaration.add(&Fields::of(&document, &SECTIONS)?, directory)?;
        }
        Ok(declaration)
    }

    fn add(&mut self, sections: &Fields, directory: &Path) -> Result<(), Failure> {
        for prefix in sections.items("prefixes") {
            self.prefixes.covered.push(prefix.parse(parse_prefix)?);
        }
        for prefix in sections.items("exempt_prefixes") {
            self.prefixes.exempt.push(prefix.parse(parse_prefix)?);
        }
        let absent = Node::from(Value::Null);
        let section = |name: &str| sections.get(name).unwrap_or(&absent);
        cluster_settings::read(section("cluster_settings"), &mut self.cluster_settings)?;
        topics::read(section("topics"), &mut self.topics)?;
        groups::read_queues(section("queues"), &mut self.groups)?;
        groups::read_groups(section("groups"), &mut self.groups)?;
        schemas::read(section("schemas"), directory, &mut self.subjects)?;
        users::read(section("users"), directory, &mut self.users)?;
        acls::read(section("acls"), &mut self.acls)?;
        quotas::read(section("quotas"), &mut self.quotas)
    }
}

/// Adds an object. Fails if the file has declared its name before.
pub fn declare<T>(
    objects: &mut BTreeMap<String, T>,
    name: &str,
    object: T,
    location: &Location,
) -> Result<(), Failure> {
    match objects.insert(name.to_owned(), object) {
        Some(_) => Err(location.mistake(format_args!("`{name}` is declared twice"))),
        None => Ok(()),
    }
}

/// Returns the text of the file that `node` names, relative to `directory`.
pub fn read_named_file(node: &Node, directory: &Path) -> Result<String, Failure> {
    let path = directory.join(node.text()?);
    let text = File::open(&path).and_then(file::text_of);
    text.map_err(|error| node.location.mistake(format_args!("cannot read {}: {error}", path.display())))
}

/// Beginnings of names. The default covers no name, and the empty prefix covers all.
#[derive(Clone, Debug, Default)]
pub struct Prefixes {
    pub covered: Vec<String>,
    /// Names that begin with one of these are not covered.
    pub exempt: Vec<String>,
}

impl Prefixes {
    /// Whether no name is covered.
    pub fn is_empty(&self) -> bool {
        self.covered.is_empty()
    }

    /// Whether the name begins with one of the prefixes, and is not exempt.
    pub fn cover(&self, name: &str) -> bool {
        let begins_name = |prefix: &String| name.starts_with(prefix.as_str());
        self.covered.iter().any(begins_name) && !self.exempt.iter().any(begins_name)
    }

    /// Whether all names that are not exempt are covered, and with them the objects that have none.
    pub fn cover_everything(&self) -> bool {
        self.cover("")
    }
}

/// Reads `shop.`, `shop.*` or `*`. An empty text is refused, because a template with an unset variable yields it.
pub fn parse_prefix(text: &str) -> Result<String, String> {
    let prefix = text.strip_suffix('*').unwrap_or(text);
    if text.is_empty() || prefix.contains(['*', ',']) {
        return Err(format!(
            "`{text}` is not a prefix; write the beginning of names, such as \"shop.\", or \"*\" for all"
        ));
    }
    Ok(prefix.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Declaration, String> {
        Declaration::parse(Path::new("f"), text).map_err(|failure| failure.message)
    }

    #[test]
    fn the_usual_ways_to_write_a_topic_mean_the_same() {
        for text in [
            "topics:\r\n- name: 007\r\n  replication: 3\r\n  config:\r\n    retention.ms: 1d # a day\r\n",
            "---\nusers:\n---\ntopics:\n  007: {replicationFactor: '3', configs: {retention: {ms: 86400000}}}",
            "x-a: &a {replicas: 3, name: b}\ntopics: [{<<: *a, name: 007, config: {retention.ms: 24h}}]",
            "[[topic]]\nname = '007'\nreplication = 3\nconfig.retention.ms = 86_400_000",
            "[topics.007]\nreplication-factor = 3\n[topics.007.config]\n'retention.ms' = '1d'",
            r#"{"topics":[{"name":"007","replication":3,"config":{"retention.ms":"1d"}}]}"#,
        ] {
            let file = parse(text).unwrap();
            assert_eq!(file.topics["007"].replication, Some(3), "{text}");
            assert_eq!(file.topics["007"].settings["retention.ms"], "86400000", "{text}");
        }
    }

    #[test]
    fn a_mistake_is_reported_with_its_line() {
        for (text, line, cause) in [
            ("topics:\n- name: a\n  partitons: 3", 3, "unknown key `partitons`"),
            ("topics:\n- name: a\n  partitions:\n- b", 3, "the value is missing"),
            ("topics:\n- name: a\n  name: b", 3, "given twice"),
            ("topics:\n- a\n- a", 3, "declared twice"),
            ("topics:\n- name: a\n  config:\n    retention.mss: 1", 4, "did you mean retention.ms"),
            ("topics:\n- name: !env A", 2, "the tag !env"),
            ("topics: &a\n- *a", 2, "its own anchor"),
            ("users:\n- name: “a”", 2, "U+201C"),
            ("users:\n- name: a\n  password: b", 3, "password_file"),
            ("acls:\n- user: a\n  topic: t\n  allow: [reed]", 4, "`reed` is none of"),
            ("schemas:\n- subject: a\n  default_metadata: '{\"tags\":[]}'", 3, "metadata is not valid"),
            ("cluster_settings:\n  node.id: 3", 2, "lists the keys of a cluster"),
            ("topics:\n- name: a\n  inherited:\n    cleanup.policy: compact", 4, "belongs under `config`"),
            ("prefixes:\n- ''", 2, "not a prefix"),
            ("[[topics]]\nname = 'a'\n[[topics]]\npartitions = 1", 3, "needs `name`"),
            ("[[topics]]\nname = 'a'\npartitions = 1.5", 3, "not a whole number"),
            ("[[topics]]\nname = a", 2, "invalid TOML"),
        ] {
            let Err(message) = parse(text) else { panic!("accepted: {text}") };
            assert!(message.starts_with(&format!("f:{line}: ")) && message.contains(cause), "{message}");
        }
    }

    #[test]
    fn nesting_and_aliases_are_limited() {
        let deep = format!("topics: {}{}", "[".repeat(40), "]".repeat(40));
        assert!(parse(&deep).is_err_and(|message| message.contains("nested")));
        let mut wide = format!("x-0: &a0 {}\n", "a".repeat(10_000));
        for level in 1..20 {
            wide += &format!("x-{level}: &a{level} [*a{0}, *a{0}]\n", level - 1);
        }
        assert!(parse(&wide).is_err_and(|message| message.contains("aliases expand")));
    }
}
