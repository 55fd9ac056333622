//! The command line as a whole: global options and the list of commands.

use crate::client_settings::{LoginArgs, default_address};
use crate::commands::apply::{ApplyArgs, export::ExportArgs};
use crate::commands::{
    acl, bench, cert, cluster, completions, config, consume, demo, dev, dlq, fault, gateway, group, ingest,
    link, login, produce, queue, quota, role, schema, serve, topic, txn, user, whoami,
};
use crate::exit;
use clap::{ArgAction, Args, Parser, Subcommand};
use std::ffi::OsString;
use std::time::Duration;
use strandline_node::config::units;

pub use units::parse_size;

const EXAMPLES: &str = "\
Examples:
    strandline dev                                          starts three nodes on this machine
    strandline topic create orders --partitions 12 --replication 3
    strandline produce orders --key-separator ':' < lines.txt
    strandline consume orders --from earliest --exit-at-end --format '%p %o %k %v'
    strandline cluster status --json | jq .brokers
";

const MANUAL: &str = "\
Manual:
    /usr/share/doc/strandline/manual/index.html             in the Debian package and the container image
    PREFIX/share/doc/strandline/manual/index.html           in the archive
    ops/docs                                                in the sources
";

#[derive(Debug, Parser)]
#[command(
    name = "strandline",
    version = crate::version::VERSION,
    about = "Strandline, a replicated event-streaming broker: runs nodes and works with clusters",
    after_help = format!("{EXAMPLES}\n{MANUAL}\n{}", exit::HELP),
    propagate_version = true,
    max_term_width = 110,
    disable_help_subcommand = false,
    subcommand_required = true,
    arg_required_else_help = true
)]
pub struct Cli {
    #[command(flatten)]
    pub global: Global,
    #[command(subcommand)]
    pub command: Command,
}

/// Options that every command takes.
#[derive(Clone, Debug, Args)]
pub struct Global {
    /// gRPC addresses of nodes, separated by commas; one that responds is enough. While the default is down, nodes 2
    /// and 3 of `strandline dev` are used
    #[arg(
        long,
        global = true,
        value_name = "HOST:PORT,…",
        env = "STRANDLINE_BOOTSTRAP",
        default_value = default_address::FIRST_NODE,
        help_heading = "Global options"
    )]
    pub bootstrap: String,
    /// Print JSON: one document, or one per line from commands that keep printing; errors too, on stderr
    #[arg(long, global = true, help_heading = "Global options")]
    pub json: bool,
    /// Time limit for one operation including its retries: 500ms, 15s, 2m
    #[arg(
        long,
        global = true,
        value_name = "TIME",
        env = "STRANDLINE_TIMEOUT",
        default_value = "15s",
        value_parser = parse_time,
        help_heading = "Global options"
    )]
    pub timeout: Duration,
    /// Log more to stderr; repeat for more detail
    #[arg(short, long, global = true, action = ArgAction::Count, help_heading = "Global options")]
    pub verbose: u8,
    #[command(flatten)]
    pub login: LoginArgs,
    /// Whether the user has given neither an address nor credentials, so that [`default_address::choose`] applies.
    #[arg(skip)]
    pub may_choose_node: bool,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    Dev(dev::DevArgs),
    Fault(fault::FaultArgs),
    Demo(demo::DemoArgs),
    Serve(Box<serve::ServeArgs>),
    Gateway(gateway::GatewayArgs),
    #[command(subcommand)]
    Topic(topic::TopicCommand),
    Apply(ApplyArgs),
    Export(ExportArgs),
    Produce(produce::ProduceArgs),
    Consume(consume::ConsumeArgs),
    #[command(subcommand)]
    Group(group::GroupCommand),
    #[command(subcommand)]
    Queue(queue::QueueCommand),
    #[command(subcommand)]
    Txn(txn::TxnCommand),
    #[command(subcommand)]
    Schema(schema::SchemaCommand),
    #[command(subcommand)]
    Dlq(dlq::DlqCommand),
    #[command(subcommand)]
    Ingest(ingest::IngestCommand),
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    #[command(subcommand)]
    Migrate(link::migrate::MigrateCommand),
    #[command(subcommand)]
    Mirror(link::mirror::MirrorCommand),
    #[command(subcommand)]
    User(user::UserCommand),
    #[command(subcommand)]
    Role(role::RoleCommand),
    #[command(subcommand)]
    Acl(acl::AclCommand),
    #[command(subcommand)]
    Quota(quota::QuotaCommand),
    Login(login::SignOnArgs),
    Logout(login::LogoutArgs),
    Whoami(whoami::WhoamiArgs),
    #[command(subcommand)]
    Bench(bench::BenchCommand),
    #[command(subcommand)]
    Cert(cert::CertCommand),
    #[command(subcommand)]
    Config(config::ConfigCommand),
    Completions(completions::CompletionsArgs),
}

type AugmentCommand = fn(clap::Command) -> clap::Command;

/// The variants of [`Command`], for [`only_named`]. A test compares the two.
const COMMANDS: &[(&str, AugmentCommand)] = &[
    ("dev", dev::DevArgs::augment_args),
    ("fault", fault::FaultArgs::augment_args),
    ("demo", demo::DemoArgs::augment_args),
    ("serve", serve::ServeArgs::augment_args),
    ("gateway", gateway::GatewayArgs::augment_args),
    ("topic", family::<topic::TopicCommand>),
    ("apply", ApplyArgs::augment_args),
    ("export", ExportArgs::augment_args),
    ("produce", produce::ProduceArgs::augment_args),
    ("consume", consume::ConsumeArgs::augment_args),
    ("group", family::<group::GroupCommand>),
    ("queue", family::<queue::QueueCommand>),
    ("txn", family::<txn::TxnCommand>),
    ("schema", family::<schema::SchemaCommand>),
    ("dlq", family::<dlq::DlqCommand>),
    ("ingest", family::<ingest::IngestCommand>),
    ("cluster", family::<cluster::ClusterCommand>),
    ("migrate", family::<link::migrate::MigrateCommand>),
    ("mirror", family::<link::mirror::MirrorCommand>),
    ("user", family::<user::UserCommand>),
    ("role", family::<role::RoleCommand>),
    ("acl", family::<acl::AclCommand>),
    ("quota", family::<quota::QuotaCommand>),
    ("login", login::SignOnArgs::augment_args),
    ("logout", login::LogoutArgs::augment_args),
    ("whoami", whoami::WhoamiArgs::augment_args),
    ("bench", family::<bench::BenchCommand>),
    ("cert", family::<cert::CertCommand>),
    ("config", family::<config::ConfigCommand>),
    ("completions", completions::CompletionsArgs::augment_args),
];

fn family<T: Subcommand>(command: clap::Command) -> clap::Command {
    T::augment_subcommands(command.subcommand_required(true).arg_required_else_help(true))
}

/// Builds a parser for only the first command that `words` name. Building all commands takes longer than most of them
/// run. If that word is the value of an option, the parser refuses the line.
pub fn only_named(words: &[OsString]) -> Option<clap::Command> {
    let (name, augment) = words
        .iter()
        .skip(1)
        .find_map(|word| COMMANDS.iter().find(|(name, _)| word.to_str() == Some(*name)))?;
    let root = clap::Command::new("strandline").version(crate::version::VERSION).propagate_version(true);
    Some(Global::augment_args(root).subcommand_required(true).subcommand(augment(clap::Command::new(*name))))
}

/// Parses a duration above zero: `500ms`, `15s`, `2m`, `1h`, `7d`, or seconds without a unit.
pub fn parse_time(text: &str) -> Result<Duration, String> {
    match units::parse_time(text, Duration::from_secs(1))? {
        time if time.is_zero() => Err("the duration must be above zero".to_owned()),
        time => Ok(time),
    }
}

/// Parses `KEY=VALUE` and removes spaces around both.
pub fn parse_pair(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.trim().is_empty() => Ok((key.trim().to_owned(), value.trim().to_owned())),
        _ => Err(format!("`{text}` is not KEY=VALUE")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    fn words(line: &str) -> Vec<OsString> {
        line.split_whitespace().map(OsString::from).collect()
    }

    fn read(line: &str) -> Result<Cli, clap::Error> {
        crate::parse(&words(line))
    }

    #[test]
    fn a_command_is_the_same_alone_and_among_all() {
        for command in Cli::command().get_subcommands() {
            let name = command.get_name();
            let root = only_named(&words(&format!("strandline --json {name}"))).expect(name);
            let shown = |command: &clap::Command| command.clone().render_long_help().to_string();
            assert_eq!(shown(root.find_subcommand(name).expect(name)), shown(command));
        }
    }

    #[test]
    fn the_value_of_an_option_is_not_taken_for_the_command() {
        let cli = read("strandline --bootstrap topic produce topic").unwrap();
        assert!(matches!(cli.command, Command::Produce(_)) && cli.global.bootstrap == "topic");
    }

    #[test]
    fn flags_of_nodes_do_not_conflict_with_global_ones() {
        Cli::command().debug_assert();
    }

    #[test]
    fn every_command_has_a_description_and_an_example() {
        fn walk(command: &clap::Command, path: &str) {
            let path = format!("{path} {}", command.get_name());
            assert!(command.get_about().is_some(), "{path} has no description");
            if command.get_subcommands().next().is_none() {
                let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
                assert!(help.contains(path.trim()), "{path} has no example");
            }
            for argument in command.get_arguments() {
                assert!(argument.get_help().is_some(), "{path} {} has no description", argument.get_id());
            }
            command.get_subcommands().for_each(|inner| walk(inner, &path));
        }
        walk(&Cli::command(), "");
    }

    #[test]
    fn documented_command_lines_are_accepted() {
        for line in [
            "strandline dev --nodes 3 --data-dir ./d --kafka-port 9092 --grpc-port 7070 --peer-port 7170 --http-port 8080 --no-restart",
            "strandline dev --nodes 1 -- --log-level debug",
            "strandline demo --rate 1000000 --minutes 5",
            "strandline demo --seconds 20 --no-groups --json",
            "strandline serve --config node.toml",
            "strandline serve --node-id 1 --data-dir d --listen-grpc 0.0.0.0:7070 --advertise-grpc h:7070 \
             --listen-peer 0.0.0.0:7170 --advertise-peer h:7170 --form-cluster 1=a:1,2=b:2,3=c:3",
            "strandline serve --node-id 4 --data-dir d --join a:7170 --log-retention-ms -1",
            "strandline topic create t --partitions 12 --replication 3 --config flush=ack --config retention.ms=1000",
            "strandline topic list --json",
            "strandline topic describe t",
            "strandline topic alter t --config retention.ms=1 --unset flush",
            "strandline topic add-partitions t --partitions 24",
            "strandline topic delete t",
            "strandline produce t --key-separator : --acks all --partition 3 --compression zstd",
            "strandline consume t --group g --from earliest --max-messages 5 --exit-at-end --format %v",
            "strandline consume t --from 17 --partition 0",
            "strandline consume t --from 2026-01-31T12:00:00Z",
            "strandline consume t --decode --json",
            "strandline produce t --value-schema latest --key-schema 2 --key-separator |",
            "strandline schema register t-value t.proto --reference m.proto=m@2 --property major=2",
            "strandline schema describe t-value --version 2 --text",
            "strandline schema describe --id 7",
            "strandline schema check t-value t.avsc --version latest",
            "strandline schema check t.avsc",
            "strandline schema check t.avsc --against a.avsc --against - --compatibility full-transitive",
            "strandline schema delete t-value --version 2 --permanent --yes",
            "strandline schema config --subject t-value --compatibility FULL --unset normalize",
            "strandline schema mode READWRITE",
            "strandline acl add --user ci --subject orders-* --allow write",
            "strandline group list",
            "strandline group describe g --json",
            "strandline group reset g --topic t --to earliest",
            "strandline group reset g --topic t --by -10",
            "strandline group delete g",
            "strandline txn list --state ongoing --state PrepareCommit --older-than 5m",
            "strandline txn describe billing-1 --json",
            "strandline txn abort billing-1",
            "strandline cluster status --bootstrap a:1,b:2",
            "strandline topic list --user alice --password-file p --ca-file ca.pem",
            "strandline cluster status --client-config env",
            "strandline cert authority --dir d --name n --days 9",
            "strandline cert node a.example 10.0.0.1 --dir d",
            "strandline cert client alice --days 9",
            "strandline cert renew --within 9",
            "strandline cert show ca.pem",
            "strandline dev --secure --convert",
            "strandline user add alice",
            "strandline user password alice --generate --user admin",
            "strandline user remove alice --keep-rules",
            "strandline user logout alice",
            "strandline role add payments --user a --user b --provider-group /eng --login admin",
            "strandline role remove payments --user a",
            "strandline role describe payments --user admin",
            "strandline acl add --role payments --consumer --topic t --group g",
            "strandline login --no-browser --dir d --wait 1m",
            "strandline logout --dir d",
            "strandline whoami",
            "strandline acl list --user alice --topic orders",
            "strandline acl add --user alice --topic orders.* --allow read,write",
            "strandline acl add --user alice --login admin --consumer --topic t --group g",
            "strandline acl remove --user alice --dry-run",
            "strandline cluster status --wait",
            "strandline cluster status --wait=30s --json",
            "strandline cluster replace-node 3",
            "strandline cluster replace-node 3 --with 4 --dry-run",
            "strandline cluster replace-node 3 --cancel",
            "strandline cluster drain 3 --leaders-only",
            "strandline cluster drain 3 --undo",
            "strandline cluster cordon 3",
            "strandline cluster uncordon 3",
            "strandline cluster rebalance --dry-run",
            "strandline cluster rebalance --cancel",
            "strandline cluster moves --json",
            "strandline topic alter t --replication 3 --dry-run",
            "strandline topic reassign t:3 --to 1,2,4 --no-wait",
            "strandline topic reassign t --cancel",
            "strandline topic elect-leader t:0 --to 2",
            "strandline topic elect-leader t --unclean --yes",
            "strandline cluster remove-node 3",
            "strandline cluster remove-node 3 --cancel",
            "strandline cluster transfer-leadership",
            "strandline cluster transfer-leadership --to 2",
            "strandline cluster backup ./b --topic t --topic u",
            "strandline cluster restore ./b --json",
            "strandline bench produce --topic t --partitions 12 --size 1024 --acks all --rate 1000 --duration 10s",
            "strandline bench consume --topic t --duration 10s",
            "strandline bench latency --topic t --rate 100 --duration 10s --json",
            "strandline bench load --via http --rate 20k --concurrency 500 --duration 10s --size 200 --html r.html",
            "strandline bench load --via kafka --rate max --brokers a:1,b:2 --acks leader --batch 10 --keys 100 --json",
            "strandline bench load --via grpc --find-limit --limit-p99 50ms --warmup 2s",
            "strandline migrate check --from a:1,b:2 --from-config c.properties --topic t* --exclude-group g",
            "strandline migrate start --from a:1 --login-file /etc/c --since 7d --rate 10MB --hold-deletes --no-wait",
            "strandline migrate start --again t --link old",
            "strandline migrate status --wait=5s --partitions",
            "strandline migrate cutover t u --fence --quiet 2s --no-way-back",
            "strandline migrate group g --back",
            "strandline migrate skip t:3 17",
            "strandline migrate lost t --records --format %v",
            "strandline mirror start --from a:1 --from-client-config env --from-config a --back-config b",
            "strandline mirror start --again t",
            "strandline mirror switch t --from a:1 --wait 10s",
            "strandline mirror promote --yes",
            "strandline mirror rejoin --from a:1,b:2",
            "strandline completions bash",
            "strandline config list",
        ] {
            if let Err(error) = read(line) {
                panic!("{line}\n{error}");
            }
        }
    }

    #[test]
    fn invalid_command_lines_exit_with_code_2() {
        for line in [
            "strandline",
            "strandline topic create",
            "strandline produce t --acks some",
            "strandline consume t --from soon",
            "strandline consume t --format %q",
            "strandline group reset g --topic t",
            "strandline group reset g --topic t --to earliest --by 1",
            "strandline group reset g --topic t --by 1h",
            "strandline txn list --state hanging",
            "strandline produce t --key-schema latest",
            "strandline produce t --value-schema 0",
            "strandline schema check t.avsc --version 1",
            "strandline schema check t.avsc --reference m=m",
            "strandline schema check t-value t.avsc --against a.avsc",
            "strandline schema delete t-value --version 0",
            "strandline schema config --subject t-value --context c",
            "strandline acl add --user a --role r --topic t --allow read",
            "strandline demo --rate 9999",
            "strandline demo --minutes 1 --seconds 1",
            "strandline serve --datadir x",
            "strandline dev --nodes 0",
            "strandline topic create t --config flush",
            "strandline topic alter t --replication 3 --config flush=os",
            "strandline topic reassign t",
            "strandline topic elect-leader t --yes",
            "strandline cluster replace-node",
            "strandline migrate check",
            "strandline migrate start",
            "strandline migrate start --from kafka-1",
            "strandline migrate start --from a:1 --since 7",
            "strandline migrate start --from a:1 --from-config a --login-file b",
            "strandline migrate start --again t --rate 1MB",
            "strandline migrate skip t 17",
            "strandline migrate status --watch --wait",
            "strandline mirror start",
            "strandline mirror switch",
        ] {
            assert_eq!(read(line).unwrap_err().exit_code(), 2, "{line}");
        }
    }

    #[test]
    fn a_guess_leads_to_the_command_that_does_the_work() {
        for (line, tip) in [
            ("strandline topic alter t --partitions 3", "topic add-partitions"),
            ("strandline topic alter t --partitions=3", "topic add-partitions"),
            ("strandline cluster add-node 4", "serve --join"),
            ("strandline cluster --help", "serve --join"),
        ] {
            let text = read(line).unwrap_err().to_string();
            assert!(text.contains(tip), "{line}: {text}");
        }
    }

    #[test]
    fn the_help_of_a_node_is_short_and_exit_codes_fit_a_narrow_terminal() {
        let help = read("strandline serve --help").unwrap_err().to_string();
        assert!(help.contains("--listen-kafka <") && !help.contains("--raft-heartbeat-ms"), "{help}");
        assert_eq!(exit::HELP.lines().find(|line| line.chars().count() > 80), None);
    }

    #[test]
    fn times_and_sizes_take_units() {
        assert_eq!(parse_time("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(parse_time("1.5"), Ok(Duration::from_millis(1500)));
        assert_eq!(parse_time("2m"), Ok(Duration::from_secs(120)));
        assert!(["", "0", "x", "5y", "-1s"].iter().all(|text| parse_time(text).is_err()));
        assert!(parse_time(&format!("{}h", u64::MAX)).unwrap_err().contains("too large"));
        assert_eq!(
            (parse_size("1024"), parse_size("16KiB"), parse_size("1.5GB")),
            (Ok(1024), Ok(16_384), Ok(1_500_000_000))
        );
        assert!(["", "x", "5y"].iter().all(|text| parse_size(text).is_err()));
        assert_eq!(parse_pair("a=b=c"), Ok(("a".into(), "b=c".into())));
        assert!(parse_pair("=b").is_err());
    }
}
