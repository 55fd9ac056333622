//! `strandline export`.

use super::declaration::{Prefixes, parse_prefix};
use super::document::{Format, TableBuilder};
use super::settings::Settings;
use super::state::{ClusterState, Section, TopicDetail};
use super::{acls, groups, hidden, quotas, roles, schemas, topics, users};
use crate::cli::Global;
use crate::commands::connect;
use crate::commands::preview::replica_range;
use crate::commands::watch::count;
use crate::exit::{Exit, Failure};
use crate::output::Output;
use serde_json::json;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use strandline_backup::is_ingest_topic;
use strandline_client::{AclOperation, Admin, HiddenKinds, Permission, ResourceType};
use strandline_metadata::share::{DEAD_LETTER_PREFIX, DEAD_LETTER_TOPIC};

const HEADING: &str = "# `strandline apply` makes a cluster match this file.\n";
/// Most objects that one line of a message names.
const NAMED_MAX: usize = 20;

/// Write the cluster's settings, topics, queues, schemas, users, roles, ACLs and quotas as a file for `strandline apply`
///
/// The file has the objects that you may describe. It has no records, offsets, passwords or ids of schemas;
/// `strandline cluster backup` saves those. For each user, it names a variable for the password.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
    strandline export > cluster.yaml
    strandline export shop.toml --prefix shop.

A topic has the defaults under `inherited` that it would not get by itself in a new cluster. With --prefix, \
these include the cluster's settings, which the file then lacks.

Exits with 8, and names what is missing, if you may not read something or the file cannot express it.")]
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
    let covered = if args.prefixes.is_empty() { vec![String::new()] } else { args.prefixes };
    let selected = &Prefixes { covered, exempt: Vec::new() };
    let is_selected = |topic: &str| is_exported(topic, selected);
    let detail = |topic: &str| if is_selected(topic) { TopicDetail::Inherited } else { TopicDetail::Listed };

    let client = connect(global).await?;
    let admin = &client.admin();
    let mut cluster = ClusterState::read(&client, &Section::ALL, &detail).await?;
    let hidden = hidden::kinds(admin, &cluster).await?;
    cluster.find_hidden_groups(admin, groups::selected_queues(&cluster, selected)).await?;
    if hidden.subject_settings || is_denied(&cluster, Section::Acls) {
        let subjects = cluster.registry.subjects().filter(|name| selected.cover(name)).cloned().collect();
        cluster.find_hidden_scopes(admin, subjects).await?;
    }
    let cluster = &cluster;
    let omissions = omissions(admin, cluster, hidden, selected).await?;

    // The file of one team must not set the defaults of all others.
    let settings = if selected.cover_everything() { cluster.settings.clone() } else { Settings::new() };
    sections.table("cluster_settings", settings.clone());
    sections.list("topics", topics::export(cluster, &settings, &is_selected));
    sections.list("queues", groups::export_queues(cluster, selected));
    sections.list("groups", groups::export_groups(cluster, selected));
    sections.list("schemas", schemas::export(cluster, selected));
    sections.list("users", users::export(cluster, selected));
    sections.list("roles", roles::export(cluster, selected));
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

    if let Some(context) = foreign_context(cluster, selected) {
        out.remark(&format!(
            "note: the subjects inherit settings from context {context}, which is outside the prefixes"
        ));
    }
    if omissions.is_empty() { Ok(()) } else { Err(Failure::new(Exit::Warning, omissions.join("\n"))) }
}

/// Whether the user may not list a section. Without the ACLs, it also cannot learn which lists are incomplete.
fn is_denied(cluster: &ClusterState, section: Section) -> bool {
    cluster.unread.iter().any(|(unread, error)| *unread == section && error.is_access_denied())
}

/// Returns a line for each way in which a cluster made from the export would differ.
async fn omissions(
    admin: &Admin,
    cluster: &ClusterState,
    hidden: HiddenKinds,
    selected: &Prefixes,
) -> Result<Vec<String>, Failure> {
    let mut lines = Vec::new();
    for (section, error) in cluster.unread.iter().filter(|(_, error)| error.is_access_denied()) {
        let contexts = if *section == Section::ClusterSettings { " and of contexts" } else { "" };
        lines.push(format!("the export has no {}{contexts}: {error}", section.name()));
    }
    if is_denied(cluster, Section::Acls) {
        lines.push(
            "the export may lack topics, queues, settings of groups, subjects and settings of subjects: only a user \
             who may describe the cluster learns whether any are hidden"
                .to_owned(),
        );
    }
    for objects in hidden::within(admin, cluster, hidden, selected).await? {
        lines.push(format!("the export may lack {objects}"));
    }
    for (resource, what, noun) in [
        (ResourceType::Topic, "the inherited settings of ", "topic"),
        (ResourceType::Group, "", "queue"),
        (ResourceType::Subject, "the settings of ", "subject"),
    ] {
        let objects = cluster.hidden_settings.iter().filter(|(kind, _)| *kind == resource);
        if let Some(named) = name_some(noun, objects.map(|(_, name)| name)) {
            lines.push(format!("the export lacks {what}{named}, because you lack describe-configs"));
        }
    }

    let mut queues = groups::selected_queues(cluster, selected);
    queues.retain(|queue| !cluster.hides_settings(ResourceType::Group, queue));
    if hidden.queue_topics && !queues.is_empty() {
        lines.push("the export's queues may read more topics, on which you lack describe".to_owned());
    }
    if let Some(named) =
        name_some("dead-letter topic", hidden_letter_topics(admin, cluster, &queues).await?.iter())
    {
        lines.push(format!("the export lacks {named}, because you lack describe"));
    }
    if let Some(named) =
        name_some("subject", schemas::with_hidden_references(&cluster.registry, selected).iter())
    {
        lines.push(format!(
            "the export lacks {named}, because of references to subjects that you may not describe"
        ));
    }
    for (name, topic) in cluster.topics.iter().filter(|(name, _)| is_exported(name, selected)) {
        if topic.replicas_min != topic.replicas_max {
            let range = replica_range(topic.replicas_min as usize, topic.replicas_max as usize);
            let number = topic.replicas_max;
            lines.push(format!(
                "the partitions of topic {name} have {range} replicas; the export gives {number} to all"
            ));
        }
    }
    Ok(lines)
}

/// Returns the dead-letter topics that go with these queues, and that the user may not describe.
async fn hidden_letter_topics(
    admin: &Admin,
    cluster: &ClusterState,
    queues: &BTreeSet<String>,
) -> Result<Vec<String>, Failure> {
    let named = queues.iter().filter_map(|queue| cluster.group_settings.get(queue)?.get(DEAD_LETTER_TOPIC));
    let unseen: BTreeSet<&String> =
        named.filter(|name| !name.is_empty() && !cluster.topics.contains_key(*name)).collect();
    let wanted: Vec<Permission> = unseen
        .iter()
        .map(|name| Permission::new(AclOperation::Describe, ResourceType::Topic, name))
        .collect();
    let missing = admin.missing_permissions(&wanted).await?.unwrap_or_default();
    Ok(missing.into_iter().map(|permission| permission.name).collect())
}

/// Returns a text such as "2 topics (a, b)"; `None` without names.
fn name_some<'a>(noun: &str, names: impl Iterator<Item = &'a String>) -> Option<String> {
    let mut names: Vec<&str> = names.map(String::as_str).collect();
    let total = names.len();
    if total > NAMED_MAX {
        names.truncate(NAMED_MAX);
        names.push("…");
    }
    (total > 0).then(|| format!("{} ({})", count(total, noun), names.join(", ")))
}

/// Returns a context that the file lacks, and from which one of its subjects inherits settings.
fn foreign_context(cluster: &ClusterState, selected: &Prefixes) -> Option<String> {
    let subjects = cluster.registry.subjects().filter(|name| selected.cover(name));
    subjects
        .flat_map(|name| cluster.registry.configured_contexts(name))
        .find(|context| !selected.cover(context))
}

/// Whether a topic belongs into the file. `dlq.GROUP` goes with its group.
fn is_exported(topic: &str, selected: &Prefixes) -> bool {
    let is_for_selected_group =
        topic.strip_prefix(DEAD_LETTER_PREFIX).is_some_and(|group| selected.cover(group));
    (selected.cover(topic) || is_for_selected_group) && !is_ingest_topic(topic)
}
