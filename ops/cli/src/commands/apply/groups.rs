//! The sections `queues` and `groups`. A queue is a share group with its topics; of other groups, a file has only the
//! settings.

use super::declaration::{Declaration, Prefixes, declare};
use super::document::{Fields, Location, Node, TableBuilder};
use super::execute::Operation;
use super::plan::{Action, Change, Comparison, Plan};
use super::settings::{self, Settings, SettingsChange};
use super::state::ClusterState;
use super::topics::{self, DeclaredTopic};
use super::usage::Usage;
use crate::commands::watch::count;
use crate::exit::{Exit, Failure};
use std::collections::{BTreeMap, BTreeSet};
use strandline_client::{Admin, Error, ErrorCode, NewTopic, ResourceType};
use strandline_metadata::Rejection;
use strandline_metadata::configs::ConfigKind;
use strandline_metadata::machine::check_group_id;
use strandline_metadata::share::{
    CONSUMER_CONFIGS, CONSUMER_PREFIX, ConsumerTimeouts, DEAD_LETTER_TOPIC, find_group_key,
    validate_group_configs,
};
use strandline_node::config::plain_number;
use strandline_operations::preview::usage::LogOffsets;
use strandline_operations::queues::{
    DEAD_LETTERS_ENABLE, check_takes_letters, compaction_warning, default_settings, for_dead_letters,
};

/// The key that decides where a queue begins in a topic.
const OFFSET_RESET: &str = "share.auto.offset.reset";

/// A group of the file.
pub struct DeclaredGroup {
    location: Location,
    is_queue: bool,
    topics: BTreeSet<String>,
    /// For a queue, these include the defaults of `strandline queue create`.
    settings: Settings,
}

impl DeclaredGroup {
    fn dead_letter_topic(&self) -> Option<&String> {
        self.settings.get(DEAD_LETTER_TOPIC).filter(|name| self.is_queue && !name.is_empty())
    }
}

impl AsRef<Location> for DeclaredGroup {
    fn as_ref(&self) -> &Location {
        &self.location
    }
}

/// Adds the queues of a section.
pub fn read_queues(section: &Node, groups: &mut BTreeMap<String, DeclaredGroup>) -> Result<(), Failure> {
    for fields in Fields::of_named(section, &["group", "topics", "config"])? {
        let name = fields.require("group")?.text()?;
        declare(groups, name, read_group(name, &fields, true)?, &fields.location)?;
    }
    Ok(())
}

/// Adds the groups of a section.
pub fn read_groups(section: &Node, groups: &mut BTreeMap<String, DeclaredGroup>) -> Result<(), Failure> {
    for fields in Fields::of_named(section, &["name", "config"])? {
        let name = fields.require("name")?.text()?;
        declare(groups, name, read_group(name, &fields, false)?, &fields.location)?;
    }
    Ok(())
}

fn read_group(name: &str, fields: &Fields, is_queue: bool) -> Result<DeclaredGroup, Failure> {
    let location = &fields.location;
    check_group_id(name)
        .map_err(|why| location.mistake(format_args!("invalid group name {name:?}: {why}")))?;
    let topics = fields.items("topics").iter().map(|topic| topic.parse(topics::parse_name));
    let topics = topics.collect::<Result<BTreeSet<String>, Failure>>()?;
    let mut settings = if is_queue { default_settings(name) } else { Settings::new() };
    settings.extend(settings::read(fields, normalize)?);
    validate_group_configs(&settings::shared(&settings)).map_err(|error| location.mistake(error))?;
    if let Some(topic) = settings.get(DEAD_LETTER_TOPIC).filter(|topic| topics.contains(*topic)) {
        return Err(location.mistake(format_args!("topic {topic} cannot take its own dead letters")));
    }
    Ok(DeclaredGroup { location: location.clone(), is_queue, topics, settings })
}

fn normalize(key: &str, text: &str) -> Result<String, Rejection> {
    let row = find_group_key(key)?;
    let text = text.trim();
    let value = match row.kind {
        ConfigKind::Boolean => text.to_ascii_lowercase(),
        ConfigKind::Number { .. } => plain_number(key, text).unwrap_or_else(|| text.to_owned()),
        _ => text.to_owned(),
    };
    row.check(&value)?;
    Ok(value)
}

/// Returns the topics that the queues of a file read, and their dead-letter topics.
pub fn needed_topics(file: &Declaration) -> BTreeSet<&String> {
    file.groups.values().flat_map(|group| group.topics.iter().chain(group.dead_letter_topic())).collect()
}

/// Returns the dead-letter topics of the queues that the file neither declares nor prunes, each with one such queue.
pub fn foreign_dead_letter_topics<'a>(
    comparison: &Comparison<'a>,
    usage: &Usage,
) -> BTreeMap<&'a String, &'a String> {
    let &Comparison { file, cluster, options, .. } = comparison;
    let mut topics = BTreeMap::new();
    for (group, settings) in &cluster.group_settings {
        let stays = !options.pruned.cover(group) || usage.is_in_use(group);
        let is_foreign = stays && !file.groups.contains_key(group);
        if is_foreign
            && cluster.queues.contains_key(group)
            && let Some(topic) = settings.get(DEAD_LETTER_TOPIC)
        {
            topics.insert(topic, group);
        }
    }
    topics
}

/// Returns a queue with hidden settings that stays and may write its dead letters to this topic. With `--yes`, there is
/// none.
pub fn possible_dead_letter_source<'a>(comparison: &Comparison<'a>, topic: &str) -> Option<&'a String> {
    let &Comparison { cluster, options, .. } = comparison;
    let takes_letters =
        cluster.topics[topic].settings.get(DEAD_LETTERS_ENABLE).is_some_and(|value| value == "true");
    if options.is_confirmed || !takes_letters {
        return None;
    }
    let mut remaining = cluster.queues.keys().filter(|queue| !options.pruned.cover(queue));
    remaining.find(|queue| cluster.hides_settings(ResourceType::Group, queue))
}

fn own_settings(cluster: &ClusterState, group: &str) -> Settings {
    cluster.group_settings.get(group).cloned().unwrap_or_default()
}

/// Returns the settings of a queue, with the values in force of the keys for which a file has other defaults.
fn queue_settings(cluster: &ClusterState, group: &str) -> Settings {
    let mut settings = own_settings(cluster, group);
    for key in default_settings(group).into_keys() {
        let default = find_group_key(&key).expect("a key of the table").default;
        settings.entry(key).or_insert_with(|| default.to_owned());
    }
    settings
}

/// Plans the new and the changed groups, and the missing topics of queues.
pub async fn plan(comparison: &Comparison<'_>, plan: &mut Plan) -> Result<(), Failure> {
    let &Comparison { client, file, cluster, .. } = comparison;
    if file.groups.is_empty() {
        return Ok(());
    }
    plan_job_topics(comparison, plan).await?;
    plan_dead_letter_topics(comparison, plan).await?;
    let consumer_groups = client.admin().list_groups().await?;
    for (name, group) in &file.groups {
        let queue = cluster.queues.get(name).filter(|_| group.is_queue);
        let create = group.is_queue && queue.is_none();
        if create && consumer_groups.iter().any(|other| other.group == *name) {
            let message = format!("{name} is a consumer group; choose another name for the queue");
            return Err(group.location.locate(Failure::new(Exit::Refused, message)));
        }
        let kind = if group.is_queue { "queue" } else { "group" };
        let is_hidden = cluster.hides_settings(ResourceType::Group, name);
        if is_hidden {
            plan.cannot_compare(kind, name, &group.location);
        }
        let current = if is_hidden && !create {
            group.settings.clone()
        } else if queue.is_some() {
            queue_settings(cluster, name)
        } else {
            own_settings(cluster, name)
        };
        let unread =
            group.topics.iter().filter(|topic| queue.is_none_or(|queue| !queue.topics.contains(topic)));
        let topics: Vec<String> = unread.cloned().collect();
        let mut details = Vec::new();
        for topic in &topics {
            details.extend(describe_start(comparison, group, topic).await);
        }
        details.extend(settings::describe(&current, &group.settings));
        if !create && details.is_empty() {
            continue;
        }
        check_timeouts(&client.admin(), group).await?;
        let action = if create { Action::Create } else { Action::Alter };
        let settings = SettingsChange::between(&current, &group.settings);
        let change = Change::new(action, kind, name, Operation::PutGroup { settings, create, topics });
        plan.changes.push(change.at(&group.location).with_details(details));
    }
    Ok(())
}

/// Describes how a queue begins to read a topic.
async fn describe_start(comparison: &Comparison<'_>, queue: &DeclaredGroup, topic: &str) -> Vec<String> {
    let mut lines = vec![format!("reads topic {topic}")];
    if comparison.cluster.topics.contains_key(topic) && begins_at_earliest(queue) {
        lines.push(match count_records(&comparison.client.admin(), topic).await {
            Some(records) => format!("Begins with {} of topic {topic}.", count(records as usize, "job")),
            None => format!("Begins with all records of topic {topic} as jobs."),
        });
    }
    let policy = topic_settings(comparison, topic).and_then(|settings| settings.get("cleanup.policy"));
    if policy.is_some_and(|policy| policy.contains("compact")) {
        lines.push(format!("note: {}", compaction_warning(topic)));
    }
    lines
}

fn begins_at_earliest(queue: &DeclaredGroup) -> bool {
    queue.settings.get(OFFSET_RESET).is_some_and(|start| start == "earliest")
}

async fn count_records(admin: &Admin, topic: &str) -> Option<i64> {
    let topic = admin.describe_topic(topic).await.ok()?;
    Some(LogOffsets::of(admin, &topic).await?.records())
}

/// Warns of a queue that begins in a topic of a queue that the file lacks, which is how a new name looks.
pub fn note_repeated_jobs(comparison: &Comparison<'_>, plan: &mut Plan) {
    let &Comparison { file, cluster, .. } = comparison;
    for change in &plan.changes {
        let Operation::PutGroup { topics, .. } = &change.operation else { continue };
        if !file.groups.get(&change.name).is_some_and(begins_at_earliest) {
            continue;
        }
        for (old, queue) in cluster.queues.iter().filter(|(old, _)| !file.groups.contains_key(*old)) {
            if let Some(topic) = topics.iter().find(|topic| queue.topics.contains(*topic))
                && redriven_queue(cluster, old).is_none()
            {
                plan.warnings.push(format!(
                    "queue {} also runs the jobs of topic {topic} that queue {old} has finished; a queue cannot be \
                     renamed, and {OFFSET_RESET}=latest skips all present jobs",
                    change.name
                ));
            }
        }
    }
}

/// Checks the timeouts of a group's consumers together with the nodes' defaults, as the change itself will.
async fn check_timeouts(admin: &Admin, group: &DeclaredGroup) -> Result<(), Failure> {
    if !group.settings.keys().any(|key| key.starts_with(CONSUMER_PREFIX)) {
        return Ok(());
    }
    let mut in_force = group.settings.clone();
    // For a user who may not describe the cluster, only the file's values are compared.
    let nodes = admin.describe_nodes().await.unwrap_or_default();
    if let Some(report) = nodes.into_iter().find_map(|node| node.report) {
        for key in CONSUMER_CONFIGS {
            let default =
                report.config.get(&format!("group.{}", key.name)).map_or(key.default, String::as_str);
            in_force.entry(key.name.to_owned()).or_insert_with(|| default.to_owned());
        }
    }
    let unlimited = ConsumerTimeouts { session_ms: u32::MAX, heartbeat_ms: 0 };
    unlimited.check(&settings::shared(&in_force)).map_err(|error| group.location.mistake(error))
}

/// Returns the settings that a topic will have; `None` if neither the file nor the cluster has it.
fn topic_settings<'a>(comparison: &Comparison<'a>, name: &str) -> Option<&'a Settings> {
    let declared = comparison.file.topics.get(name).map(|topic| &topic.settings);
    declared.or(comparison.cluster.topics.get(name).map(|topic| &topic.settings))
}

/// Returns the checked request for a topic that only a queue names. It has the replicas of the queue's other topics.
async fn implied_topic(
    comparison: &Comparison<'_>,
    name: &str,
    queue: &DeclaredGroup,
    denial: &mut Option<Error>,
) -> Result<NewTopic, Failure> {
    let topic = DeclaredTopic {
        location: queue.location.clone(),
        partitions: None,
        replication: queue
            .topics
            .iter()
            .filter_map(|topic| comparison.file.topics.get(topic)?.replication)
            .max(),
        settings: Settings::from([("cleanup.policy".to_owned(), "delete".to_owned())]),
        inherited: Settings::new(),
    };
    let request = topic.request(name);
    let checked = comparison.client.admin().create_topic(request.clone().validate_only()).await;
    match topics::unless_denied(checked, denial) {
        // Another run may have created it since the topics were listed.
        Err(error) if error.code() != Some(ErrorCode::TopicExists) => Err(queue.location.locate(error)),
        _ => Ok(request),
    }
}

async fn plan_job_topics(comparison: &Comparison<'_>, plan: &mut Plan) -> Result<(), Failure> {
    let groups = &comparison.file.groups;
    // One queue may read the dead letters of another.
    let mut planned: BTreeSet<&String> =
        groups.values().filter_map(DeclaredGroup::dead_letter_topic).collect();
    for (group, queue) in groups {
        for name in &queue.topics {
            if topic_settings(comparison, name).is_some() || !planned.insert(name) {
                continue;
            }
            let mut denial = None;
            let operation =
                Operation::CreateTopic(implied_topic(comparison, name, queue, &mut denial).await?);
            let change = Change::new(Action::Create, "topic", name, operation).at(&queue.location);
            let details = vec![format!("for the jobs of queue {group}")];
            plan.changes.push(Change { denial, details, ..change });
        }
    }
    Ok(())
}

async fn plan_dead_letter_topics(comparison: &Comparison<'_>, plan: &mut Plan) -> Result<(), Failure> {
    let groups = &comparison.file.groups;
    let mut missing = BTreeMap::new();
    for (group, queue) in groups {
        let Some(name) = queue.dead_letter_topic() else { continue };
        let Some(settings) = topic_settings(comparison, name) else {
            missing.insert(name, (group, queue));
            continue;
        };
        let mut settings = settings.clone();
        settings.entry(DEAD_LETTERS_ENABLE.to_owned()).or_insert_with(|| "false".to_owned());
        check_takes_letters(name, &settings).map_err(|failure| {
            queue.location.locate(failure).hint(format_args!(
                "set that in the topic's `config`, or name another topic in {DEAD_LETTER_TOPIC}"
            ))
        })?;
    }
    for (&name, &(group, queue)) in &missing {
        let writers = groups.values().filter(|other| other.dead_letter_topic() == Some(name));
        let sources =
            writers.flat_map(|writer| &writer.topics).filter(|source| !missing.contains_key(source));
        let mut denial = None;
        let operation = Operation::CreateDeadLetterTopic {
            topic: for_dead_letters(implied_topic(comparison, name, queue, &mut denial).await?),
            sources: sources.cloned().collect(),
        };
        let change = Change::new(Action::Create, "topic", name, operation).at(&queue.location);
        let details = vec![format!("for the dead letters of queue {group}")];
        plan.changes.push(Change { denial, details, ..change });
    }
    Ok(())
}

/// Returns the queue for which `strandline queue redrive` keeps its progress in this group.
fn redriven_queue<'a>(cluster: &ClusterState, group: &'a str) -> Option<&'a str> {
    group.strip_suffix(".redrive").filter(|queue| cluster.queues.contains_key(*queue))
}

/// Plans the deletion of the queues, their topics' progress and the settings that the file lacks.
pub async fn prune(comparison: &Comparison<'_>, usage: &Usage, plan: &mut Plan) -> Result<(), Failure> {
    let &Comparison { client, file, cluster, options } = comparison;
    let pruned = &options.pruned;
    let admin = &client.admin();
    let names: BTreeSet<&String> = cluster.queues.keys().chain(cluster.group_settings.keys()).collect();
    for name in names.into_iter().filter(|name| pruned.cover(name)) {
        if redriven_queue(cluster, name).is_some_and(|queue| {
            file.groups.contains_key(queue) || !pruned.cover(queue) || usage.is_in_use(queue)
        }) {
            continue;
        }
        let settings = SettingsChange::between(&own_settings(cluster, name), &Settings::new());
        let (change, topics) = match (cluster.queues.get(name), file.groups.get(name)) {
            (Some(queue), Some(declared)) if declared.is_queue => {
                let mut topics = queue.topics.clone();
                topics.retain(|topic| !declared.topics.contains(topic));
                if topics.is_empty() {
                    continue;
                }
                (Change::new(Action::Alter, "queue", name, Operation::LeaveTopics(topics.clone())), topics)
            }
            (_, Some(_)) => continue,
            (Some(queue), None) => {
                let operation = Operation::DeleteQueue(settings.unset);
                (Change::new(Action::Delete, "queue", name, operation), queue.topics.clone())
            }
            (None, None) => {
                let details = settings::describe(&own_settings(cluster, name), &Settings::new());
                let operation = Operation::PutGroup { settings, create: false, topics: Vec::new() };
                (Change::new(Action::Alter, "group", name, operation).with_details(details), Vec::new())
            }
        };
        if usage.is_in_use(name) {
            plan.spare(change.kind, name, "an application may be using it");
        } else if cluster.queues.contains_key(name) {
            plan.changes.extend(with_lost_jobs(admin, change, &topics).await?);
        } else {
            plan.changes.push(change);
        }
    }
    Ok(())
}

/// Adds the unfinished jobs of these topics to a change that deletes the queue's progress in them. Returns `None` if
/// another run has just deleted the queue.
async fn with_lost_jobs(
    admin: &Admin,
    mut change: Change,
    topics: &[String],
) -> Result<Option<Change>, Failure> {
    let queue = match admin.describe_queue(&change.name).await {
        Err(error) if error.code() == Some(ErrorCode::GroupNotFound) => return Ok(None),
        queue => queue?,
    };
    if !queue.members.is_empty() {
        return Err(Failure::new(Exit::Refused, format_args!("cannot {change}, because it has members"))
            .hint("stop the members first; `strandline queue describe GROUP` shows them"));
    }
    for topic in topics {
        let partitions = queue.partitions.iter().filter(|it| *it.partition.topic == **topic);
        let unfinished: Option<u64> = partitions.map(|it| it.status.as_ref().map(|status| status.lag)).sum();
        let jobs = match unfinished {
            Some(number) => count(number as usize, "unfinished job"),
            None => "an unknown number of unfinished jobs".to_owned(),
        };
        change.details.push(format!("Deletes its progress in topic {topic}, with {jobs}."));
        change.loses_records |= unfinished != Some(0);
    }
    Ok(Some(change))
}

/// Returns the names of the selected queues.
pub fn selected_queues(cluster: &ClusterState, selected: &Prefixes) -> BTreeSet<String> {
    let is_selected = |name: &&String| selected.cover(name) && redriven_queue(cluster, name).is_none();
    cluster.queues.keys().filter(is_selected).cloned().collect()
}

/// Returns the entries of the selected queues whose settings are known. An entry cannot say that they are not.
pub fn export_queues(cluster: &ClusterState, selected: &Prefixes) -> Vec<Node> {
    let mut entries = Vec::new();
    for name in &selected_queues(cluster, selected) {
        if cluster.hides_settings(ResourceType::Group, name) {
            continue;
        }
        let queue = &cluster.queues[name];
        let mut entry = TableBuilder::default();
        entry.text("group", name);
        entry.texts("topics", queue.topics.iter().filter(|topic| cluster.topics.contains_key(*topic)));
        entry.table(
            "config",
            SettingsChange::between(&default_settings(name), &queue_settings(cluster, name)).set,
        );
        entries.push(entry.build());
    }
    entries
}

/// Returns the entries of the selected groups that have settings and are not queues.
pub fn export_groups(cluster: &ClusterState, selected: &Prefixes) -> Vec<Node> {
    let mut entries = Vec::new();
    for (name, settings) in &cluster.group_settings {
        if selected.cover(name) && !cluster.queues.contains_key(name) {
            let mut entry = TableBuilder::default();
            entry.text("name", name);
            entry.table("config", settings.clone());
            entries.push(entry.build());
        }
    }
    entries
}
