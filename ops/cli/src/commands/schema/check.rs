//! `strandline schema check`.

use super::connect;
use super::file::{self, SchemaArgs};
use crate::cli::Global;
use crate::exit::{Exit, Failure};
use crate::output::Output;
use serde_json::json;
use std::path::{Path, PathBuf};
use strandline_client::schemas::{
    Compatibility, CompatibilityPolicy, SchemaContent, SchemaFilter, SchemaType, Version, code,
};
use strandline_schema::{Import, Policy, Schema, SchemaError};

/// Check that a schema is valid and compatible, without registering it
///
/// With a subject, the cluster judges the schema as it would judge a registration. Without one, no cluster is
/// needed: the file is checked, and compared with the files of --against.
#[derive(Debug, clap::Args)]
#[command(
    allow_missing_positional = true,
    disable_version_flag = true,
    after_help = "\
Examples:
    strandline schema check orders-value order.avsc
    strandline schema check orders-value order.avsc --version 3
    strandline schema check order.proto --import money.proto=types/money.proto
    strandline schema check v3.avsc --against v1.avsc --against v2.avsc --compatibility full-transitive
    git show main:order.avsc | strandline schema check order.avsc --against -

Exits with 0 if the schema is compatible, with 8 if it is not, and with 2 if it is invalid."
)]
#[command(group = clap::ArgGroup::new("registry").multiple(true).requires("subject")
    .args(["version", "references", "properties", "normalize"]))]
pub struct CheckArgs {
    /// Subject to compare with
    #[arg(conflicts_with_all = ["against", "imports", "compatibility", "policy"])]
    subject: Option<String>,
    #[command(flatten)]
    schema: SchemaArgs,
    /// Compare only with this version of the subject: a number or latest
    #[arg(long, value_name = "VERSION")]
    version: Option<Version>,
    /// File with an earlier version of the same type; may be repeated, the oldest first
    #[arg(long, value_name = "FILE")]
    against: Vec<PathBuf>,
    /// Level for --against; one that is not transitive compares with the last file only [default:
    /// backward-transitive]
    #[arg(long, value_name = "LEVEL", requires = "against")]
    compatibility: Option<Compatibility>,
    /// Policy for --against with JSON Schema: strict or lenient [default: strict]
    #[arg(long, value_name = "POLICY", requires = "against")]
    policy: Option<CompatibilityPolicy>,
    /// Without a subject: accept what a subject with validateNewSchemas=false accepts
    #[arg(long, conflicts_with = "subject")]
    no_validate_new_schemas: bool,
    /// File that the checked files use, in place of --reference; may be repeated, dependencies first
    #[arg(long = "import", value_name = "NAME=FILE", value_parser = parse_import)]
    imports: Vec<(String, PathBuf)>,
}

fn parse_import(text: &str) -> Result<(String, PathBuf), String> {
    let parts = text.rsplit_once('=').filter(|(name, file)| !name.is_empty() && !file.is_empty());
    parts
        .map(|(name, file)| (name.to_owned(), file.into()))
        .ok_or_else(|| format!("`{text}` is not NAME=FILE"))
}

/// The result for a valid schema.
pub struct Verdict {
    /// The version it was compared with, and by which level. `None` if there was nothing.
    compared: Option<(String, Compatibility)>,
    pub problems: Vec<String>,
}

pub async fn run(args: &CheckArgs, global: &Global, out: Output) -> Result<(), Failure> {
    let content = args.schema.content().await?;
    let Verdict { compared, problems } = match &args.subject {
        Some(subject) => with_subject(args, subject, &content, global, out).await?,
        None => with_files(args, &content).await?,
    };
    let name = file::name(&args.schema.file);
    let kind = content.kind;
    let document = json!({
        "compatible": problems.is_empty(), "type": kind.as_str(), "problems": problems,
        "compatibility": compared.as_ref().map(|(_, level)| level.as_str()),
    });
    let Some((other, level)) = compared else {
        return out.show(&document, || format!("{name} is a valid {kind} schema"));
    };
    if problems.is_empty() {
        return out.show(&document, || format!("{name} is compatible with {other} ({level})"));
    }
    // The exit code must not depend on a reader of the output, such as `head`.
    let _ = out.show(&document, || problems.join("\n"));
    Err(Failure::new(Exit::Warning, format_args!("{name} is not compatible with {other} ({level})")))
}

async fn with_subject(
    args: &CheckArgs,
    subject: &str,
    content: &SchemaContent,
    global: &Global,
    out: Output,
) -> Result<Verdict, Failure> {
    let schemas = connect(global).await?.schemas();
    let check = schemas.check(subject, content, args.version, args.schema.normalize()).await?;
    match schemas.versions(SchemaFilter::subject(subject).limit(Some(1))).await {
        Err(error) if error.registry_code() == Some(code::SUBJECT_NOT_FOUND) && check.is_compatible() => {
            // Every schema is compatible with a new subject, so this mistake would always pass.
            if Path::new(subject).is_file() && Path::new(subject) != args.schema.file {
                return Err(Failure::usage(format_args!(
                    "{subject} is a file, and no subject has this name"
                ))
                .hint("to compare two files, run `strandline schema check NEW --against OLD`"));
            }
            out.remark(&format!(
                "note: subject {subject} has no versions yet, so it accepts any valid schema"
            ));
            return Ok(Verdict { compared: None, problems: Vec::new() });
        }
        Err(error) if error.registry_code().is_none() => return Err(error.into()),
        _ => {}
    }
    let other =
        args.version.map_or_else(|| subject.to_owned(), |version| format!("version {version} of {subject}"));
    Ok(Verdict { compared: Some((other, check.level)), problems: check.problems })
}

async fn with_files(args: &CheckArgs, content: &SchemaContent) -> Result<Verdict, Failure> {
    let mut imports = Vec::new();
    for (name, path) in &args.imports {
        imports.push(Import { name: name.clone(), text: file::read(path).await? });
    }
    let new = parse(content.kind, &content.text, &imports, &args.schema.file)?;
    if !args.no_validate_new_schemas {
        new.check_new().map_err(|error| {
            invalid(content.kind, &args.schema.file, &error).hint("--no-validate-new-schemas accepts it")
        })?;
    }
    let mut earlier = Vec::new();
    for path in &args.against {
        earlier.push((file::name(path), parse(content.kind, &file::read(path).await?, &imports, path)?));
    }
    let level = args.compatibility.unwrap_or(Compatibility::BackwardTransitive);
    let policy =
        if args.policy == Some(CompatibilityPolicy::Lenient) { Policy::Lenient } else { Policy::Strict };
    Ok(compare(&file::name(&args.schema.file), &new, &earlier, level, policy))
}

fn parse(kind: SchemaType, text: &str, imports: &[Import], path: &Path) -> Result<Schema, Failure> {
    let parsed = kind.as_str().parse().and_then(|kind| Schema::parse(kind, text, imports));
    parsed.map_err(|error| invalid(kind, path, &error))
}

fn invalid(kind: SchemaType, path: &Path, error: &SchemaError) -> Failure {
    Failure::usage(format_args!("{} is not a valid {kind} schema: {error}", file::name(path)))
}

/// Compares `new` with named earlier versions, of which the last is the latest.
pub fn compare(
    name: &str,
    new: &Schema,
    earlier: &[(String, Schema)],
    level: Compatibility,
    policy: Policy,
) -> Verdict {
    use Compatibility::{Backward, BackwardTransitive, Forward, ForwardTransitive, Full, None};
    let reads_old = !matches!(level, None | Forward | ForwardTransitive);
    let is_read_by_old = !matches!(level, None | Backward | BackwardTransitive);
    let earlier = match level {
        Backward | Forward | Full => &earlier[earlier.len().saturating_sub(1)..],
        _ => earlier,
    };
    let mut problems = Vec::new();
    for (old_name, old) in earlier {
        let new = (name, new);
        let old = (old_name.as_str(), old);
        for (applies, reader, writer) in [(reads_old, new, old), (is_read_by_old, old, new)] {
            let found = if applies { reader.1.problems_reading(writer.1, policy) } else { Vec::new() };
            problems.extend(
                found.iter().map(|why| format!("{} cannot read data of {}: {why}", reader.0, writer.0)),
            );
        }
    }
    let names: Vec<&str> = earlier.iter().map(|(name, _)| name.as_str()).collect();
    Verdict { compared: (!names.is_empty()).then(|| (names.join(", "), level)), problems }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_level_compares_in_its_directions_and_with_its_versions() {
        let avro =
            |name: &str| parse(SchemaType::Avro, &format!("\"{name}\""), &[], Path::new(name)).unwrap();
        // A long reads an int, and a double reads a long.
        let earlier = ["double", "int"].map(|name| (name.to_owned(), avro(name)));
        let backward = "long cannot read data of double";
        let forward = "int cannot read data of long";
        for (level, expected) in [
            (Compatibility::None, &[][..]),
            (Compatibility::Backward, &[]),
            (Compatibility::BackwardTransitive, &[backward]),
            (Compatibility::Forward, &[forward]),
            (Compatibility::ForwardTransitive, &[forward]),
            (Compatibility::Full, &[forward]),
            (Compatibility::FullTransitive, &[backward, forward]),
        ] {
            let problems = compare("long", &avro("long"), &earlier, level, Policy::Strict).problems;
            let found: Vec<&str> = problems.iter().filter_map(|problem| problem.split(':').next()).collect();
            assert_eq!(found, expected, "{level}");
        }
    }
}
