//! `strandline dlq`: dead letters, the events that the ingest pipeline could not store.

use super::{connect, queue};
use crate::cli::Global;
use crate::exit::{Exit, Failure};
use crate::output::{Output, grouped, time_of_ms};
use crate::table::{facts, table};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::Duration;
use strandline_client::Client;
use strandline_ingest::dead_letters::{FoundLetter, Letters, MAX_LETTERS, Selection, read_letters, redrive};
use strandline_ingest::record::DeadLetter;
use strandline_ingest::tenant::Tenant;

/// Time after which the note about work queues is left out.
const QUEUES_TIMEOUT: Duration = Duration::from_secs(3);

/// List, show and redrive dead letters of the ingest pipeline; for those of work queues, see `queue`
#[derive(Debug, clap::Subcommand)]
pub enum DlqCommand {
    /// List events that failed and have not been redriven
    #[command(after_help = "\
Examples:
    strandline dlq list
    strandline dlq list --all --json | jq .letters[].error")]
    List {
        /// Include events that have been redriven
        #[arg(long)]
        all: bool,
        #[command(flatten)]
        of: TenantArgs,
    },
    /// Show one dead letter with its event
    #[command(after_help = "Example:\n    strandline dlq show 16c655b6e2e3")]
    Show {
        /// Key of the dead letter, or the beginning of it
        key: String,
        #[command(flatten)]
        of: TenantArgs,
    },
    /// Send failed events through the pipeline again
    #[command(after_help = "\
Examples:
    strandline dlq redrive 16c655b6e2e3
    strandline dlq redrive --all

An event counts once, however often it is redriven. One that fails again becomes a new dead letter. If reading
all letters takes longer than --timeout, --all fails after it has redriven those that it found.")]
    Redrive {
        /// Keys of dead letters, or the beginnings of them
        #[arg(required_unless_present = "all")]
        keys: Vec<String>,
        /// Redrive every event that has not been redriven
        #[arg(long, conflicts_with = "keys")]
        all: bool,
        #[command(flatten)]
        of: TenantArgs,
    },
}

#[derive(Debug, clap::Args)]
pub struct TenantArgs {
    /// Only the dead letters of this tenant
    #[arg(long, value_name = "NAME", value_parser = Tenant::parse)]
    tenant: Option<Tenant>,
}

pub async fn run(command: DlqCommand, global: &Global, out: Output) -> Result<(), Failure> {
    let client = connect(global).await?;
    let (DlqCommand::List { of, .. } | DlqCommand::Show { of, .. } | DlqCommand::Redrive { of, .. }) =
        &command;
    let selection = Selection { tenant: of.tenant.clone(), event: None };
    let is_about_all = matches!(command, DlqCommand::List { .. } | DlqCommand::Redrive { all: true, .. });
    if is_about_all && selection.tenant.is_none() {
        name_queues(&client).await;
    }
    if let DlqCommand::Redrive { all: true, .. } = command {
        return redrive_all(&client, &selection, global.timeout, out).await;
    }
    let letters = read_letters(&client, selection, global.timeout).await?;
    if letters.more {
        out.remark(&format!(
            "the list is incomplete: reading stops after {MAX_LETTERS} dead letters, 64 MiB or {:?}",
            global.timeout
        ));
    }
    match command {
        DlqCommand::List { all, .. } => list(&letters, all, out),
        DlqCommand::Show { key, .. } => show(find(&letters, &key)?, out),
        DlqCommand::Redrive { keys, .. } => {
            let chosen = keys.iter().map(|key| find(&letters, key).map(|found| &found.letter));
            let chosen: Vec<&DeadLetter> = chosen.collect::<Result<_, _>>()?;
            redrive(&client, &chosen).await?;
            show_redriven(&chosen.iter().map(|letter| letter.key()).collect::<Vec<_>>(), letters.more, out)
        }
    }
}

/// Names the queues with dead jobs, also with `--json`: an empty result must not suggest that nothing has failed.
async fn name_queues(client: &Client) {
    let admin = client.admin();
    let notes = tokio::time::timeout(QUEUES_TIMEOUT, queue::dead_job_notes(&admin)).await.unwrap_or_default();
    if !notes.is_empty() {
        let text = format!("note: this command covers only the ingest pipeline\n{}", notes.join("\n"));
        Output { json: false }.remark(&text);
    }
}

/// Redrives in rounds, because one read returns a limited number of letters.
async fn redrive_all(
    client: &Client,
    selection: &Selection,
    patience: Duration,
    out: Output,
) -> Result<(), Failure> {
    let mut keys = Vec::new();
    let mut events = BTreeSet::new();
    loop {
        let letters = read_letters(client, selection.clone(), patience).await?;
        // An event that fails again has a new letter. Redriving that one, too, might never end.
        let is_left = |found: &&FoundLetter| !found.redriven && !events.contains(&found.letter.id);
        let chosen: Vec<_> = letters.found.values().filter(is_left).map(|found| &found.letter).collect();
        redrive(client, &chosen).await?;
        keys.extend(chosen.iter().map(|letter| letter.key()));
        events.extend(chosen.iter().map(|letter| letter.id));
        if letters.more && !chosen.is_empty() {
            continue;
        }
        show_redriven(&keys, letters.more, out)?;
        return match letters.more {
            false => Ok(()),
            true => Err(Failure::new(Exit::Failure, "more dead letters are left")
                .hint("run the command again with a longer --timeout")),
        };
    }
}

/// `more`: whether there are letters that were not read.
fn show_redriven(keys: &[String], more: bool, out: Output) -> Result<(), Failure> {
    out.show(&json!({ "redriven": keys, "more": more }), || match keys.len() {
        1 => "redrove 1 event".to_owned(),
        count => format!("redrove {} events", grouped(count as u64)),
    })
}

fn document(found: &FoundLetter) -> Value {
    let letter = &found.letter;
    json!({
        "key": letter.key(),
        "id": letter.id,
        "tenant": letter.tenant,
        "redrives": letter.redrives,
        "redriven": found.redriven,
        "failed_ms": found.failed_ms,
        "error": letter.error,
        "attempts": letter.attempts,
        "origin": letter.origin,
        "records": found.records,
    })
}

fn list(letters: &Letters, all: bool, out: Output) -> Result<(), Failure> {
    let mut chosen: Vec<&FoundLetter> =
        letters.found.values().filter(|found| all || !found.redriven).collect();
    chosen.sort_by_key(|found| found.failed_ms);
    let documents: Vec<Value> = chosen.iter().map(|found| document(found)).collect();
    out.show(&json!({ "letters": documents, "more": letters.more }), || {
        let rows = chosen.iter().map(|found| {
            let letter = &found.letter;
            let key = letter.key();
            // Twelve digits identify an event; the number after `#` counts its redrives.
            let short = match key.split_once('#') {
                Some((id, redrive)) => format!("{}…#{redrive}", &id[..12]),
                None => key[..12].to_owned(),
            };
            [
                short,
                time_of_ms(found.failed_ms),
                letter.attempts.to_string(),
                letter.origin.clone(),
                if found.redriven { "redriven".to_owned() } else { letter.error.clone() },
            ]
        });
        if chosen.iter().all(|found| found.letter.tenant.is_default()) {
            return table(["key", "failed", "attempts", "origin", "error"], rows);
        }
        let rows = rows.zip(&chosen).map(|([key, failed, attempts, origin, error], found)| {
            [key, found.letter.tenant.to_string(), failed, attempts, origin, error]
        });
        table(["key", "tenant", "failed", "attempts", "origin", "error"], rows)
    })
}

fn show(found: &FoundLetter, out: Output) -> Result<(), Failure> {
    let letter = &found.letter;
    let text = String::from_utf8_lossy(&letter.value);
    let event = match serde_json::from_str(&text) {
        // The record of a tenant is an array of its name and the event.
        Ok(Value::Array(mut parts)) if parts.len() == 2 => parts.swap_remove(1),
        Ok(event) => event,
        Err(_) => Value::String(text.into_owned()),
    };
    let mut whole = document(found);
    whole["event"] = event.clone();
    out.show(&whole, || {
        facts([
            ("key", letter.key()),
            ("tenant", letter.tenant.to_string()),
            ("failed", time_of_ms(found.failed_ms)),
            ("attempts", letter.attempts.to_string()),
            ("origin", letter.origin.clone()),
            ("error", letter.error.clone()),
            ("redriven", if found.redriven { "yes" } else { "no" }.to_owned()),
            ("event", format!("{event:#}")),
        ])
    })
}

fn find<'a>(letters: &'a Letters, key: &str) -> Result<&'a FoundLetter, Failure> {
    if let Some(found) = letters.found.get(key) {
        return Ok(found);
    }
    let mut fitting = letters.found.iter().filter(|(whole, _)| whole.starts_with(key));
    match (fitting.next(), fitting.next()) {
        (Some((_, found)), None) => Ok(found),
        (Some(_), Some(_)) => {
            Err(Failure::usage(format_args!("more than one dead letter begins with {key}"))
                .hint("give more digits of the key"))
        }
        (None, _) => Err(Failure::new(Exit::NotFound, format_args!("there is no dead letter {key}"))
            .hint("`strandline dlq list --all` lists all dead letters")),
    }
}
