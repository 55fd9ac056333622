//! A `KafkaUser`: its login, ACLs and quotas.

use super::Resource;
use crate::commands::apply::declaration::{Declaration, declare};
use crate::commands::apply::document::{Fields, Location, Node, TableBuilder};
use crate::commands::apply::foreign::{KafkaAcl, translate};
use crate::commands::apply::users;
use crate::exit::Failure;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

const LOGINS: [(&str, &str); 3] =
    [("scram-sha-512", "password"), ("tls", "issued certificate"), ("tls-external", "own certificate")];
const RESOURCES: [(&str, &str); 4] =
    [("topic", "topic"), ("group", "group"), ("cluster", "cluster"), ("transactionalId", "transactional_id")];
const OPERATIONS: [(&str, &str); 11] = [
    ("Read", "read"),
    ("Write", "write"),
    ("Create", "create"),
    ("Delete", "delete"),
    ("Alter", "alter"),
    ("Describe", "describe"),
    ("ClusterAction", "cluster-action"),
    ("AlterConfigs", "alter-configs"),
    ("DescribeConfigs", "describe-configs"),
    ("IdempotentWrite", "idempotent-write"),
    ("All", "all"),
];
const RATES: [(&str, &str); 2] =
    [("producerByteRate", "producer_byte_rate"), ("consumerByteRate", "consumer_byte_rate")];
const UNSUPPORTED_QUOTAS: [&str; 2] = ["requestPercentage", "controllerMutationRate"];

/// Translates the users of one run.
pub struct Users<'a> {
    secrets: Vec<&'a Resource>,
    /// Indexes into `secrets`.
    used_secrets: BTreeSet<usize>,
    /// The names in ACLs. Two resources for one name would add up their rights.
    names: BTreeMap<String, Location>,
    /// The variables for passwords, each with its user.
    variables: BTreeMap<String, String>,
}

impl<'a> Users<'a> {
    /// Takes passwords from the Secrets among `resources`.
    pub fn new(resources: &'a [Resource]) -> Users<'a> {
        Users {
            secrets: resources.iter().filter(|resource| resource.kind == "Secret").collect(),
            used_secrets: BTreeSet::new(),
            names: BTreeMap::new(),
            variables: BTreeMap::new(),
        }
    }

    /// Returns the Secrets that gave no password.
    pub fn unused_secrets(&self) -> Vec<&'a Resource> {
        let unused = (0..self.secrets.len()).filter(|index| !self.used_secrets.contains(index));
        unused.map(|index| self.secrets[index]).collect()
    }

    /// Adds the user of a resource with its ACLs and its quota.
    pub fn add(&mut self, resource: &Resource, declaration: &mut Declaration) -> Result<(), Failure> {
        let location = &resource.root.location;
        let spec = resource.spec(&["authentication", "authorization", "quotas", "template"])?;
        let mut name = resource.name()?.parse(parse_resource_name)?;
        let mut document = TableBuilder::default();
        if let Some(node) = spec.get("authentication") {
            let authentication = Fields::exactly(node, &["type", "password", "validityDays", "renewalDays"])?;
            let login = translate(authentication.require("type")?, &LOGINS)?;
            if login != "password" {
                if let Some(password) = authentication.get("password") {
                    return Err(password.location.mistake("only the type scram-sha-512 has a password"));
                }
                name = format!("CN={name}");
            } else if let Some(password) = self.password(resource, &authentication)? {
                users::add_with_password(&name, &password, location, &mut declaration.users)?;
            } else {
                document.list("users", vec![self.entry_with_variable(&name, location)?]);
            }
            if login == "issued certificate" {
                declaration.warnings.push(format!(
                    "{}: no certificate is issued; the user needs one for {name} that the nodes trust",
                    node.location
                ));
            }
        }
        declare(&mut self.names, &name, location.clone(), location)?;
        if let Some(template) = spec.get("template") {
            let location = &template.location;
            declaration
                .warnings
                .push(format!("{location}: `template` is skipped, because no Secret is written"));
        }
        if let Some(authorization) = spec.get("authorization") {
            document.list("acls", acl_entries(&name, authorization)?);
        }
        document.list("quotas", quota_entries(&name, &spec, &mut declaration.warnings)?);
        declaration.add_document(&document.build_at(location), Path::new(""))
    }

    /// Returns the password, if the files have the Secret that the user names or that the operator wrote for it.
    fn password(&mut self, user: &Resource, authentication: &Fields) -> Result<Option<String>, Failure> {
        if authentication.get("password").is_none() {
            let reported = user.root.member("status").and_then(|status| status.member("secret"));
            let secret = reported.map_or_else(|| user.name(), Ok)?;
            return self.read_secret(user, secret.text()?, "password");
        }
        let source =
            authentication.table("password", &["valueFrom"])?.table("valueFrom", &["secretKeyRef"])?;
        let reference = source.table("secretKeyRef", &["name", "key", "optional"])?;
        self.read_secret(user, reference.require("name")?.text()?, reference.require("key")?.text()?)
    }

    fn read_secret(&mut self, user: &Resource, name: &str, key: &str) -> Result<Option<String>, Failure> {
        let mut found: Option<&Node> = None;
        for (index, secret) in self.secrets.iter().enumerate() {
            let is_near = user.namespace().is_none_or(|namespace| secret.may_be_in(namespace));
            if !is_near || secret.name()?.text()? != name {
                continue;
            }
            if let Some(first) = found {
                let message = format!("the Secret {name} is declared twice, first at {}", first.location);
                return Err(secret.root.location.mistake(message));
            }
            self.used_secrets.insert(index);
            found = Some(&secret.root);
        }
        found.map(|secret| secret_value(secret, key)).transpose()
    }

    /// Returns an entry of the section `users` with the variable that an export would name.
    fn entry_with_variable(&mut self, name: &str, location: &Location) -> Result<Node, Failure> {
        let variable = users::password_variable(name);
        if let Some(other) = self.variables.insert(variable.clone(), name.to_owned())
            && other != name
        {
            return Err(location
                .mistake(format_args!("the users {other} and {name} would share the password in {variable}"))
                .hint("add the Secret of one of them to the files"));
        }
        let mut entry = TableBuilder::default();
        entry.text("name", name);
        entry.text("password_env", variable);
        Ok(entry.build())
    }
}

/// Refuses what Kubernetes would, because a name such as `*` would give the rights to everybody.
fn parse_resource_name(name: &str) -> Result<String, String> {
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || "-.".contains(c);
    if name.is_empty() || !name.chars().all(is_allowed) {
        return Err(format!("invalid name {name:?}: Kubernetes allows only a to z, digits, `-` and `.`"));
    }
    Ok(name.to_owned())
}

/// Returns a value of a Secret. No message shows it.
fn secret_value(secret: &Node, key: &str) -> Result<String, Failure> {
    if let Some(node) = secret.member("sops") {
        return Err(node
            .location
            .mistake("this Secret is encrypted")
            .hint("decrypt it with `sops --decrypt`"));
    }
    if let Some(node) = secret.member("stringData").and_then(|values| values.member(key)) {
        return Ok(node.text()?.to_owned());
    }
    let Some(node) = secret.member("data").and_then(|values| values.member(key)) else {
        return Err(secret.location.mistake(format_args!("this Secret lacks the key `{key}`")));
    };
    let bytes = STANDARD.decode(node.text()?.replace(['\r', '\n'], "")).ok();
    let text = bytes.and_then(|bytes| String::from_utf8(bytes).ok());
    text.ok_or_else(|| node.location.mistake(format_args!("`{key}` is not text in Base64")))
}

fn acl_entries(user: &str, authorization: &Node) -> Result<Vec<Node>, Failure> {
    let authorization = Fields::exactly(authorization, &["type", "acls"])?;
    translate(authorization.require("type")?, &[("simple", "simple")])?;
    let principal = format!("User:{user}");
    let mut entries = Vec::new();
    for node in authorization.items("acls") {
        let rule = Fields::exactly(node, &["type", "resource", "host", "operation", "operations"])?;
        rule.refuse_both("operation", "operations")?;
        let operations = rule.get("operation").map_or_else(|| rule.require("operations"), Ok)?;
        let permission = match rule.get("type") {
            Some(node) => translate(node, &[("allow", "allow"), ("deny", "deny")])?,
            None => "allow",
        };
        let target = Fields::exactly(rule.require("resource")?, &["type", "name", "patternType"])?;
        let resource = translate(target.require("type")?, &RESOURCES)?;
        let name = if resource == "cluster" { "" } else { target.require("name")?.text()? };
        let is_prefix = match target.get("patternType") {
            Some(node) => translate(node, &[("literal", "literal"), ("prefix", "prefix")])? == "prefix",
            None => false,
        };
        let host = rule.get("host").map_or(Ok("*"), Node::text)?;
        for operation in operations.items() {
            let operation = translate(operation, &OPERATIONS)?;
            let acl =
                KafkaAcl { principal: &principal, resource, name, is_prefix, host, permission, operation };
            entries.push(acl.entry(&rule.location)?);
        }
    }
    Ok(entries)
}

/// Returns the user's entry of the section `quotas`, if it has a rate.
fn quota_entries(user: &str, spec: &Fields, warnings: &mut Vec<String>) -> Result<Vec<Node>, Failure> {
    let mut keys = RATES.map(|(theirs, _)| theirs).to_vec();
    keys.extend(UNSUPPORTED_QUOTAS);
    let quotas = spec.table("quotas", &keys)?;
    for key in UNSUPPORTED_QUOTAS {
        if let Some(node) = quotas.get(key) {
            warnings.push(format!("{}: `{key}` is skipped, because quotas limit only bytes", node.location));
        }
    }
    if RATES.iter().all(|(theirs, _)| quotas.get(theirs).is_none()) {
        return Ok(Vec::new());
    }
    let mut entry = TableBuilder::default();
    entry.text("user", user);
    for (theirs, ours) in RATES {
        entry.copy(ours, quotas.get(theirs));
    }
    Ok(vec![entry.build_at(&quotas.location)])
}
