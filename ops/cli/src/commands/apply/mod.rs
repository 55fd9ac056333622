//! `strandline apply`, which makes a cluster match a file, and [`export`], which writes such a file.
//!
//! ```text
//! files ─▶ documents ─▶ Declaration ─┬─▶ Plan ─▶ execute ─▶ a second Plan, which must be empty
//!                       ClusterState ┘
//! ```
//!
//! Each kind of object has one module that reads, plans and exports it. Planning makes all checks and changes
//! nothing. No state is kept between runs, so the plan after an interruption is the remaining work.

mod acls;
mod cluster_settings;
mod declaration;
mod document;
mod execute;
pub mod export;
mod files;
mod foreign;
mod groups;
mod hidden;
mod notation;
mod permissions;
mod plan;
mod quotas;
mod report;
mod roles;
mod schemas;
mod settings;
mod state;
#[cfg(test)]
mod tests;
mod topics;
mod usage;
mod users;

pub use declaration::Declaration;

use super::connect;
use super::watch::count;
use crate::cli::Global;
use crate::exit::{Exit, Failure};
use crate::output::Output;
use declaration::Prefixes;
use execute::{Executor, Status};
use plan::{Options, Plan};
use serde_json::json;
use std::path::PathBuf;
use std::time::Duration;
use strandline_client::ClientBuilder;
use tokio::time::Instant;

/// Requests that are under way at the same time.
const REQUESTS_AT_ONCE: usize = 32;
/// Time limit of each operation of `strandline dev --apply`.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// Pause between comparisons after the changes.
const COMPARE_INTERVAL: Duration = Duration::from_millis(250);

/// Make the cluster match a TOML or YAML file of topics, queues, schemas, users, roles, ACLs and quotas
///
/// Checks the whole file, prints the plan, carries it out, and compares the cluster with the file again. A wrong
/// file changes nothing, and an interrupted run can be repeated. `strandline export` writes such a file.
///
/// An object of the file gets exactly its settings: a key that the file leaves out returns to its default.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
    strandline apply shop.yaml --dry-run
    strandline apply shop.yaml
    strandline apply shop.yaml --prune --yes
    strandline apply topics/ users.yaml
    kubectl get kafkatopics,kafkausers,secrets -o yaml | strandline apply -

A small file:
    prefixes: [shop.]
    topics:
      - name: shop.orders
        partitions: 12
        config: { retention.ms: 30d }
    roles:
      - { name: shop.staff, users: [billing], provider_groups: [/eng/shop] }
    acls:
      - { user: billing, topic: shop.orders, allow: [write] }
      - { role: shop.staff, topic: shop.orders, allow: [read] }

The ending .toml, .yaml or .yml decides the language; otherwise the content does. JSON is read as YAML. The \
files have at most 64 MiB together. They and the files of schemas are UTF-8, or UTF-16 with a byte order mark. A \
password's file is UTF-8 without that mark, and its last line end is no part of the password.

A directory stands for its files with these endings or .json, also in subdirectories and behind links. Hidden \
names and schemas are left out. If it has a kustomization.yaml, only the `resources` of that file are read. \
--prune is refused if a skipped file seems to declare objects, or if a subdirectory is empty. All \
files count as one, so the `prefixes` of each apply to all. Strimzi's KafkaTopic and KafkaUser and the state \
file of kafka-gitops are read too; a warning names what is skipped.

Unknown and repeated keys are errors; client_id, client-id and clientId are the same key. A list of one \
value needs no brackets. Objects with a name may also be a table, as in [topics.orders], or only names, as \
in `topics: [a, b]`. YAML may have anchors, merge keys and several documents. Keys that begin with x- are \
ignored at the top and in an entry, so they can hold anchors and notes. Variables in the text are not replaced.

--prune compares the prefixes with an object's name, a queue's group, an ACL's resource, and a quota's user \
or else its client id. Only the prefix * covers ACLs of the cluster and default quotas. Dead-letter topics \
need their own prefix, such as `dlq.shop.`. These objects stay:

    - those whose names begin with one of the file's `exempt_prefixes`
    - the topics of the file's queues and of the ingest pipeline
    - the dead-letter topic of any queue that stays
    - a queue of the file; it loses only its progress in topics that the file does not list
    - the offsets of other groups; only their settings are removed
    - subjects that are read-only or referred to; others are only marked as deleted
    - your own user and roles, your membership in them, and the ACLs that allow something to them
    - the ACLs that deny a part of that to a possible member of your roles
    - with allow.everyone.if.no.acl.found, the last ACLs of a resource

Without --yes, the objects that running applications use stay too:

    - queues, because the cluster does not know their waiting workers, and their topics
    - a group with members, its topics, and the users, roles and ACLs that let the members read
    - the subjects TOPIC-key and TOPIC-value of a topic that stays
    - the quotas of such users
    - the ACLs that deny something to such users, to possible members of such roles, or on such topics and groups

Exits with 2 if the file is wrong, with 6 if the cluster cannot take it or a permission or --yes is missing, \
and with 8 if --dry-run finds differences, also in objects in use, or may not compare everything.")]
pub struct ApplyArgs {
    /// Files or directories, or - for standard input
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Of Strimzi's resources, apply only those with this label strimzi.io/cluster
    #[arg(long, value_name = "[NAMESPACE/]NAME")]
    strimzi_cluster: Option<String>,
    /// Only show the plan and the records that it would delete; exit with 8 unless the plan is empty
    #[arg(long)]
    dry_run: bool,
    /// Only check the syntax, names and settings of the file, without a cluster
    #[arg(long)]
    check: bool,
    /// Delete the objects that the file lacks, if their names begin with one of its `prefixes`
    #[arg(long)]
    prune: bool,
    /// Allow changes that delete records or drop unfinished jobs, such as a shorter retention, and prune objects in use
    #[arg(long)]
    yes: bool,
    /// Accept topics that have more partitions than the file says
    #[arg(long)]
    allow_more_partitions: bool,
}

pub async fn run(args: ApplyArgs, global: &Global, out: Output) -> Result<(), Failure> {
    let mut file = read_in_background(args.files, args.strimzi_cluster).await?;
    let name = &file.name;
    if args.prune && file.prefixes.is_empty() {
        return Err(Failure::usage(format_args!("--prune needs `prefixes` in {name}; nothing was changed"))
            .hint(
                "list the beginnings of the names that the file owns, such as \"shop.\", or \"*\" for all",
            ));
    }
    if args.prune
        && let Some(refusal) = &file.prune_refusal
    {
        return Err(refusal.clone());
    }
    if args.check {
        file.warnings.extend(acls::check(&file.acls));
    }
    report::print_file_warnings(&file, out);
    if args.check {
        roles::check(&file.roles)?;
        let document = json!({ "file": name, "valid": true, "warnings": file.warnings });
        return out.show(&document, || format!("{name} is valid"));
    }
    let pruned = if args.prune { file.prefixes.clone() } else { Prefixes::default() };
    let options =
        Options { pruned, is_confirmed: args.yes, allows_more_partitions: args.allow_more_partitions };
    let client = connect(global).await?;
    let plan = Plan::compare(&client, &file, &options).await?;
    // Neither the changes nor the exit code may depend on a reader of the output, such as `head`.
    if !out.json && !plan.changes.is_empty() {
        let _ = out.line(&report::text(&plan));
    }
    report::print_warnings(&plan, out);

    let mut statuses = Vec::new();
    let outcome = if args.dry_run {
        report::print_obstacles(&plan, out);
        report::check_drift(&plan, name)
    } else if plan.changes.is_empty() && plan.obstacles.is_empty() {
        Ok(())
    } else {
        let executor = Executor { client: &client, file: &file, options: &options, timeout: global.timeout };
        carry_out(&executor, &plan, &mut statuses).await
    };
    if out.json {
        let matches = outcome.is_ok() && plan.spared.is_empty();
        let mut document = report::json(&plan, &statuses, args.dry_run, matches);
        document["warnings"] = json!([file.warnings.as_slice(), &plan.warnings].concat());
        let _ = out.json_line(&document);
        return outcome;
    }
    outcome?;
    out.line(&report::success(&plan, name))
}

/// Applies a file to the cluster of `strandline dev`. Deletes nothing.
pub async fn at_start(file: &Declaration, client: ClientBuilder, out: Output) -> Result<(), Failure> {
    report::print_file_warnings(file, out);
    let client = client.request_timeout(START_TIMEOUT).operation_timeout(START_TIMEOUT).build()?;
    // Partitions that were added since the last start cannot be removed, and must not prevent this one.
    let options = Options { allows_more_partitions: true, ..Options::default() };
    let plan = Plan::compare(&client, file, &options).await?;
    report::print_warnings(&plan, out);
    let executor = Executor { client: &client, file, options: &options, timeout: START_TIMEOUT };
    carry_out(&executor, &plan, &mut Vec::new()).await?;
    out.remark(&format!("applied {}: {}", file.name, count(plan.changes.len(), "change")));
    Ok(())
}

/// Reads in another thread, because a pipe may block forever and Ctrl-C must still end the command.
async fn read_in_background(
    paths: Vec<PathBuf>,
    strimzi_cluster: Option<String>,
) -> Result<Declaration, Failure> {
    let (sender, file) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || {
        let _ = sender.send(Declaration::read(&paths, strimzi_cluster.as_deref()));
    });
    file.await.map_err(|error| Failure::new(Exit::Failure, error))?
}

/// Makes the changes, and succeeds only if the cluster then matches the file.
async fn carry_out(executor: &Executor<'_>, plan: &Plan, statuses: &mut Vec<Status>) -> Result<(), Failure> {
    let &Executor { client, file, options, timeout } = executor;
    check_obstacles(plan).map_err(|failure| failure.context("nothing was changed"))?;
    if !options.is_confirmed
        && let Some(change) = plan.changes.iter().find(|change| change.loses_records)
    {
        let message = format!("the plan loses records, first with `{change}`; nothing was changed");
        return Err(Failure::new(Exit::Refused, message).hint("`strandline apply --yes` accepts the loss"));
    }
    executor.run(&plan.changes, statuses).await?;

    // The node that responds may not have applied the last changes yet.
    let began = Instant::now();
    loop {
        let rest = Plan::compare(client, file, options).await.map_err(comparison_failed)?;
        if rest.changes.is_empty() {
            return check_obstacles(&rest).map_err(comparison_failed);
        }
        if began.elapsed() >= timeout {
            let message =
                format!("the changes were made, but the cluster still differs:\n{}", report::text(&rest));
            return Err(Failure::new(Exit::Failure, message)
                .hint("another program may be changing the same objects; repeat the command"));
        }
        tokio::time::sleep(COMPARE_INTERVAL).await;
    }
}

/// Fails with the messages of all obstacles, and with the exit code and the hint of the first.
fn check_obstacles(plan: &Plan) -> Result<(), Failure> {
    let Some(first) = plan.obstacles.first() else { return Ok(()) };
    let messages: Vec<&str> = plan.obstacles.iter().map(|obstacle| obstacle.message.as_str()).collect();
    Err(first.clone().with_message(messages.join("\n")))
}

fn comparison_failed(failure: Failure) -> Failure {
    failure.context("the changes were made, but the comparison failed").with_exit(Exit::Failure)
}
