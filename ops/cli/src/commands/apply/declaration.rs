//! The content of all files of a run, after all checks that need no cluster.

use super::document::{Fields, Location, Node, Value};
use super::files::{Document, Files, SkippedFile};
use super::foreign::gitops;
use super::foreign::strimzi::{self, Resource};
use super::{acls, cluster_settings, groups, quotas, roles, schemas, topics, users};
use crate::commands::schema::file;
use crate::exit::Failure;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::{Path, PathBuf};
use strandline_client::AccessRule;

/// The keys at the top of a file.
pub const SECTIONS: [&str; 11] = [
    "prefixes",
    "exempt_prefixes",
    "cluster_settings",
    "topics",
    "queues",
    "groups",
    "schemas",
    "users",
    "roles",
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
    pub(super) roles: BTreeMap<String, roles::DeclaredRole>,
    pub(super) acls: BTreeMap<AccessRule, Location>,
    pub(super) quotas: BTreeMap<String, quotas::DeclaredQuota>,
    /// Topics that are neither changed nor pruned.
    pub(super) unmanaged_topics: BTreeSet<String>,
    /// Set if a skipped part of the files may declare objects that `--prune` would delete.
    pub(super) prune_refusal: Option<Failure>,
    /// Parts of the files that are skipped, or that hardly mean what they say.
    pub(super) warnings: Vec<String>,
}

impl Declaration {
    /// Reads files and directories, or standard input for `-`, with the schemas and passwords that they name.
    /// `strimzi_cluster` chooses among the Kafka clusters of Strimzi's resources.
    pub fn read(paths: &[PathBuf], strimzi_cluster: Option<&str>) -> Result<Declaration, Failure> {
        let name = match paths {
            [first, _, _, _, ..] => format!("{} and {} other files", file::name(first), paths.len() - 1),
            _ => paths.iter().map(|path| file::name(path)).collect::<Vec<_>>().join(", "),
        };
        Declaration::of_files(name, Files::read(paths)?, strimzi_cluster)
    }

    #[cfg(test)]
    pub(super) fn parse(path: &Path, text: &str) -> Result<Declaration, Failure> {
        let mut files = Files::default();
        files.add_text(path, text)?;
        Declaration::of_files(file::name(path), files, None)
    }

    fn of_files(name: String, files: Files, strimzi_cluster: Option<&str>) -> Result<Declaration, Failure> {
        let mut declaration = Declaration { name, warnings: files.warnings, ..Declaration::default() };
        for SkippedFile { path, reason } in &files.skipped {
            let message = format!("{} is skipped, because {reason}", path.display());
            let refusal =
                Failure::usage(format_args!("{message}; --prune would delete what it should declare"))
                    .hint("correct or remove it, or name the files to apply");
            declaration.prune_refusal.get_or_insert(refusal);
            declaration.warnings.push(message);
        }
        let mut resources = Vec::new();
        for Document { root, directory } in &files.documents {
            if Resource::recognizes(root) {
                Resource::collect(root, &mut resources)?;
            } else if gitops::recognizes(root) {
                declaration.add_document(&gitops::translate_document(root)?, directory)?;
            } else {
                declaration.add_document(root, directory)?;
            }
        }
        let selected = strimzi::add(&resources, strimzi_cluster, &mut declaration)?;
        // With `--prune`, the output of `kubectl get` in the wrong namespace would delete everything.
        if selected == 0
            && let Some(other) = files.documents.iter().find(|document| Resource::recognizes(&document.root))
            && !declaration.has_objects()
        {
            return Err(other.root.location.mistake("the resources include no KafkaTopic and no KafkaUser"));
        }
        declaration.warn_of_doubtful_users();
        Ok(declaration)
    }

    fn has_objects(&self) -> bool {
        let Declaration { cluster_settings, topics, groups, subjects, users, roles, acls, quotas, .. } = self;
        let sizes = [
            cluster_settings.len(),
            topics.len(),
            groups.len(),
            subjects.len(),
            users.len(),
            roles.len(),
            acls.len(),
            quotas.len(),
        ];
        sizes.iter().any(|size| *size > 0)
    }

    /// Adds a document that has our sections. Its paths are relative to `directory`.
    pub(super) fn add_document(&mut self, root: &Node, directory: &Path) -> Result<(), Failure> {
        self.add(&Fields::of(root, &SECTIONS)?, directory)
    }

    /// Warns of names that are valid, but were hardly meant as the name of one user.
    fn warn_of_doubtful_users(&mut self) {
        let mut names: BTreeMap<&str, &Location> = BTreeMap::new();
        for (rule, location) in &self.acls {
            names.extend(rule.principal.strip_prefix("User:").map(|name| (name, location)));
        }
        for role in self.roles.values() {
            names.extend(role.users().map(|name| (name, role.as_ref())));
        }
        for quota in self.quotas.values() {
            names.extend(quota.user().map(|name| (name, quota.as_ref())));
        }
        for (name, user) in &self.users {
            names.insert(name, user.as_ref());
        }
        for (name, location) in names {
            let reason = if name.starts_with('$') || name.contains("${") || name.contains("{{") {
                "variables are not replaced"
            } else if name.starts_with("Group:") {
                "there are no groups of users; a role can name the groups of an identity provider"
            } else if name.contains(',') && !name.contains('=') {
                // The subject of a certificate has both signs.
                "write an entry for each user"
            } else {
                continue;
            };
            self.warnings.push(format!("{location}: `{name}` is taken as the name of one user; {reason}"));
        }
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
        roles::read(section("roles"), &mut self.roles)?;
        acls::read(section("acls"), &mut self.acls)?;
        quotas::read(section("quotas"), &mut self.quotas)
    }
}

/// Adds an object. Fails if its name was declared before, and names both lines.
pub fn declare<T: AsRef<Location>>(
    objects: &mut BTreeMap<String, T>,
    name: &str,
    object: T,
    location: &Location,
) -> Result<(), Failure> {
    match objects.insert(name.to_owned(), object) {
        Some(first) => {
            Err(location.mistake(format_args!("`{name}` is declared twice, first at {}", first.as_ref())))
        }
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
            ("topics:\n- name: !env A", 2, "tags are not supported"),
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
