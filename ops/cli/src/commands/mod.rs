//! The commands, one module each.

pub mod acl;
pub mod apply;
pub mod backup;
pub mod bench;
mod bottlenecks;
pub mod cert;
pub mod cluster;
pub mod completions;
pub mod config;
pub mod consume;
pub mod demo;
pub mod dev;
#[cfg(feature = "ingest")]
pub mod dlq;
pub mod fault;
pub mod gateway;
pub mod group;
#[cfg(feature = "ingest")]
pub mod ingest;
pub mod link;
pub mod login;
mod lost_progress;
pub mod preview;
pub mod produce;
pub mod queue;
pub mod quota;
pub mod reference;
pub mod role;
pub mod schema;
pub mod serve;
pub mod topic;
pub mod txn;
pub mod user;
mod watch;
pub mod whoami;

#[cfg(not(feature = "ingest"))]
pub(crate) use crate::{pipeline as dlq, pipeline as ingest};

use crate::cli::{Cli, Command, Global};
use crate::client_settings::default_address;
use crate::exit::{Exit, Failure};
use crate::logging;
use crate::output::Output;
use crate::signals::Signals;
use futures::future::LocalBoxFuture;
use queue::QueueCommand;
use std::collections::BTreeSet;
use std::io::Write as _;
use std::sync::{Mutex, Once};
use std::time::Duration;
use strandline_client::{Client, ClientBuilder};

/// Threads of the runtime for commands that move many records: one sends or receives, one (de)compresses.
const DATA_THREADS: usize = 2;

/// A command of any type, so that the runtime's code is compiled once.
type CommandFuture<'a> = LocalBoxFuture<'a, Result<(), Failure>>;

/// Runs a command to its end.
pub fn run(cli: Cli) -> Result<(), Failure> {
    let Cli { global, command } = cli;
    let out = Output { json: global.json };
    if matches!(command, Command::Serve(_) | Command::Gateway(_)) {
        crate::descriptors::reserve_table();
    } else {
        logging::for_command(global.verbose);
    }
    let global = match command {
        // These connect to no cluster, or only to their own.
        Command::Serve(_) | Command::Cert(_) | Command::Config(_) | Command::Completions(_) => global,
        // A server must not act as the person who has logged in last.
        Command::Dev(_) | Command::Fault(_) | Command::Gateway(_) => global.with_settings()?,
        Command::Login(_) | Command::Logout(_) => global.with_settings()?,
        _ => global.with_settings()?.with_saved_login()?,
    };
    if matches!(command, Command::Dev(_)) {
        login::remark_on_default_cluster(out);
    }
    match command {
        Command::Dev(args) => dev::run(args, &global, out),
        Command::Fault(args) => run_on_one_thread(Box::pin(fault::run(args, &global, out))),
        Command::Demo(args) => run_on_threads(DATA_THREADS, Box::pin(demo::run(args, &global, out))),
        Command::Serve(args) => serve::run(&args, out),
        Command::Gateway(args) => gateway::run(&args, &global, out),
        Command::Topic(command) => run_on_threads(1, Box::pin(topic::run(command, &global, out))),
        Command::Apply(args) => run_on_one_thread(Box::pin(apply::run(args, &global, out))),
        Command::Export(args) => run_on_one_thread(Box::pin(apply::export::run(args, &global, out))),
        Command::Produce(args) => run_on_threads(DATA_THREADS, Box::pin(produce::run(args, &global, out))),
        Command::Consume(args) => run_on_threads(DATA_THREADS, Box::pin(consume::run(args, &global, out))),
        Command::Group(command) => run_on_one_thread(Box::pin(group::run(command, &global, out))),
        // `receive` may block on its output, so signals keep their default effect. `redrive` handles them.
        Command::Queue(command @ (QueueCommand::Receive(_) | QueueCommand::Redrive(_))) => {
            run_on_threads(1, Box::pin(queue::run(command, &global, out)))
        }
        Command::Queue(command) => run_on_one_thread(Box::pin(queue::run(command, &global, out))),
        Command::Txn(command) => run_on_one_thread(Box::pin(txn::run(command, &global, out))),
        Command::Schema(command) => run_on_one_thread(Box::pin(schema::run(command, &global, out))),
        Command::Dlq(command) => run_on_one_thread(Box::pin(dlq::run(command, &global, out))),
        Command::Ingest(command) => run_on_one_thread(Box::pin(ingest::run(command, &global, out))),
        Command::Cluster(command) => run_on_threads(1, Box::pin(cluster::run(command, &global, out))),
        Command::Migrate(command) => run_on_threads(1, Box::pin(link::migrate::run(command, &global, out))),
        Command::Mirror(command) => run_on_threads(1, Box::pin(link::mirror::run(command, &global, out))),
        Command::User(command) => run_on_one_thread(Box::pin(user::run(command, &global, out))),
        Command::Role(command) => run_on_one_thread(Box::pin(role::run(command, &global, out))),
        Command::Login(args) => run_on_one_thread(Box::pin(login::run(args, &global, out))),
        Command::Logout(args) => run_on_one_thread(Box::pin(login::log_out(args, &global, out))),
        Command::Whoami(_) => run_on_one_thread(Box::pin(whoami::run(&global, out))),
        Command::Acl(command) => run_on_one_thread(Box::pin(acl::run(command, &global, out))),
        Command::Quota(command) => run_on_one_thread(Box::pin(quota::run(command, &global, out))),
        Command::Bench(command) => run_on_threads(
            command.threads().unwrap_or(DATA_THREADS),
            Box::pin(bench::run(command, &global, out)),
        ),
        Command::Cert(command) => cert::run(command, out),
        Command::Config(command) => config::run(command, out),
        Command::Completions(args) => completions::run(&args, out),
    }
}

/// Runs a command that makes a few requests. SIGINT and SIGTERM interrupt it at any point.
fn run_on_one_thread(command: CommandFuture<'_>) -> Result<(), Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(no_runtime)?.block_on(async {
        let mut signals = Signals::listen()?;
        tokio::select! {
            biased;
            _ = signals.next() => Err(Failure::interrupted("interrupted; the operation may have taken effect")),
            done = command => done,
        }
    })
}

/// Runs a command that handles signals itself, because it has work to finish or to explain.
fn run_on_threads(threads: usize, command: CommandFuture<'_>) -> Result<(), Failure> {
    let runtime = match threads {
        // With one thread there is no other thread to wake.
        1 => tokio::runtime::Builder::new_current_thread().enable_all().build(),
        _ => tokio::runtime::Builder::new_multi_thread().worker_threads(threads).enable_all().build(),
    };
    let runtime = runtime.map_err(no_runtime)?;
    let done = runtime.block_on(command);
    // A thread may be blocked forever while it reads standard input.
    runtime.shutdown_background();
    done
}

fn no_runtime(error: std::io::Error) -> Failure {
    Failure::new(Exit::Failure, format_args!("cannot start the runtime: {error}"))
}

fn no_partition(topic: &str, wrong: i32, count: usize) -> Failure {
    let message = format!("topic {topic} has no partition {wrong}; it has {count}, numbered from 0");
    Failure::new(Exit::NotFound, message).hint(format_args!("`strandline topic describe {topic}` lists them"))
}

/// Options of the client for the cluster that `--bootstrap` names.
async fn client(global: &Global) -> Result<ClientBuilder, Failure> {
    let out = Output { json: global.json };
    let mut client = global.client()?.client_id("strandline-cli");
    if global.may_choose_node {
        client = client.bootstrap(default_address::choose(global.timeout).await);
    }
    let client = client.on_unconfirmed_topics(move |warning| warn_of_unconfirmed_topics(warning, out));
    Ok(client.request_timeout(global.timeout).operation_timeout(global.timeout))
}

/// Says once that the command may act on an old list of topics or partitions. Scripts must learn that too, so it is
/// also said with `--json`.
fn warn_of_unconfirmed_topics(warning: &str, out: Output) {
    static SAID: Once = Once::new();
    SAID.call_once(|| {
        let line = if out.json {
            serde_json::json!({ "warning": warning }).to_string()
        } else {
            format!("warning: {warning}")
        };
        // A lost warning is no reason for the command to fail.
        let _ = writeln!(std::io::stderr(), "{line}");
    });
}

/// Names the flag if a client cannot be built because of its addresses. Errors about files name the file.
fn name_bootstrap(error: impl Into<Failure>) -> Failure {
    let failure: Failure = error.into();
    if failure.message.contains("bootstrap") { failure.context("--bootstrap") } else { failure }
}

/// Connects to the cluster that `--bootstrap` names.
async fn connect(global: &Global) -> Result<Client, Failure> {
    let client = client(global).await?.build().map_err(name_bootstrap)?;
    let out = Output { json: global.json };
    crate::spawn(explain_waits(client.clone(), out));
    crate::spawn(warn_of_advertised_address(client.clone(), out));
    match client.reach().await {
        Ok(()) => Ok(client),
        Err(error) => Err(Failure::from(error)
            .context(format_args!("cannot connect to the cluster at {}", global.bootstrap))),
    }
}

/// Time after which a command that makes no progress says what it waits for.
const SAY_AFTER: Duration = Duration::from_secs(2);
/// Minimum time before it says that it waits for something else.
const SAY_AGAIN_AFTER: Duration = Duration::from_secs(10);

/// Says on standard error what a command waits for, as long as it runs.
async fn explain_waits(client: Client, out: Output) {
    let mut said = String::new();
    loop {
        tokio::time::sleep(SAY_AFTER / 10).await;
        let Some((since, error)) = client.retry_cause() else { continue };
        if error.is_advertised_address_unreachable() {
            // `warn_of_advertised_address` says that.
            continue;
        }
        let error = error.to_string();
        if since >= SAY_AFTER && error != said {
            out.remark(&format!("waiting, because this fails: {error}"));
            said = error;
            tokio::time::sleep(SAY_AGAIN_AFTER).await;
        }
    }
}

/// Says on standard error that a node advertises an address which cannot be reached, as soon as the client knows it.
async fn warn_of_advertised_address(client: Client, out: Output) {
    /// A command with several clients, such as `bench`, gives each warning once.
    static SAID: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    loop {
        tokio::time::sleep(SAY_AFTER / 10).await;
        if let Some(explanation) = client.unreachable_advertised_address() {
            let warning = format!("warning: {explanation}");
            if SAID.lock().is_ok_and(|mut said| said.insert(explanation)) {
                out.remark(&warning);
            }
            return;
        }
    }
}
