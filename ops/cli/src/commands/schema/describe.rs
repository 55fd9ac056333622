//! `strandline schema list` and `describe`.

use super::{connect, context_of};
use crate::cli::Global;
use crate::exit::Failure;
use crate::output::{Output, time_of_ms};
use crate::table::{facts, or_dash, table};
use serde_json::{Value, json};
use strandline_client::schemas::{
    Deleted, RegisteredSchema, SchemaFilter, SchemaQuery, SchemaType, Schemas, Scope, Version,
};
use strandline_schema::json::{Json, write_string};

/// List subjects with their latest versions
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
    strandline schema list
    strandline schema list orders- --deleted
    strandline schema list :.staging:
    strandline schema list --json | jq -r '.[].subject'")]
pub struct ListArgs {
    /// Beginning of the names, in the default context or in a named one; by default all subjects of all contexts
    prefix: Option<String>,
    /// Count versions that are marked as deleted, too
    #[arg(long)]
    deleted: bool,
}

/// Show a schema, with the other versions of its subject and the schemas that refer to it
#[derive(Debug, clap::Args)]
#[command(
    disable_version_flag = true,
    after_help = "\
Examples:
    strandline schema describe orders-value
    strandline schema describe orders-value --version 1 --text > order.avsc
    strandline schema describe --id 7
    strandline schema describe :.staging: --id 7"
)]
pub struct DescribeArgs {
    /// Name of the subject; with --id, a subject or context in which to look
    #[arg(required_unless_present = "id")]
    subject: Option<String>,
    /// Version to show: a number, also of a deleted version, or latest
    #[arg(long, value_name = "VERSION", default_value = "latest")]
    version: Version,
    /// Show the schema with this id, as records carry it
    #[arg(long, value_name = "ID", conflicts_with = "version")]
    id: Option<u32>,
    /// Print only the schema's text, as the registry has it
    #[arg(long)]
    text: bool,
}

pub async fn list(args: &ListArgs, global: &Global, out: Output) -> Result<(), Failure> {
    let filter = args.prefix.as_deref().map_or_else(SchemaFilter::all, SchemaFilter::prefix);
    let filter = filter.deleted(if args.deleted { Deleted::With } else { Deleted::Without });
    let versions = connect(global).await?.schemas().versions(filter).await?;
    let mut documents = Vec::new();
    let mut rows = Vec::new();
    for all in versions.chunk_by(|a, b| a.subject == b.subject) {
        let latest = all.iter().rfind(|version| !version.deleted).unwrap_or(&all[all.len() - 1]);
        let RegisteredSchema { subject, version, id, deleted, content, .. } = latest;
        documents.push(json!({
            "subject": subject, "type": content.kind.as_str(), "version": version, "id": id, "deleted": deleted,
            "versions": all.iter().map(|version| version.version).collect::<Vec<_>>(),
        }));
        let kind = content.kind.to_string();
        let count = all.len().to_string();
        rows.push([subject.clone(), kind, count, version.to_string(), id.to_string(), state(latest)]);
    }
    out.show(&documents, || table(["subject", "type", "versions", "latest", "id", "state"], rows))
}

fn state(version: &RegisteredSchema) -> String {
    if version.deleted { "deleted" } else { "active" }.to_owned()
}

pub async fn run(args: &DescribeArgs, global: &Global, out: Output) -> Result<(), Failure> {
    if args.text && out.json {
        return Err(Failure::usage("--text cannot be used with --json"));
    }
    let subject = args.subject.as_deref().unwrap_or_default();
    let query = match args.id {
        Some(id) => SchemaQuery::id_in(subject, id),
        None => SchemaQuery::version(subject, args.version).deleted(args.version != Version::Latest),
    };
    let schemas = connect(global).await?.schemas();
    let schema = schemas.get(query).await?.schema;
    if args.text {
        return out.line(&schema.content.text);
    }
    let description = Description::fetch(schema, &schemas).await?;
    out.show(&description.document(), || description.page())
}

/// A version and its surroundings.
struct Description {
    schema: RegisteredSchema,
    /// All versions of its subject.
    versions: Vec<RegisteredSchema>,
    /// All versions with its id.
    uses: Vec<RegisteredSchema>,
    referrers: Vec<RegisteredSchema>,
    /// `None` for a user who may not read settings.
    scope: Option<Scope>,
}

impl Description {
    async fn fetch(schema: RegisteredSchema, schemas: &Schemas) -> Result<Description, Failure> {
        let subject = schema.subject.as_str();
        let versions = async |filter: SchemaFilter| schemas.versions(filter.deleted(Deleted::With)).await;
        Ok(Description {
            versions: versions(SchemaFilter::subject(subject)).await?,
            uses: versions(SchemaFilter::id_in(context_of(subject), schema.id)).await?,
            referrers: versions(SchemaFilter::referring_to(subject, schema.version)).await?,
            scope: match schemas.scope(subject).await {
                Err(error) if error.is_access_denied() => None,
                scope => Some(scope?),
            },
            schema,
        })
    }

    fn level(&self) -> Option<&'static str> {
        Some(self.scope.as_ref()?.settings_in_force.compatibility?.as_str())
    }

    fn document(&self) -> Value {
        let RegisteredSchema { subject, version, id, guid, deleted, content, .. } = &self.schema;
        let names = |versions: &[RegisteredSchema]| -> Vec<Value> {
            versions
                .iter()
                .map(|other| json!({ "subject": other.subject, "version": other.version }))
                .collect()
        };
        let references = content.references.iter().map(|reference| {
            json!({ "name": reference.name, "subject": reference.subject, "version": reference.version.number() })
        });
        let versions = self.versions.iter().map(|other| {
            json!({
                "version": other.version, "id": other.id, "deleted": other.deleted,
                "registered_at_ms": other.registered_at_ms,
            })
        });
        let object = |json: &Option<String>| serde_json::from_str::<Value>(json.as_deref()?).ok();
        json!({
            "subject": subject, "version": version, "id": id, "guid": guid.to_string(), "deleted": deleted,
            "type": content.kind.as_str(), "schema": content.text, "references": references.collect::<Vec<_>>(),
            "metadata": object(&content.metadata), "rule_set": object(&content.rule_set),
            "compatibility": self.level(), "mode": self.scope.as_ref().map(|scope| scope.mode_in_force.as_str()),
            "versions": versions.collect::<Vec<_>>(), "same_id": names(&self.uses),
            "referenced_by": names(&self.referrers),
        })
    }

    fn page(&self) -> String {
        let RegisteredSchema { subject, version, id, guid, content, .. } = &self.schema;
        let joined = |items: Vec<String>| or_dash((!items.is_empty()).then(|| items.join(", ")));
        let name = |other: &RegisteredSchema| format!("{}@{}", other.subject, other.version);
        let references =
            content.references.iter().map(|to| format!("{}={}@{}", to.name, to.subject, to.version));
        let others = self.uses.iter().filter(|other| (&other.subject, other.version) != (subject, *version));
        let facts = facts([
            ("subject", subject.clone()),
            ("version", version.to_string()),
            ("id", id.to_string()),
            ("guid", guid.to_string()),
            ("type", content.kind.to_string()),
            ("compatibility", or_dash(self.level())),
            ("mode", or_dash(self.scope.as_ref().map(|scope| scope.mode_in_force))),
            ("references", joined(references.collect())),
            ("referenced by", joined(self.referrers.iter().map(name).collect())),
            ("same id", joined(others.map(name).collect())),
            ("metadata", or_dash(content.metadata.as_ref())),
            ("rules", or_dash(content.rule_set.as_ref())),
        ]);
        let rows = self.versions.iter().map(|other| {
            let time = or_dash(other.registered_at_ms.map(time_of_ms));
            [other.version.to_string(), other.id.to_string(), state(other), time]
        });
        let mut page = format!("{facts}\n{}\n\n", table(["version", "id", "state", "registered"], rows));
        match Json::parse(&content.text) {
            Ok(json) if content.kind != SchemaType::Protobuf => write_indented(&json, 0, &mut page),
            _ => page.push_str(&content.text),
        }
        page
    }
}

/// Maximum length of an object or array that stays on one line.
const LINE_BYTES: usize = 80;

/// Writes JSON with its members in their order. The parser has limited its depth.
fn write_indented(json: &Json, depth: usize, out: &mut String) {
    let compact = json.compact();
    let (brackets, items): (_, Vec<(Option<&String>, &Json)>) = match json {
        _ if compact.len() <= LINE_BYTES => return out.push_str(&compact),
        Json::Array(items) => (['[', ']'], items.iter().map(|item| (None, item)).collect()),
        Json::Object(members) => {
            (['{', '}'], members.iter().map(|(name, item)| (Some(name), item)).collect())
        }
        _ => return out.push_str(&compact),
    };
    out.push(brackets[0]);
    for (index, (name, item)) in items.into_iter().enumerate() {
        out.push_str(if index == 0 { "\n" } else { ",\n" });
        out.push_str(&"  ".repeat(depth + 1));
        if let Some(name) = name {
            write_string(name, out);
            out.push_str(": ");
        }
        write_indented(item, depth + 1, out);
    }
    out.push('\n');
    out.push_str(&"  ".repeat(depth));
    out.push(brackets[1]);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_json_is_indented_and_keeps_the_order_of_its_members() {
        let field = r#"{"name":"a_field_with_a_long_name","type":"long"}"#;
        let json = Json::parse(&format!(r#"{{"type":"record","fields":[{field},{field}]}}"#)).unwrap();
        let mut text = String::new();
        write_indented(&json, 0, &mut text);
        assert_eq!(
            text,
            format!("{{\n  \"type\": \"record\",\n  \"fields\": [\n    {field},\n    {field}\n  ]\n}}")
        );
    }
}
