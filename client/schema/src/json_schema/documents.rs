//! A schema and its references as JSON documents, each checked against its meta-schema.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use jsonschema::{Draft, ReferencingError, Registry, Retrieve, Uri, uri};
use serde_json::{Map, Value};

use super::{numbers, records, repair, shorten};
use crate::Import;
use crate::json::Json;

/// The draft of a schema whose `$schema` is missing or unknown, as in Confluent's registry.
const DEFAULT_DRAFT: Draft = Draft::Draft7;
/// How many further addresses may lead to each reference. A reference that names itself by a relative path would
/// otherwise be found at ever longer addresses.
const ALIASES_PER_IMPORT: usize = 4;
/// The most bytes for the paths of all values in a document. The validator keeps each subschema's path and address,
/// so one long name above many subschemas would multiply.
const PATHS_MAX_BYTES: usize = 32 << 20;

/// The documents among which `$ref` resolves.
pub(super) struct Documents {
    pub root: Value,
    pub draft: Draft,
    /// The address of `root`.
    pub base: Uri<String>,
    /// The first keyword of `root` whose value has no meaning.
    pub flaw: Option<String>,
    /// The same for the references.
    flaw_of_imports: Option<String>,
    imports: Arc<[(String, Value)]>,
}

impl Documents {
    pub(super) fn new(tree: &Json, imports: &[Import]) -> Result<Documents, String> {
        let (root, draft, flaw) = prepare(tree, DEFAULT_DRAFT)?;
        let id = draft.create_resource_ref(&root).id().unwrap_or_default().to_owned();
        let base = uri::from_str(id.split('#').next().unwrap_or_default())
            .map_err(|_| format!("the schema's id '{}' is not a URI", shorten(&id)))?;
        let mut documents = Vec::with_capacity(imports.len());
        let mut flaw_of_imports = None;
        for Import { name, text } in imports {
            let in_import = |cause: String| format!("in the reference '{}': {cause}", shorten(name));
            let (document, _, flaw) = Json::parse(text)
                .map_err(|error| error.to_string())
                .and_then(|tree| prepare(&tree, draft))
                .map_err(in_import)?;
            flaw_of_imports = flaw_of_imports.or(flaw.map(in_import));
            documents.push((repair::address(name.trim_end_matches('#')), document));
        }
        Ok(Documents { root, draft, base, flaw, flaw_of_imports, imports: documents.into() })
    }

    /// Returns the first keyword of any document whose value has no meaning.
    pub(super) fn any_flaw(&self) -> Option<String> {
        self.flaw.clone().or_else(|| self.flaw_of_imports.clone())
    }

    /// Returns all documents with their addresses, the root last.
    pub(super) fn addressed(&self) -> impl Iterator<Item = (Uri<String>, &Value)> {
        let imports = self.imports.iter().filter_map(|(name, document)| {
            // No `$ref` can name a reference whose name is not a URI.
            let address = uri::resolve_against(&self.base.borrow(), name).ok()?;
            (address != self.base && !address.has_fragment()).then_some((address, document))
        });
        imports.chain([(self.base.clone(), &self.root)])
    }

    /// Indexes the documents. Fails if one refers to an address that is none of them.
    pub(super) fn registry(&self) -> Result<Registry<'_>, String> {
        let lookups_left = AtomicUsize::new(self.imports.len() * ALIASES_PER_IMPORT);
        Registry::new()
            .retriever(ImportsByName { imports: Arc::clone(&self.imports), lookups_left })
            .extend(self.addressed().map(|(address, document)| (address.as_str().to_owned(), document)))
            .and_then(|builder| builder.prepare())
            .map_err(|error| describe(&error))
    }
}

/// Says why a `$ref` does not resolve.
pub(super) fn describe(error: &ReferencingError) -> String {
    match error {
        ReferencingError::Unretrievable { uri, .. } => format!(
            "$ref '{}' is not among the schema's references, and addresses are never fetched; register that \
             schema and add a reference with this name",
            shorten(uri.trim_start_matches("json-schema:///"))
        ),
        other => format!("a $ref does not resolve: {}", shorten(&other.to_string())),
    }
}

/// Finds a reference whose name is relative to another reference and not to the root.
struct ImportsByName {
    imports: Arc<[(String, Value)]>,
    lookups_left: AtomicUsize,
}

impl Retrieve for ImportsByName {
    fn retrieve(&self, address: &Uri<String>) -> Result<Value, Box<dyn std::error::Error + Send + Sync>> {
        let left = self.lookups_left.load(Ordering::Relaxed).checked_sub(1).ok_or("too many addresses")?;
        self.lookups_left.store(left, Ordering::Relaxed);
        let candidates = self.imports.iter().filter(|(name, _)| {
            let path = name.trim_start_matches("./").trim_start_matches("../").trim_start_matches('/');
            address.as_str().strip_suffix(path).is_some_and(|rest| rest.ends_with('/'))
        });
        let (_, document) = candidates.max_by_key(|(name, _)| name.len()).ok_or("no such reference")?;
        Ok(document.clone())
    }
}

/// Returns the copy of a document that the validator works on, its draft, and the flaw that its meta-schema finds.
fn prepare(tree: &Json, default: Draft) -> Result<(Value, Draft, Option<String>), String> {
    let mut document = numbers::to_value(tree)?;
    let members = match &mut document {
        Value::Bool(_) => return Ok((document, default.max(Draft::Draft6), None)),
        Value::Object(members) => members,
        _ => return Err("a JSON Schema must be an object, true or false".to_owned()),
    };
    let named = match members.get("$schema") {
        None => default,
        Some(Value::String(address)) => Draft::from_schema_uri(address),
        Some(_) => return Err("at /$schema: the value is not of type \"string\"".to_owned()),
    };
    let (draft, address) = match named {
        Draft::Draft4 => (named, "http://json-schema.org/draft-04/schema#"),
        Draft::Draft6 => (named, "http://json-schema.org/draft-06/schema#"),
        Draft::Draft201909 => (named, "https://json-schema.org/draft/2019-09/schema"),
        Draft::Draft202012 => (named, "https://json-schema.org/draft/2020-12/schema"),
        _ => (DEFAULT_DRAFT, "http://json-schema.org/draft-07/schema#"),
    };
    members.insert("$schema".to_owned(), address.into());
    repair::document(&mut document, draft);
    check_paths(&document)?;
    let mut flaw = None;
    if jsonschema::meta::validate(&document).is_err() {
        let mut rest = document.clone();
        repair::remove_obstacles(&mut rest, draft);
        let error = jsonschema::meta::validate(&rest).err();
        flaw = error.map(|error| format!("not valid for {address}: {}", records::describe(&error)));
    }
    if let Value::Object(members) = &mut document {
        alias_definitions(members);
    }
    Ok((document, draft, flaw))
}

/// Refuses a document whose paths and ids exceed [`PATHS_MAX_BYTES`].
fn check_paths(document: &Value) -> Result<(), String> {
    let mut total = 0;
    let mut pending = vec![(document, 0)];
    while let Some((value, mut path)) = pending.pop() {
        match value {
            Value::Array(items) => pending.extend(items.iter().map(|item| (item, path + 2))),
            Value::Object(members) => {
                path += ["$id", "id"]
                    .iter()
                    .filter_map(|id| members.get(*id)?.as_str())
                    .map(str::len)
                    .sum::<usize>();
                pending.extend(members.iter().map(|(name, member)| (member, path + 1 + name.len())));
            }
            _ => {}
        }
        total += path;
        if total > PATHS_MAX_BYTES {
            return Err(format!(
                "the paths and ids of all parts exceed {PATHS_MAX_BYTES} bytes; use shorter names"
            ));
        }
    }
    Ok(())
}

/// Makes `#/$defs/x` find `#/definitions/x`, as it does in Confluent's registry.
fn alias_definitions(members: &mut Map<String, Value>) {
    let Some(Value::Object(definitions)) = members.get("definitions") else { return };
    let names: Vec<String> = definitions.keys().cloned().collect();
    let Value::Object(aliases) = members.entry("$defs").or_insert_with(|| Map::new().into()) else { return };
    for name in names {
        if name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-$:".contains(&byte)) {
            let alias = serde_json::json!({ "$ref": format!("#/definitions/{name}") });
            aliases.entry(name).or_insert(alias);
        }
    }
}
