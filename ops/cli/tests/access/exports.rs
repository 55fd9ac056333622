//! The property of `export`: for any cluster and any user, applying the export gives a cluster that behaves the same,
//! or the export names what it left out and exits with 8. It never has anything that the cluster lacks.

use super::{ADMIN_PASSWORD, SecuredNode};
use crate::common::{Cli, SingleNode, client_builder, run_with_input};
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::process::Output;
use strandline_backup::schemas::scopes;
use strandline_client::AclOperation::{Describe, DescribeConfigs};
use strandline_client::ResourceType::{Group, Subject, Topic};
use strandline_client::schemas::{SchemaContent, SchemaFilter, SchemaReference, SchemaType, Version};
use strandline_client::{AccessFilter, AccessRule, Client, NewTopic, Quota, QuotaName, Role};
use strandline_effort::quick_or_whole;
use strandline_operations::queues::{self, NewQueue};

const PASSWORD: &str = "a-long-password";
const TEAMS: [&str; 2] = ["shop.", "hr."];
const CLUSTER_SETTINGS: [(&str, &str); 6] = [
    ("log.retention.ms", "-1"),
    ("log.retention.bytes", "5000000000"),
    ("message.max.bytes", "3000000"),
    ("log.flush.mode", "os"),
    ("log.message.timestamp.type", "LogAppendTime"),
    ("num.partitions", "2"),
];
const TOPIC_SETTINGS: [(&str, &str); 4] = [
    ("retention.ms", "86400000"),
    ("flush", "interval"),
    ("cleanup.policy", "compact"),
    ("segment.ms", "3600000"),
];
const QUEUE_SETTINGS: [(&str, &str); 3] =
    [("share.ordering", "key"), ("share.delivery.count.limit", "9"), ("share.auto.offset.reset", "latest")];

/// The values in force in a cluster, by the kind and the name of each object.
type Behaviour = BTreeMap<(Kind, String), String>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    ClusterSetting,
    Topic,
    Queue,
    GroupSettings,
    Subject,
    SubjectSettings,
    Context,
    User,
    Role,
    Acl,
    Quota,
}

impl Kind {
    /// Returns the phrases with which an export may name such an omission.
    fn phrases(self) -> &'static [&'static str] {
        match self {
            Kind::ClusterSetting => &["settings of the cluster"],
            Kind::Topic => &["lacks topics", "lack topics", "inherited settings", "dead-letter topic"],
            Kind::Queue => &["queue"],
            Kind::GroupSettings => &["settings of groups"],
            Kind::Subject => &["subjects"],
            Kind::SubjectSettings => &["settings of subjects", "references to subjects"],
            Kind::Context => &["contexts"],
            Kind::User => &["no users"],
            Kind::Role => &["no roles"],
            Kind::Acl => &["no ACLs"],
            Kind::Quota => &["no quotas"],
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_export_gives_the_same_cluster_or_names_what_it_lacks() {
    let mut faults = Vec::new();
    let mut exit_codes = BTreeSet::new();
    for seed in 0..quick_or_whole(4, 40) {
        let rng = &mut StdRng::seed_from_u64(seed);
        let of_node = some_of(rng, &[("--log-roll-ms", "7200000"), ("--log-retention-ms", "9000000000")]);
        let source = SecuredNode::start_with(|_| {
            of_node.iter().map(|(flag, value)| format!("{flag}={value}")).collect()
        });
        let client = source.client("admin", ADMIN_PASSWORD).build().unwrap();
        add_objects(&client, rng).await;
        let users = ["all", "most", "many", "some"];
        for (user, losses) in users.into_iter().zip([0, 1, 2, 4]) {
            client.admin().add_user(user, PASSWORD).await.unwrap();
            let mut rules = permissions(user, losses, rng);
            for rule in rules.iter_mut().filter(|rule| rule.allow && rng.random_bool(0.5)) {
                rule.principal = format!("Role:{user}");
            }
            client.admin().put_role(&Role::new(user).user(user)).await.unwrap();
            client.admin().add_access_rules(&rules).await.unwrap();
        }
        let original = observe(&client).await;
        for (number, user) in (seed..).zip(users) {
            let prefix = (number % 2 == 1).then_some(TEAMS[0]);
            let mut args = vec!["export"];
            args.extend(prefix.iter().flat_map(|prefix| ["--prefix", *prefix]));
            let export = source.run_as(user, PASSWORD, &args);
            exit_codes.insert(export.status.code());
            if let Err(fault) = judge(&source, &original, &export, prefix).await {
                faults.push(format!("seed {seed}, user {user}, {args:?}: {fault}"));
            }
            if user == "all" && !export.status.success() {
                faults.push(format!("seed {seed}: a user who may read everything gets {}", export.status));
            }
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n\n"));
    assert_eq!(exit_codes, BTreeSet::from([Some(0), Some(8)]));
}

async fn judge(
    source: &SecuredNode,
    original: &Behaviour,
    export: &Output,
    prefix: Option<&str>,
) -> Result<(), String> {
    let file = String::from_utf8_lossy(&export.stdout);
    let said = String::from_utf8_lossy(&export.stderr);
    let code = export.status.code();
    if !matches!(code, Some(0 | 8)) {
        return Err(format!("the export fails: {said}"));
    }
    let login = [("STRANDLINE_USER", "admin"), ("STRANDLINE_PASSWORD", ADMIN_PASSWORD)];
    apply(&source.cli(), &file, &["--dry-run"], &login)
        .map_err(|plan| format!("it differs from its source:\n{plan}"))?;

    let target = SingleNode::start(&[]);
    let variables = file.lines().filter_map(|line| line.trim().strip_prefix("password_env: "));
    let passwords: Vec<(&str, &str)> = variables.map(|variable| (variable, PASSWORD)).collect();
    apply(&target.cli, &file, &[], &passwords)
        .map_err(|why| format!("it cannot be applied:\n{why}\n{file}"))?;
    let copy = observe(&client_builder().bootstrap(target.cli.bootstrap.clone()).build().unwrap()).await;

    for object in original.keys().chain(copy.keys()) {
        let (kind, name) = object;
        let is_selected = prefix.is_none_or(|prefix| name.trim_start_matches("dlq.").starts_with(prefix));
        let is_named = code == Some(8) && kind.phrases().iter().any(|phrase| said.contains(phrase));
        if is_selected && original.get(object) != copy.get(object) && !is_named {
            let before = original.get(object);
            let after = copy.get(object);
            return Err(format!("{object:?} was {before:?} and is {after:?}; exit code {code:?}: {said}"));
        }
    }
    Ok(())
}

fn apply(cli: &Cli, file: &str, flags: &[&str], variables: &[(&str, &str)]) -> Result<(), String> {
    let mut command = cli.command(&["apply", "-"]);
    command.args(flags).envs(variables.iter().copied());
    let output = run_with_input(command, file);
    if output.status.success() {
        return Ok(());
    }
    Err(String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

fn some_of(rng: &mut StdRng, pairs: &[(&str, &str)]) -> Vec<(String, String)> {
    let chosen = pairs.iter().filter(|_| rng.random_bool(0.4));
    chosen.map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

/// Adds objects of every kind. The cluster's defaults change in between, so some topics are older than they are.
async fn add_objects(client: &Client, rng: &mut StdRng) {
    let admin = client.admin();
    let schemas = client.schemas();
    let full = scopes::with_one("compatibilityLevel", &json!("FULL")).unwrap();
    for team in TEAMS {
        for name in ["orders", "secret"] {
            let mut topic = NewTopic::new(format!("{team}{name}")).partitions(rng.random_range(1..3));
            for (key, value) in some_of(rng, &TOPIC_SETTINGS) {
                topic = topic.config(key, value);
            }
            admin.create_topic(topic.replication_factor(1)).await.unwrap();
        }
        admin.alter_node_settings(None, some_of(rng, &CLUSTER_SETTINGS), []).await.unwrap();

        let queue = NewQueue {
            topic: format!("{}mail", TEAMS.choose(rng).unwrap()),
            group: format!("{team}secret"),
            partitions: Some(1),
            replication: Some(1),
            configs: some_of(rng, &QUEUE_SETTINGS),
            ..NewQueue::default()
        };
        queues::create(client, &queue, super::LIMIT).await.unwrap();
        let timeout = BTreeMap::from([("consumer.session.timeout.ms".to_owned(), "60000".to_owned())]);
        admin.alter_group_configs(&format!("{team}readers"), timeout, Vec::new()).await.unwrap();

        let secret = format!("{team}secret");
        let size =
            SchemaContent::new(SchemaType::Avro, r#"{"type": "enum", "name": "Size", "symbols": ["S"]}"#);
        schemas.register(&secret, &size).await.unwrap();
        let mut sizes = SchemaContent::new(SchemaType::Avro, r#"{"type": "array", "items": "Size"}"#);
        sizes.references.push(SchemaReference::new("Size", secret.as_str(), Version::Number(1)));
        schemas.register(&format!("{team}orders-value"), &sizes).await.unwrap();
        for scope in [secret, format!("{team}orders-value"), ":.:".to_owned()] {
            if rng.random_bool(0.5) {
                schemas.set_settings(&scope, &full, &[]).await.unwrap();
            }
        }

        let user = format!("{team}app");
        admin.add_user(&user, PASSWORD).await.unwrap();
        admin
            .add_access_rules(&[AccessRule::allow(&user, Describe, Topic, &format!("{team}*"))])
            .await
            .unwrap();
        add_role(client, team, rng).await;
        let limits =
            BTreeMap::from([(Quota::PRODUCER_BYTE_RATE.to_owned(), rng.random_range(1_000_000..9_000_000))]);
        admin
            .set_quota(&Quota { user: Some(QuotaName::Named(user)), client_id: None, limits })
            .await
            .unwrap();
    }
}

/// Adds a role, which may have no members, with an ACL for the topics of any team.
async fn add_role(client: &Client, team: &str, rng: &mut StdRng) {
    let mut role = Role::new(format!("{team}staff"));
    let users = ["shop.app", "hr.app", "zoë@corp.example", "CN=a,O=b", "no"];
    role.users.extend(users.into_iter().filter(|_| rng.random_bool(0.4)).map(str::to_owned));
    let groups = ["/eng/payments", "007", "null", "Sales, EU #1", " padded ", "CORP\\ops", "Role:x", "*"];
    role.provider_groups.extend(groups.into_iter().filter(|_| rng.random_bool(0.4)).map(str::to_owned));
    let topics = format!("{}*", TEAMS.choose(rng).unwrap());
    let admin = client.admin();
    admin.put_role(&role).await.unwrap();
    admin.add_access_rules(&[AccessRule::allow_role(&role.name, Describe, Topic, &topics)]).await.unwrap();
}

/// Returns the eight permissions to read everything, of which `losses` are missing, narrower or partly denied.
fn permissions(user: &str, losses: usize, rng: &mut StdRng) -> Vec<AccessRule> {
    let mut rules = Vec::new();
    for operation in [Describe, DescribeConfigs] {
        rules.push(AccessRule::allow_cluster(user, operation));
        rules.extend(
            [Topic, Group, Subject].map(|resource| AccessRule::allow(user, operation, resource, "*")),
        );
    }
    rules.shuffle(rng);
    for rule in rules.split_off(rules.len() - losses) {
        if rule.name != "*" {
            continue;
        }
        match rng.random_range(0..3) {
            0 => {}
            1 => rules.push(AccessRule::allow(user, rule.operation, rule.resource, "shop.*")),
            _ => {
                let name = format!("{}secret", TEAMS.choose(rng).unwrap());
                let mut denial = AccessRule::allow(user, rule.operation, rule.resource, &name);
                denial.allow = false;
                rules.extend([rule, denial]);
            }
        }
    }
    rules
}

/// Reads the values in force, without the code of `export`.
async fn observe(client: &Client) -> Behaviour {
    let admin = client.admin();
    let mut found = Behaviour::new();
    for setting in admin.node_settings().await.unwrap() {
        found.insert((Kind::ClusterSetting, setting.key), setting.value);
    }
    for topic in admin.list_confirmed_topics().await.unwrap() {
        let configs = admin.topic_configs(&topic.name).await.unwrap();
        let values: Vec<String> =
            configs.iter().map(|config| format!("{}={}", config.name, config.value)).collect();
        let value = format!("{} partitions, {}", topic.partitions.len(), values.join(" "));
        found.insert((Kind::Topic, topic.name.to_string()), value);
    }
    let mut groups: BTreeSet<String> = admin.list_group_configs().await.unwrap().into_keys().collect();
    for queue in admin.list_queues().await.unwrap() {
        groups.insert(queue.group.clone());
        found.insert((Kind::Queue, queue.group), queue.topics.join(" "));
    }
    for group in groups {
        let configs = admin.group_configs(&group).await.unwrap();
        let values: Vec<String> =
            configs.iter().map(|config| format!("{}={:?}", config.name, config.value)).collect();
        found.insert((Kind::GroupSettings, group), values.join(" "));
    }
    for schema in client.schemas().list(SchemaFilter::all()).await.unwrap() {
        found.entry((Kind::Subject, schema.subject)).or_default().push_str(&schema.content.text);
    }
    for scope in client.schemas().scopes(":*:").await.unwrap() {
        let kind = if TEAMS.iter().any(|team| scope.name.starts_with(team)) {
            Kind::SubjectSettings
        } else {
            Kind::Context
        };
        found.insert((kind, scope.name), format!("{:?}", scope.settings));
    }
    for user in admin.list_users().await.unwrap() {
        found.insert((Kind::User, user.name), String::new());
    }
    for role in admin.list_roles().await.unwrap() {
        found.insert((Kind::Role, role.name.clone()), format!("{role:?}"));
    }
    for rule in admin.list_access_rules(&AccessFilter::default()).await.unwrap() {
        found.insert((Kind::Acl, format!("{} {rule:?}", rule.name)), String::new());
    }
    for quota in admin.quotas().await.unwrap() {
        let Some(QuotaName::Named(user)) = quota.user else { panic!("a quota without a user") };
        found.insert((Kind::Quota, user), format!("{:?}", quota.limits));
    }
    found
}
