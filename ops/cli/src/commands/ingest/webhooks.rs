//! `strandline ingest webhooks`: the state of the webhooks, and their dead-letter queues.

use crate::cli::Global;
use crate::commands::connect;
use crate::commands::watch::count;
use crate::exit::{Exit, Failure};
use crate::output::{Output, grouped};
use crate::table::{facts, or_dash, table};
use serde::Serialize;
use serde_json::json;
use strandline_ingest::cluster_rules::RulesTopic;
use strandline_ingest::tenant::Tenant;
use strandline_ingest::webhooks::{MessageState, Outbox, Selection, WebhookRule};

/// Show the deliveries of webhooks, and retry those that failed
///
/// Webhooks are defined in the rules: see `strandline ingest rules`.
///
/// The commands need Read on the topics ingest.rules and ingest.webhooks, and for changes also Write on
/// ingest.webhooks.
#[derive(Debug, clap::Subcommand)]
pub enum WebhooksCommand {
    /// List the webhooks with the state of their deliveries
    #[command(after_help = "Example:\n    strandline ingest webhooks list")]
    List {
        /// Only this tenant's webhooks and messages
        #[arg(long)]
        tenant: Option<Tenant>,
    },
    /// List the messages in the dead-letter queue of a webhook, newest first
    #[command(after_help = "\
Examples:
    strandline ingest webhooks messages ops
    strandline ingest webhooks messages ops --pending")]
    Messages {
        /// Name of the webhook
        name: String,
        /// List the messages that wait for an attempt instead
        #[arg(long)]
        pending: bool,
        /// Only this tenant's messages
        #[arg(long)]
        tenant: Option<Tenant>,
        /// Maximum number of messages
        #[arg(long, default_value_t = 100)]
        limit: usize,
    },
    /// Show an undelivered message with its body
    #[command(
        after_help = "Example:\n    strandline ingest webhooks show ops msg_5d41402abc4b2a76b9719d911017c592"
    )]
    Show {
        /// Name of the webhook
        name: String,
        /// Id of the message
        id: String,
    },
    /// Send messages of the dead-letter queue again
    #[command(after_help = "Example:\n    strandline ingest webhooks retry ops --all")]
    Retry(MessageArgs),
    /// Remove messages from the dead-letter queue without sending them
    #[command(after_help = "Example:\n    strandline ingest webhooks discard ops --all --tenant acme")]
    Discard {
        #[command(flatten)]
        choice: MessageArgs,
        /// Only count the messages
        #[arg(long)]
        dry_run: bool,
    },
    /// Let a webhook send again after its receiver has responded with 410
    #[command(after_help = "Example:\n    strandline ingest webhooks resume ops")]
    Resume {
        /// Name of the webhook
        name: String,
    },
    /// Send a message of the type webhook.test
    #[command(after_help = "Example:\n    strandline ingest webhooks test ops")]
    Test {
        /// Name of the webhook
        name: String,
    },
}

/// Messages in the dead end of a webhook.
#[derive(Debug, clap::Args)]
pub struct MessageArgs {
    /// Name of the webhook
    name: String,
    /// Id of one message
    #[arg(required_unless_present = "all")]
    id: Option<String>,
    /// Every message in the dead-letter queue
    #[arg(long, conflicts_with = "id")]
    all: bool,
    /// Only this tenant's messages
    #[arg(long)]
    tenant: Option<Tenant>,
}

impl MessageArgs {
    fn selection<'a>(&'a self, rules: &'a [WebhookRule]) -> Result<Selection<'a>, Failure> {
        let tenant = self.tenant.as_ref();
        let id = self.id.as_deref();
        Ok(Selection { webhook: &find(rules, &self.name)?.name, tenant, id })
    }

    fn report(&self, count: usize, verb: &str, out: Output) -> Result<(), Failure> {
        match (&self.id, count) {
            (Some(id), 0) => Err(no_message(&self.name, id)),
            (_, 1) => out.show(&json!({ "count": 1 }), || format!("{verb} 1 message")),
            _ => {
                out.show(&json!({ "count": count }), || format!("{verb} {} messages", grouped(count as u64)))
            }
        }
    }
}

pub async fn run(command: WebhooksCommand, global: &Global, out: Output) -> Result<(), Failure> {
    let client = connect(global).await?;
    let mut topic = RulesTopic::new(client.clone());
    topic.catch_up().await?;
    let rules = topic.history().document(topic.history().newest()).webhooks;
    let outbox = Outbox::new(client);
    outbox.refresh().await?;
    match command {
        WebhooksCommand::List { tenant } => list(&outbox, &rules, tenant.as_ref(), out).await,
        WebhooksCommand::Messages { name, pending, tenant, limit } => {
            let selection =
                Selection { webhook: &find(&rules, &name)?.name, tenant: tenant.as_ref(), id: None };
            messages(
                &outbox,
                selection,
                if pending { MessageState::Pending } else { MessageState::Dead },
                limit,
                out,
            )
        }
        WebhooksCommand::Show { name, id } => {
            let selection = Selection { webhook: &find(&rules, &name)?.name, tenant: None, id: Some(&id) };
            let message = outbox.show(selection).await?.ok_or_else(|| no_message(&name, &id))?;
            out.show(&message, || {
                facts([
                    ("id", message.id.clone()),
                    ("state", word(message.state)),
                    ("attempts", message.attempts.to_string()),
                    ("error", or_dash(message.error.as_ref())),
                    ("next attempt", or_dash(message.due_at.as_ref())),
                    ("body", or_dash(message.body.as_ref().map(|body| format!("{body:#}")))),
                ])
            })
        }
        WebhooksCommand::Retry(choice) => {
            choice.report(outbox.retry(choice.selection(&rules)?).await?, "retrying", out)
        }
        WebhooksCommand::Discard { choice, dry_run: true } => {
            match (&choice.id, outbox.list(choice.selection(&rules)?, MessageState::Dead, 0, 0).0) {
                (Some(id), 0) => Err(no_message(&choice.name, id)),
                (_, found) => out.show(&json!({ "count": found, "dry_run": true }), || {
                    format!("would discard {}", count(found, "message"))
                }),
            }
        }
        WebhooksCommand::Discard { choice, dry_run: false } => {
            choice.report(outbox.discard(choice.selection(&rules)?).await?, "discarded", out)
        }
        WebhooksCommand::Resume { name } => {
            let resumed = outbox.resume(find(&rules, &name)?).await?;
            out.show(&json!({ "resumed": resumed }), || match resumed {
                true => format!("resumed webhook {name}"),
                false => format!("webhook {name} was not stopped"),
            })
        }
        WebhooksCommand::Test { name } => {
            let id = outbox.send_test(find(&rules, &name)?).await?;
            let id = id.map_err(|why| Failure::new(Exit::Failure, why).hint("try again in a moment"))?;
            out.show(&json!({ "id": id }), || format!("sending {id}"))
        }
    }
}

async fn list(
    outbox: &Outbox,
    rules: &[WebhookRule],
    tenant: Option<&Tenant>,
    out: Output,
) -> Result<(), Failure> {
    let mut webhooks = Vec::new();
    for rule in rules.iter().filter(|rule| tenant.is_none_or(|tenant| rule.covers(tenant))) {
        let mut webhook = outbox.describe(rule, tenant);
        webhook.backlog = outbox.backlog(&rule.name).await;
        webhooks.push(webhook);
    }
    out.show(&json!({ "webhooks": webhooks }), || {
        let rows = webhooks.iter().map(|webhook| {
            [
                webhook.name.clone(),
                webhook.tenant.as_ref().map_or_else(|| "(all)".to_owned(), Tenant::to_string),
                or_dash(webhook.status.map(word)),
                or_dash(webhook.delivered.map(grouped)),
                or_dash(webhook.backlog.map(grouped)),
                grouped(webhook.pending as u64),
                grouped(webhook.dead as u64),
                or_dash(webhook.error.as_ref()),
            ]
        });
        table(["name", "tenant", "status", "delivered", "backlog", "pending", "dead", "error"], rows)
    })
}

fn messages(
    outbox: &Outbox,
    selection: Selection<'_>,
    state: MessageState,
    limit: usize,
    out: Output,
) -> Result<(), Failure> {
    let (total, messages) = outbox.list(selection, state, 0, limit);
    if total > messages.len() {
        out.remark(&format!(
            "these are the newest of {} messages; --limit shows more",
            grouped(total as u64)
        ));
    }
    out.show(&json!({ "total": total, "messages": messages }), || {
        let rows = messages.iter().map(|message| {
            [
                message.id.clone(),
                message.kind.clone(),
                message.tenant.to_string(),
                message.created_at.clone(),
                message.attempts.to_string(),
                or_dash(message.error.as_ref()),
            ]
        });
        table(["id", "type", "tenant", "created", "attempts", "error"], rows)
    })
}

/// The name that a state has in JSON.
fn word(state: impl Serialize) -> String {
    json!(state).as_str().unwrap_or_default().to_owned()
}

fn find<'a>(rules: &'a [WebhookRule], name: &str) -> Result<&'a WebhookRule, Failure> {
    rules.iter().find(|rule| rule.name == name).ok_or_else(|| {
        Failure::new(Exit::NotFound, format_args!("there is no webhook {name}"))
            .hint("`strandline ingest webhooks list` lists the webhooks")
    })
}

fn no_message(name: &str, id: &str) -> Failure {
    Failure::new(Exit::NotFound, format_args!("webhook {name} has no such message: {id}"))
        .hint(format_args!("`strandline ingest webhooks messages {name}` lists its dead-letter queue"))
}
