//! The state file of kafka-gitops. Its services and users only stand for ACLs, and have no passwords.

use super::{KafkaAcl, translate};
use crate::commands::apply::document::{Fields, Location, Node, TableBuilder};
use crate::exit::Failure;

const SECTIONS: [&str; 6] =
    ["settings", "topics", "services", "users", "customServiceAcls", "customUserAcls"];
const RESOURCES: [(&str, &str); 4] = [
    ("TOPIC", "topic"),
    ("GROUP", "group"),
    ("CLUSTER", "cluster"),
    ("TRANSACTIONAL_ID", "transactional_id"),
];

/// Whether a document has a key that only kafka-gitops knows. Plain `topics` need no translation.
pub fn recognizes(root: &Node) -> bool {
    let users = root.member("users").and_then(|users| users.members().ok()).unwrap_or_default();
    let has_principals = users.iter().any(|(_, user)| user.member("principal").is_some());
    let own_sections = ["settings", "services", "customServiceAcls", "customUserAcls"];
    has_principals || own_sections.iter().any(|key| root.member(key).is_some())
}

/// Returns a document with our sections.
pub fn translate_document(root: &Node) -> Result<Node, Failure> {
    let file = Fields::exactly(root, &SECTIONS)?;
    let settings = file.table("settings", &["ccloud", "confluent", "topics"])?;
    for key in ["ccloud", "confluent"] {
        let cloud = settings.table(key, &["enabled"])?;
        if cloud.flag("enabled")? {
            return Err(cloud
                .location
                .mistake("the service accounts of Confluent Cloud are not supported")
                .hint("remove this setting, and give each service and user a `principal`"));
        }
    }
    let topic_settings = settings.table("topics", &["defaults", "blacklist"])?;
    let defaults = topic_settings.table("defaults", &["replication"])?;
    let blacklist = topic_settings.table("blacklist", &["prefixed"])?;

    let mut topics = Vec::new();
    for (name, node) in members(&file, "topics")? {
        let topic = Fields::exactly(node, &["partitions", "replication", "configs"])?;
        let mut entry = TableBuilder::default();
        entry.text("name", name);
        entry.copy("partitions", topic.get("partitions"));
        entry.copy("replication", topic.get("replication").or(defaults.get("replication")));
        entry.copy("config", topic.get("configs"));
        topics.push(entry.build_at(&node.location));
    }
    let mut acls = Vec::new();
    for (name, service) in members(&file, "services")? {
        add_service(name, service, &mut acls)?;
    }
    for (_, user) in members(&file, "users")? {
        add_roles(user, &mut acls)?;
    }
    for (section, owners) in [("customServiceAcls", "services"), ("customUserAcls", "users")] {
        for (name, rules) in members(&file, section)? {
            let owner = file.get(owners).and_then(|owners| owners.member(name));
            for (_, rule) in rules.members()? {
                acls.push(custom_acl(rule, owner)?);
            }
        }
    }

    let mut document = TableBuilder::default();
    document.copy("exempt_prefixes", blacklist.get("prefixed"));
    document.list("topics", topics);
    document.list("acls", acls);
    Ok(document.build_at(&root.location))
}

fn members<'a>(fields: &'a Fields, key: &str) -> Result<&'a [(String, Node)], Failure> {
    Ok(fields.get(key).map(Node::members).transpose()?.unwrap_or_default())
}

/// Adds the ACLs that allow something to one service or user.
struct Grants<'a> {
    principal: &'a str,
    location: &'a Location,
    acls: &'a mut Vec<Node>,
}

impl<'a> Grants<'a> {
    fn new(owner: &'a Fields, acls: &'a mut Vec<Node>) -> Result<Grants<'a>, Failure> {
        Ok(Grants { principal: owner.require("principal")?.text()?, location: &owner.location, acls })
    }

    fn allow(&mut self, operation: &str, resource: &str, name: &str) -> Result<(), Failure> {
        let principal = self.principal;
        let acl = KafkaAcl {
            principal,
            resource,
            name,
            is_prefix: false,
            host: "*",
            permission: "allow",
            operation,
        };
        self.acls.push(acl.entry(self.location)?);
        Ok(())
    }
}

fn add_service(name: &str, node: &Node, acls: &mut Vec<Node>) -> Result<(), Failure> {
    if let Some(kind) = node.member("type")
        && kind.text()? != "application"
    {
        return Err(kind
            .location
            .mistake(format_args!("a service of the type `{}` is not supported", kind.text()?))
            .hint("use the type `application`, and list its other rights under `customServiceAcls`"));
    }
    let service = Fields::exactly(node, &["type", "principal", "group-id", "produces", "consumes"])?;
    let mut grants = Grants::new(&service, acls)?;
    for topic in service.items("produces") {
        grants.allow("write", "topic", topic.text()?)?;
    }
    for topic in service.items("consumes") {
        grants.allow("read", "topic", topic.text()?)?;
    }
    if !service.items("consumes").is_empty() {
        grants.allow("read", "group", service.get("group-id").map_or(Ok(name), Node::text)?)?;
    }
    Ok(())
}

fn add_roles(node: &Node, acls: &mut Vec<Node>) -> Result<(), Failure> {
    let user = Fields::exactly(node, &["principal", "roles"])?;
    let mut grants = Grants::new(&user, acls)?;
    for role in user.items("roles") {
        let rights: &[(&str, &str)] = match role.text()?.to_ascii_lowercase().as_str() {
            "reader" => &[("read", "topic"), ("read", "group")],
            "writer" => &[("write", "topic")],
            "operator" => &[
                ("describe", "cluster"),
                ("describe", "topic"),
                ("describe-configs", "topic"),
                ("read", "group"),
                ("describe", "group"),
            ],
            other => {
                return Err(role
                    .location
                    .mistake(format_args!("`{other}` is none of reader, writer, operator")));
            }
        };
        for (operation, resource) in rights {
            grants.allow(operation, resource, "*")?;
        }
    }
    Ok(())
}

fn custom_acl(node: &Node, owner: Option<&Node>) -> Result<Node, Failure> {
    let rule =
        Fields::exactly(node, &["name", "type", "pattern", "host", "principal", "operation", "permission"])?;
    let principal = match owner.and_then(|owner| owner.member("principal")) {
        Some(inherited) => rule.get("principal").unwrap_or(inherited),
        None => rule.require("principal")?,
    };
    let pattern = translate(rule.require("pattern")?, &[("LITERAL", "literal"), ("PREFIXED", "prefix")])?;
    let operation = rule.require("operation")?.text()?.to_ascii_lowercase().replace('_', "-");
    let acl = KafkaAcl {
        principal: principal.text()?,
        resource: translate(rule.require("type")?, &RESOURCES)?,
        name: rule.require("name")?.text()?,
        is_prefix: pattern == "prefix",
        host: rule.get("host").map_or(Ok("*"), Node::text)?,
        permission: translate(rule.require("permission")?, &[("ALLOW", "allow"), ("DENY", "deny")])?,
        operation: &operation,
    };
    acl.entry(&rule.location)
}
