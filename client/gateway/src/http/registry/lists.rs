//! Requests for lists. The nodes leave out the entries that the caller may not see.

use super::Call;
use super::documents;
use super::error::Result;
use super::parameters::{ALL_CONTEXTS, split_subject};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use strandline_client::schemas::{Deleted, RegisteredSchema, SchemaFilter, Version, code};

/// Maximum size of the schemas in one response. A gateway builds one such response at a time.
const MAX_LIST_BYTES: usize = 128 << 20;

fn deleted(call: &Call) -> Result<Deleted> {
    Ok(match (call.parameters.flag("deletedOnly")?, call.parameters.flag("deleted")?) {
        (true, _) => Deleted::Only,
        (false, true) => Deleted::With,
        (false, false) => Deleted::Without,
    })
}

/// Adds the parameters that all lists have.
fn narrowed(call: &Call, filter: SchemaFilter) -> Result<SchemaFilter> {
    Ok(call.parameters.window()?.on(filter).deleted(deleted(call)?))
}

pub(super) async fn subjects(call: Call) -> Result<Value> {
    let prefix = call.parameters.subject_prefix(ALL_CONTEXTS);
    let window = call.parameters.window()?;
    let filter = SchemaFilter::prefix(&prefix).deleted(deleted(&call)?);
    if !prefix.starts_with(ALL_CONTEXTS) || call.registry.contexts("").await?.len() == 1 {
        return Ok(call.registry.subjects(window.on(filter)).await?.into());
    }
    // Nodes list context by context, and Confluent's registry by the qualified name.
    let mut names = call.registry.subjects(filter).await?;
    names.sort();
    Ok(window.of(names).collect())
}

pub(super) async fn versions(call: Call) -> Result<Value> {
    let as_negative = call.parameters.flag("deletedAsNegative")?;
    let filter = narrowed(&call, SchemaFilter::subject(&call.parameters.subject()?))?;
    let filter = if as_negative { filter.deleted(Deleted::With) } else { filter };
    let sign = |row: &RegisteredSchema| if as_negative && row.deleted { -1 } else { 1 };
    Ok(call.registry.versions(filter).await?.iter().map(|row| sign(row) * i64::from(row.version)).collect())
}

pub(super) async fn referrers(call: Call) -> Result<Value> {
    let version = call.parameters.version()?.unwrap_or(Version::Latest);
    let window = call.parameters.window()?;
    let filter = SchemaFilter::referring_to(&call.parameters.subject()?, version).deleted(deleted(&call)?);
    let rows = call.registry.versions(filter).await?;
    Ok(window.of(distinct_ids(&rows)).map(|(_, id)| id).collect())
}

/// Returns the body, which is written row by row because it may be large.
pub(super) async fn schemas(call: Call) -> Result<String> {
    let parameters = &call.parameters;
    let window = call.parameters.window()?;
    let filter = SchemaFilter::prefix(&parameters.subject_prefix(""))
        .deleted(deleted(&call)?)
        .latest_only(parameters.flag("latestOnly")?)
        .max_bytes(MAX_LIST_BYTES);
    let rule_type = parameters.text("ruleType");
    let mut rows = call.registry.list(if rule_type.is_some() { filter } else { window.on(filter) }).await?;
    if let Some(rule_type) = rule_type {
        rows = window.of(rows.into_iter().filter(|row| has_rule(row, rule_type))).collect();
    }
    let mut body = String::from("[");
    for row in rows {
        if body.len() > 1 {
            body.push(',');
        }
        body.push_str(&documents::version(row, call.audience).to_string());
        tokio::task::coop::consume_budget().await;
    }
    Ok(body + "]")
}

fn has_rule(schema: &RegisteredSchema, rule_type: &str) -> bool {
    let rule_set = schema.content.rule_set.as_deref().map(documents::stored).unwrap_or_default();
    let lists = rule_set.as_object().into_iter().flat_map(|members| members.values());
    lists.filter_map(Value::as_array).flatten().any(|rule| rule["type"] == rule_type)
}

fn having_id(call: &Call) -> Result<SchemaFilter> {
    narrowed(call, SchemaFilter::id_in(&call.parameters.scope_of_id(), call.parameters.id()?))
}

pub(super) async fn subjects_of_id(call: Call) -> Result<Value> {
    Ok(call.registry.subjects(having_id(&call)?).await?.into())
}

pub(super) async fn versions_of_id(call: Call) -> Result<Value> {
    let rows = call.registry.versions(having_id(&call)?).await?;
    Ok(rows.iter().map(|row| json!({"subject": row.subject, "version": row.version})).collect())
}

/// An unknown guid has no ids, which is no error.
pub(super) async fn ids_of_guid(call: Call) -> Result<Value> {
    let Ok(guid) = call.parameters.guid().parse() else { return Ok(json!([])) };
    let rows = match call.registry.versions(SchemaFilter::guid(guid).deleted(Deleted::With)).await {
        Err(error) if error.registry_code() == Some(code::SCHEMA_NOT_FOUND) => Vec::new(),
        rows => rows?,
    };
    Ok(distinct_ids(&rows).into_iter().map(|(context, id)| json!({"context": context, "id": id})).collect())
}

/// The contexts and ids of versions, each once.
fn distinct_ids(rows: &[RegisteredSchema]) -> BTreeSet<(&str, u32)> {
    rows.iter().map(|row| (split_subject(&row.subject).0, row.id)).collect()
}

pub(super) async fn contexts(call: Call) -> Result<Value> {
    let prefix = call.parameters.text("contextPrefix").unwrap_or_default();
    let window = call.parameters.window()?;
    Ok(window.of(call.registry.contexts(prefix).await?).collect())
}
