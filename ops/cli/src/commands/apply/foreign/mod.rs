//! Translates the files of other tools into the sections of our own, which are then read as usual.
//!
//! Translated values keep their lines. Keys must be spelled exactly: where the other tool would drop a misspelled
//! key, reading it could give more rights than that tool does.

pub mod gitops;
pub mod strimzi;

use super::document::{Location, Node, TableBuilder};
use crate::exit::Failure;

/// An ACL with one operation, in Kafka's terms.
struct KafkaAcl<'a> {
    /// `User:NAME`.
    principal: &'a str,
    /// The key of the resource in the section `acls`.
    resource: &'a str,
    name: &'a str,
    is_prefix: bool,
    host: &'a str,
    /// `allow` or `deny`.
    permission: &'a str,
    operation: &'a str,
}

impl KafkaAcl<'_> {
    /// Returns the entry of the section `acls`.
    fn entry(&self, location: &Location) -> Result<Node, Failure> {
        let mut entry = TableBuilder::default();
        entry.text("user", self.principal);
        entry.text("host", self.host);
        entry.text(self.permission, self.operation);
        if self.resource == "cluster" {
            entry.text("cluster", true);
        } else if self.name.is_empty() {
            return Err(location.mistake("the name of the resource is empty"));
        } else if self.is_prefix {
            entry.text(self.resource, format_args!("{}*", self.name));
        } else {
            entry.text(self.resource, self.name);
            entry.text("literal", true);
        }
        Ok(entry.build_at(location))
    }
}

/// Returns our word for one of another tool's words.
fn translate(node: &Node, words: &[(&str, &'static str)]) -> Result<&'static str, Failure> {
    let text = node.text()?;
    if let Some((_, ours)) = words.iter().find(|(theirs, _)| *theirs == text) {
        return Ok(ours);
    }
    let known: Vec<&str> = words.iter().map(|(theirs, _)| *theirs).collect();
    Err(node.location.mistake(format_args!("`{text}` is none of {}", known.join(", "))))
}
