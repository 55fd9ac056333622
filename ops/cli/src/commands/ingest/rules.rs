//! `strandline ingest rules`: shows, tries and changes the rules that all gateways of a cluster share.

use crate::cli::Global;
use crate::commands::connect;
use crate::exit::{Exit, Failure};
use crate::output::{Output, grouped, time_of_ms};
use crate::table::{facts, list, table};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::Read;
use std::path::PathBuf;
use strandline_client::Client;
use strandline_ingest::cluster_rules::dry_run::{self, Effect, Report};
use strandline_ingest::cluster_rules::{
    Change, Draft, History, Proposal, RulesError, RulesTopic, changes, losses,
};
use strandline_input::decode;

/// Maximum number of bytes that are read from a file. It is beyond what the rules may have.
const MAX_FILE_BYTES: u64 = 4 << 20;
/// Maximum length of a value or an event in text for people, in characters.
const MAX_SHOWN_CHARS: usize = 200;

/// Show, try and change the rules for events, which all gateways share
#[derive(Debug, clap::Subcommand)]
pub enum RulesCommand {
    /// Print the rules as TOML
    #[command(after_help = "\
Examples:
    strandline ingest rules show > rules.toml
    strandline ingest rules show --revision 3 --json")]
    Show {
        /// An earlier revision; 0 is the defaults
        #[arg(long, value_name = "NUMBER")]
        revision: Option<u64>,
    },
    /// List the revisions, newest first
    #[command(after_help = "Example:\n    strandline ingest rules history --limit 5")]
    History {
        /// Maximum number of revisions
        #[arg(long, value_name = "COUNT", default_value_t = 50)]
        limit: usize,
    },
    /// Show what other rules would make of the newest events, and change nothing
    #[command(after_help = "\
Example:
    strandline ingest rules try rules.toml

The current and the new rules are compared on the newest 1 000 accepted and 1 000 rejected events.

The effect of id_headers, of a tenant's users and of quotas is not shown, and schemas are not tried
on the records of other topics. The report also lists the losses that `revert` cannot undo: deleted
webhooks with their undelivered messages, and a shorter retention.

Needs Read on ingest.rules, ingest.events and ingest.rejected, and on ingest.webhooks to count the
messages.")]
    Try(FileArgs),
    /// Make the rules in a file the newest revision
    #[command(after_help = "\
Examples:
    strandline ingest rules set rules.toml --base 3 --comment 'amounts have a decimal comma'
    strandline ingest rules set tenants.toml --merge

Events that were counted stay as they are. An event to which the new rules give another identity counts again if
it is sent again; `strandline ingest rules try` shows how many would.

Comments in the file are not kept. The revision is written directly to the topic, so no gateway
verifies its author.

Needs Read and Write on ingest.rules, and Create for the first change.")]
    Set {
        #[command(flatten)]
        file: FileArgs,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Make the rules of an earlier revision the newest revision
    #[command(after_help = "Example:\n    strandline ingest rules revert 2")]
    Revert {
        /// The revision; 0 is the defaults
        revision: u64,
        #[command(flatten)]
        change: ChangeArgs,
    },
}

#[derive(Debug, clap::Args)]
pub struct FileArgs {
    /// The rules as TOML or JSON, or the file of a gateway (--ingest-config); - for standard input
    file: PathBuf,
    /// Keep the keys that the file lacks; otherwise they get their defaults. Tables such as `[webhooks.NAME]` are merged, but a list is replaced
    #[arg(long)]
    merge: bool,
}

#[derive(Debug, clap::Args)]
pub struct ChangeArgs {
    /// Refuse the change unless this revision is the newest
    #[arg(long, value_name = "NUMBER")]
    base: Option<u64>,
    /// The reason for the change, in one line
    #[arg(long, value_name = "TEXT")]
    comment: Option<String>,
    /// Only show the effect on the newest events, as `try` does
    #[arg(long)]
    dry_run: bool,
}

pub async fn run(command: RulesCommand, global: &Global, out: Output) -> Result<(), Failure> {
    match command {
        RulesCommand::Show { revision } => show(read(global).await?.1.history(), revision, out),
        RulesCommand::History { limit } => history(read(global).await?.1.history(), limit, out),
        RulesCommand::Try(file) => {
            let draft = file.draft()?;
            let (client, topic) = read(global).await?;
            try_out(&client, &topic, draft, None, out).await
        }
        RulesCommand::Set { file, change } => {
            let draft = file.draft()?;
            let (client, topic) = read(global).await?;
            apply(&client, topic, draft, change, out).await
        }
        RulesCommand::Revert { revision, mut change } => {
            let (client, topic) = read(global).await?;
            let draft = topic.history().document(existing(topic.history(), revision)?).into();
            change.comment.get_or_insert_with(|| format!("back to revision {revision}"));
            apply(&client, topic, draft, change, out).await
        }
    }
}

async fn try_out(
    client: &Client,
    topic: &RulesTopic,
    draft: Draft,
    base: Option<u64>,
    out: Output,
) -> Result<(), Failure> {
    let newest = topic.history().newest();
    if let Some(base) = base.filter(|base| *base != newest) {
        return Err(RulesError::Conflict { base, newest }.into());
    }
    let current = topic.history().document(newest);
    let new = draft.apply(&current).map_err(RulesError::Invalid)?;
    let report = dry_run::run(client, current, new).await?;
    let mut document = json!(report);
    document["base"] = newest.into();
    out.show(&document, || describe_report(&report))
}

async fn read(global: &Global) -> Result<(Client, RulesTopic), Failure> {
    let client = connect(global).await?;
    let mut topic = RulesTopic::new(client.clone());
    topic.catch_up().await?;
    Ok((client, topic))
}

impl FileArgs {
    fn draft(&self) -> Result<Draft, Failure> {
        let unreadable = |error| Failure::file("read", &self.file, &error);
        let input: Box<dyn Read> = match self.file.as_os_str() == "-" {
            true => Box::new(std::io::stdin()),
            false => Box::new(std::fs::File::open(&self.file).map_err(unreadable)?),
        };
        let mut bytes = Vec::new();
        input.take(MAX_FILE_BYTES).read_to_end(&mut bytes).map_err(unreadable)?;
        let invalid = |why: String| Failure::usage(format_args!("{}: {why}", self.file.display()));
        let text = decode(&bytes.into(), None).map_err(invalid)?;
        Draft::parse(&String::from_utf8_lossy(&text), self.merge).map_err(invalid)
    }
}

fn existing(history: &History, number: u64) -> Result<u64, Failure> {
    if number <= history.newest() {
        return Ok(number);
    }
    let message = format!("the rules have no revision {number}; the newest is {}", history.newest());
    Err(Failure::new(Exit::NotFound, message).hint("`strandline ingest rules history` lists the revisions"))
}

fn changes_of(history: &History, number: u64) -> Vec<Change> {
    changes(&history.document(number.saturating_sub(1)), &history.document(number))
}

fn summary(history: &History, number: u64) -> Value {
    let revision = history.get(number);
    json!({
        "revision": number,
        "author": revision.map(|revision| &revision.author),
        "comment": revision.map(|revision| &revision.comment),
        "time_ms": revision.map(|revision| revision.time_ms),
        "imported": revision.is_some_and(|revision| revision.is_import),
        "changes": changes_of(history, number),
    })
}

fn show(history: &History, number: Option<u64>, out: Output) -> Result<(), Failure> {
    let number = existing(history, number.unwrap_or(history.newest()))?;
    out.remark(&match history.get(number) {
        Some(revision) => {
            format!("revision {number} by {}, {}", revision.author, time_of_ms(revision.time_ms))
        }
        None => "revision 0: the defaults".to_owned(),
    });
    let document = history.document(number);
    let mut whole = summary(history, number);
    whole["document"] = json!(document);
    out.show(&whole, || document.to_text())
}

fn history(history: &History, limit: usize, out: Output) -> Result<(), Failure> {
    let chosen = || history.revisions().iter().rev().take(limit);
    let revisions: Vec<Value> = chosen().map(|revision| summary(history, revision.number)).collect();
    out.show(&json!({ "revisions": revisions, "more": history.revisions().len() > limit }), || {
        if history.newest() == 0 {
            return "the cluster has no revisions; the defaults apply".to_owned();
        }
        let rows = chosen().map(|revision| {
            let keys = changes_of(history, revision.number).into_iter().map(|change| change.key);
            [
                revision.number.to_string(),
                time_of_ms(revision.time_ms),
                revision.author.clone(),
                shown(&list(keys)),
                revision.comment.clone(),
            ]
        });
        table(["revision", "time", "author", "changed", "comment"], rows)
    })
}

async fn apply(
    client: &Client,
    mut topic: RulesTopic,
    draft: Draft,
    change: ChangeArgs,
    out: Output,
) -> Result<(), Failure> {
    if change.dry_run {
        return try_out(client, &topic, draft, change.base, out).await;
    }
    let principal = client.admin().who_am_i().await?.principal;
    let author = match principal.strip_prefix("User:").unwrap_or(&principal) {
        "ANONYMOUS" => "anonymous".to_owned(),
        user => user.to_owned(),
    };
    // The messages of a deleted webhook can be counted only before the change.
    let current = topic.history().document(topic.history().newest());
    let losses = match draft.apply(&current) {
        Ok(new) => losses(client, &current, &new).await,
        // The change itself reports the error.
        Err(_) => Vec::new(),
    };
    let proposal = Proposal { draft, base: change.base, author, comment: change.comment.unwrap_or_default() };
    let (revision, is_new) = topic.change(&proposal).await?;
    let number = revision.number;
    let mut document = summary(topic.history(), number);
    document["created"] = is_new.into();
    document["losses"] = json!(losses);
    out.show(&document, || match is_new {
        true => {
            format!(
                "{}revision {number} is in force",
                describe_changes(&changes_of(topic.history(), number), &losses)
            )
        }
        false => format!("nothing changed: revision {number} has these rules"),
    })
}

/// One line for each key, and for each deletion.
fn describe_changes(changes: &[Change], losses: &[String]) -> String {
    let value =
        |value: &Value| if value.is_null() { "not set".to_owned() } else { shown(&value.to_string()) };
    let line = |change: &Change| {
        format!("{}: {} -> {}\n", shown(&change.key), value(&change.before), value(&change.after))
    };
    changes.iter().map(line).chain(losses.iter().map(|loss| format!("{loss}\n"))).collect()
}

fn describe_report(report: &Report) -> String {
    let fields = report.fields.iter().map(|(field, count)| format!("{field} {}", grouped(*count)));
    let fields = if report.fields.is_empty() {
        String::new()
    } else {
        format!(" ({})", fields.collect::<Vec<_>>().join(", "))
    };
    let partial = if report.partial { " (some partitions did not respond in time)" } else { "" };
    let mut text = describe_changes(&report.changes, &report.losses);
    text += &facts([
        ("events tried", format!("{}{partial}", grouped(report.events))),
        ("unchanged", grouped(report.unchanged)),
        ("changed", format!("{}{fields}", grouped(report.changed))),
        ("new identity", format!("{} (would count again if sent again)", grouped(report.new_identity))),
        ("newly rejected", grouped(report.newly_rejected)),
        ("newly accepted", grouped(report.newly_accepted)),
    ]);
    for example in &report.examples {
        let effect = match example.effect {
            Effect::Changed => "changed",
            Effect::NewlyRejected => "newly rejected",
            Effect::NewlyAccepted => "newly accepted",
        };
        let before = differing(&example.before, &example.after);
        let after = differing(&example.after, &example.before);
        let original = shown(&example.original);
        text = format!("{}\n\n{effect}: {original}\n  now:  {before}\n  then: {after}", text.trim_end());
    }
    text
}

/// The fields of `one` that `other` does not have with the same value.
fn differing(one: &BTreeMap<&str, String>, other: &BTreeMap<&str, String>) -> String {
    let fields = one.iter().filter(|(field, value)| other.get(*field) != Some(*value));
    let fields = fields.map(|(field, value)| match *field {
        "reason" => format!("rejected, {}", shown(value)),
        "id" => format!("id {value:.12}"),
        _ => format!("{field} {}", shown(value)),
    });
    fields.collect::<Vec<_>>().join(", ")
}

/// Text of users as one short line that cannot control the terminal.
fn shown(text: &str) -> String {
    let mut characters = text.chars().map(|c| if c.is_control() { ' ' } else { c });
    let short: String = characters.by_ref().take(MAX_SHOWN_CHARS).collect();
    if characters.next().is_some() { format!("{short}…") } else { short }
}

impl From<RulesError> for Failure {
    fn from(error: RulesError) -> Self {
        match error {
            RulesError::Cluster(error) => error.into(),
            RulesError::Invalid(_) => Failure::usage(error),
            RulesError::Conflict { .. } => Failure::new(Exit::Refused, error)
                .hint("`strandline ingest rules history` shows what was changed meanwhile"),
            RulesError::Unconfirmed(_) => Failure::new(Exit::OutcomeUnknown, error)
                .hint("`strandline ingest rules history` shows whether it does"),
            RulesError::Unavailable(_) => Failure::new(Exit::Failure, error),
        }
    }
}
