//! `strandline export`.

use super::declaration::{Prefixes, parse_prefix};
use super::document::{Format, TableBuilder};
use super::state::{ClusterState, Section};
use super::{acls, groups, quotas, schemas, topics, users};
use crate::cli::Global;
use crate::commands::connect;
use crate::exit::{Exit, Failure};
use crate::output::Output;
use serde_json::json;
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use strandline_backup::is_ingest_topic;
use strandline_metadata::share::DEAD_LETTER_PREFIX;

const HEADING: &str = "# `strandline apply` makes a cluster match this file.\n";

/// Write the cluster's topics, queues, schemas, users, ACLs and quotas as a file for `strandline apply`
///
/// The file has the objects that you may describe. It has no records, offsets, passwords or ids of schemas;
/// `strandline cluster backup` saves those. For each user, it names a variable for the password.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
    strandline export > cluster.yaml
    strandline export shop.toml --prefix shop.

Exits with 8 if it has left out a kind of object that you may not list.")]
pub struct ExportArgs {
    /// A new file to write [default: standard output]
    file: Option<PathBuf>,
    /// Language of the file [default: by its ending, otherwise yaml]
    #[arg(long, value_name = "FORMAT")]
    format: Option<Format>,
    /// Only the objects whose names begin with this, which becomes one of the file's `prefixes`; may be repeated
    #[arg(long = "prefix", value_name = "PREFIX", value_parser = parse_prefix)]
    prefixes: Vec<String>,
}

pub async fn run(args: ExportArgs, global: &Global, out: Output) -> Result<(), Failure> {
    let path = args.file.as_deref().filter(|path| *path != Path::new("-"));
    let of_ending = path.and_then(Format::of_path);
    let format = args.format.or(of_ending).unwrap_or(Format::Yaml);
    if of_ending.is_some_and(|other| other != format) {
        return Err(Failure::usage("--format contradicts the file's ending, by which `apply` reads it"));
    }

    let mut sections = TableBuilder::default();
    sections.texts(
        "prefixes",
        args.prefixes.iter().map(|prefix| if prefix.is_empty() { "*" } else { prefix.as_str() }),
    );
    let selected = &Prefixes(if args.prefixes.is_empty() { vec![String::new()] } else { args.prefixes });
    let is_selected = |topic: &str| is_exported(topic, selected);

    let client = connect(global).await?;
    let cluster = &ClusterState::read(&client, &Section::ALL, &is_selected).await?;
    sections.list("topics", topics::export(cluster, &is_selected));
    sections.list("queues", groups::export_queues(cluster, selected));
    sections.list("groups", groups::export_groups(cluster, selected));
    sections.list("schemas", schemas::export(&cluster.registry, selected));
    sections.list("users", users::export(cluster, selected));
    sections.list("acls", acls::export(cluster, selected));
    sections.list("quotas", quotas::export(cluster, selected));
    let document = sections.build();

    let text =
        if args.format.is_none() && path.and_then(Path::extension).is_some_and(|ending| ending == "json") {
            format!("{:#}\n", json!(document))
        } else {
            format!("{HEADING}{}", format.write(&document))
        };
    match path {
        Some(path) => {
            let written = File::create_new(path).and_then(|mut file| file.write_all(text.as_bytes()));
            written.map_err(|error| Failure::file("create", path, &error))?;
            let name = path.display().to_string();
            out.show(&json!({ "file": name }), || format!("wrote {name}"))?;
        }
        None => out.show(&document, || text)?,
    }

    let denied = cluster.unread.iter().filter(|(_, error)| error.is_access_denied());
    let lacks: Vec<String> =
        denied.map(|(section, error)| format!("the export has no {}: {error}", section.name())).collect();
    if lacks.is_empty() { Ok(()) } else { Err(Failure::new(Exit::Warning, lacks.join("\n"))) }
}

/// Whether a topic belongs into the file. `dlq.GROUP` goes with its group.
fn is_exported(topic: &str, selected: &Prefixes) -> bool {
    let is_for_selected_group =
        topic.strip_prefix(DEAD_LETTER_PREFIX).is_some_and(|group| selected.cover(group));
    (selected.cover(topic) || is_for_selected_group) && !is_ingest_topic(topic)
}
