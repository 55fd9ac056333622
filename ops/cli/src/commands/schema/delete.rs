//! `strandline schema delete`.

use super::{connect, context_of};
use crate::cli::Global;
use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::table::{or_dash, table};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use strandline_client::schemas::{Deleted, RegisteredSchema, SchemaFilter, Schemas, Version};
use strandline_client::shell;

/// Mark the versions of a subject as deleted, or remove those that are marked
///
/// Marked versions leave lists and compatibility checks, but records with their ids can still be decoded.
/// --permanent removes marked versions. It shows which ids would be lost, and acts only with --yes.
#[derive(Debug, clap::Args)]
#[command(
    disable_version_flag = true,
    after_help = "\
Examples:
    strandline schema delete orders-value --version 3
    strandline schema delete orders-value
    strandline schema delete orders-value --permanent           shows what would be lost
    strandline schema delete orders-value --permanent --yes"
)]
pub struct DeleteArgs {
    /// Name of the subject
    subject: String,
    /// Only this version: a number or latest; by default all
    #[arg(long, value_name = "VERSION")]
    version: Option<Version>,
    /// Remove versions that are marked as deleted; this cannot be undone
    #[arg(long)]
    permanent: bool,
    /// Accept the loss that --permanent has shown
    #[arg(long, requires = "permanent")]
    yes: bool,
    /// Only show the versions that are selected
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
}

pub async fn run(args: &DeleteArgs, global: &Global, out: Output) -> Result<(), Failure> {
    let schemas = connect(global).await?.schemas();
    let all = schemas.versions(SchemaFilter::subject(&args.subject).deleted(Deleted::With)).await?;
    refuse_alias(&args.subject, &all)?;
    let selected = select(args, all)?;
    // "latest" may change. Only what is shown must go.
    let subject = selected[0].subject.as_str();
    let version = args.version.map(|_| Version::Number(selected[0].version));
    let lost = if args.permanent { lost_ids(&selected, &schemas).await? } else { BTreeSet::new() };
    let acts = !args.dry_run && (args.yes || !args.permanent);
    let numbers = match acts {
        true => schemas.delete(subject, version, args.permanent).await?,
        false => selected.iter().map(|version| version.version).collect(),
    };
    // A version that was registered a moment ago has no known id.
    let id_of = |number: u32| selected.iter().find(|known| known.version == number).map(|known| known.id);
    let versions: Vec<Value> = numbers.iter().map(|n| json!({ "version": n, "id": id_of(*n) })).collect();
    let document = json!({
        "subject": subject, "versions": versions, "permanent": args.permanent, "deleted": acts, "lost_ids": lost,
    });
    out.show(&document, || {
        let rows = numbers.iter().map(|number| {
            let id = id_of(*number);
            let records = match id.is_some_and(|id| lost.contains(&id)) {
                true => "can no longer be decoded",
                false => "can still be decoded",
            };
            [number.to_string(), or_dash(id), records.to_owned()]
        });
        let heading = match (acts, args.permanent) {
            (true, false) => format!("marked these versions of {subject} as deleted"),
            (true, true) => format!("removed these versions of {subject}"),
            (false, false) => format!("would mark these versions of {subject} as deleted"),
            (false, true) => format!("would remove these versions of {subject}"),
        };
        format!("{heading}:\n{}", table(["version", "id", "records"], rows))
    })?;
    match acts || args.dry_run {
        true => Ok(()),
        false => Err(Failure::usage("--permanent cannot be undone; nothing was removed")
            .hint("to accept that, repeat the command with --yes")),
    }
}

/// Fails if `name` has led to the versions of another subject. The nodes refuse to delete through an alias, too.
fn refuse_alias(name: &str, versions: &[RegisteredSchema]) -> Result<(), Failure> {
    let is_named = |subject: &str| name == subject || name.strip_prefix(":.:") == Some(subject);
    match versions.iter().map(|version| &version.subject).find(|subject| !is_named(subject)) {
        Some(target) => Err(Failure::new(Exit::Refused, format_args!("{name} is an alias of {target}"))
            .hint(format_args!("nothing was deleted; name {target} to delete its versions"))),
        None => Ok(()),
    }
}

/// Returns the versions that the command deletes, which are at least one.
fn select(args: &DeleteArgs, mut versions: Vec<RegisteredSchema>) -> Result<Vec<RegisteredSchema>, Failure> {
    let what = match args.version {
        Some(version) => format!("version {version} of {}", args.subject),
        None => format!("subject {}", args.subject),
    };
    if let Some(Version::Number(number)) = args.version {
        versions.retain(|version| version.version == number);
    }
    if versions.is_empty() {
        return Err(Failure::new(Exit::NotFound, format_args!("{what} does not exist")).hint(format_args!(
            "`strandline schema describe {}` lists the versions",
            shell::operand(&args.subject)
        )));
    }
    if !args.permanent {
        versions.retain(|version| !version.deleted);
    }
    if args.version == Some(Version::Latest) {
        versions = versions.pop().into_iter().collect();
    }
    if versions.is_empty() {
        return Err(Failure::new(Exit::NotFound, format_args!("{what} is already marked as deleted"))
            .hint("--permanent removes it"));
    }
    if args.permanent && versions.iter().any(|version| !version.deleted) {
        return Err(Failure::new(Exit::Refused, format_args!("{what} is not marked as deleted"))
            .hint("run the command without --permanent first"));
    }
    Ok(versions)
}

/// Returns the ids that no other version has, as far as the user may see them.
async fn lost_ids(selected: &[RegisteredSchema], schemas: &Schemas) -> Result<BTreeSet<u32>, Failure> {
    let subject = selected[0].subject.as_str();
    let numbers: BTreeSet<u32> = selected.iter().map(|version| version.version).collect();
    let mut lost = BTreeSet::new();
    for id in selected.iter().map(|version| version.id) {
        let uses =
            schemas.versions(SchemaFilter::id_in(context_of(subject), id).deleted(Deleted::With)).await?;
        if uses.iter().all(|other| other.subject == subject && numbers.contains(&other.version)) {
            lost.insert(id);
        }
    }
    Ok(lost)
}
