//! Makes the changes of a plan. No other module of `apply` changes the cluster.

use super::REQUESTS_AT_ONCE;
use super::declaration::Declaration;
use super::plan::{Change, Options, Plan};
use super::schemas::ScopeConfig;
use super::settings::{Settings, SettingsChange};
use crate::exit::{Exit, Failure};
use futures::future::join_all;
use std::collections::BTreeMap;
use std::mem::discriminant;
use std::time::Duration;
use strandline_backup::schemas::scopes;
use strandline_client::schemas::{SchemaContent, ScopeSettings};
use strandline_client::{AccessFilter, AccessRule, Admin, Client, ErrorCode, NewTopic, Quota, Role};
use strandline_operations::preview::{self, CallerChecks};
use strandline_operations::queues::{await_progress, letter_bytes_max};

/// A batch of several changes fits at least this many times into the remaining work.
const REMAINING_BATCHES_MIN: usize = 8;

/// The calls for one change. [`Change::name`] names the object.
pub enum Operation {
    SetClusterSettings(Settings),
    CreateTopic(NewTopic),
    /// Creates a topic that can take the largest records of `sources`.
    CreateDeadLetterTopic {
        topic: NewTopic,
        sources: Vec<String>,
    },
    AlterTopic(TopicAlteration),
    DeleteTopic,
    /// Changes the settings of a group, creates it as a queue if `create` is set, and lets it begin in `topics`.
    PutGroup {
        settings: SettingsChange,
        create: bool,
        topics: Vec<String>,
    },
    /// Deletes the progress of a queue in these topics.
    LeaveTopics(Vec<String>),
    /// Deletes a queue and these keys of its settings.
    DeleteQueue(Vec<String>),
    ConfigureScope {
        scope: String,
        current: ScopeConfig,
        wanted: ScopeConfig,
    },
    RegisterSchema(SchemaContent),
    DeleteSubject,
    /// Sets rates and removes none, which nodes of earlier releases can do too.
    SetQuota(Quota),
    ReplaceQuota(Quota),
    AddUser {
        password: String,
    },
    SetPassword {
        password: String,
    },
    RemoveUser,
    PutRole(Role),
    RemoveRole,
    AddAcls(Vec<AccessRule>),
    RemoveAcls(Vec<AccessRule>),
}

/// The changes of a topic that exists.
pub struct TopicAlteration {
    pub more_replicas: Option<u32>,
    pub settings: SettingsChange,
    pub fewer_replicas: Option<u32>,
    pub partitions: Option<u32>,
}

/// Whether two neighbours in a plan may run at the same time.
fn are_independent(first: &Change, second: &Change) -> bool {
    use Operation::{AddAcls, ConfigureScope, DeleteSubject, RegisterSchema, RemoveAcls};
    match (&first.operation, &second.operation) {
        (ConfigureScope { .. } | RegisterSchema(_) | DeleteSubject, _) => false,
        (AddAcls(first), AddAcls(second)) | (RemoveAcls(first), RemoveAcls(second)) => {
            first[0].allow == second[0].allow
        }
        (first, second) => discriminant(first) == discriminant(second),
    }
}

/// Splits independent changes into batches that shrink towards the end. Topics that are created at the same time all
/// go to the node with the least load, so enough must remain to even that out.
fn batches<T>(mut rest: &[T]) -> Vec<&[T]> {
    let mut batches = Vec::new();
    while !rest.is_empty() {
        let size = (rest.len() / REMAINING_BATCHES_MIN).clamp(1, REQUESTS_AT_ONCE);
        batches.push(&rest[..size]);
        rest = &rest[size..];
    }
    batches
}

/// The outcome of a change that was tried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    Made,
    /// A change of several calls may be made in part.
    Failed,
    /// It may or may not have taken effect.
    Unknown,
}

impl Status {
    /// Returns the word in the output.
    pub fn name(self) -> &'static str {
        match self {
            Status::Made => "made",
            Status::Failed => "failed",
            Status::Unknown => "unknown",
        }
    }

    fn of(result: &Result<(), Failure>) -> Status {
        match result {
            Ok(()) => Status::Made,
            Err(failure) if failure.exit == Exit::OutcomeUnknown => Status::Unknown,
            Err(_) => Status::Failed,
        }
    }
}

/// The connection, the file and the options of one run.
pub struct Executor<'a> {
    pub client: &'a Client,
    pub file: &'a Declaration,
    pub options: &'a Options,
    pub timeout: Duration,
}

impl Executor<'_> {
    /// Makes the changes, and stops at the first failure. Adds the status of each change that it tries.
    pub async fn run(&self, changes: &[Change], statuses: &mut Vec<Status>) -> Result<(), Failure> {
        for batch in changes.chunk_by(are_independent).flat_map(batches) {
            let mut results = join_all(batch.iter().map(|change| self.make(change))).await;
            self.accept_work_of_others(batch, &mut results).await;
            statuses.extend(results.iter().map(Status::of));
            for (change, result) in batch.iter().zip(results) {
                result.map_err(|failure| stopped(failure, change, statuses, changes.len()))?;
            }
        }
        Ok(())
    }

    /// Counts a refused change as made if a new plan does not have it: another run was faster.
    async fn accept_work_of_others(&self, batch: &[Change], results: &mut [Result<(), Failure>]) {
        if !results.iter().any(is_refusal) {
            return;
        }
        let Ok(rest) = Plan::compare(self.client, self.file, self.options).await else { return };
        for (change, result) in batch.iter().zip(results) {
            if is_refusal(result) && !rest.changes.iter().any(|other| is_same_step(change, other)) {
                *result = Ok(());
            }
        }
    }

    async fn make(&self, change: &Change) -> Result<(), Failure> {
        let admin = &self.client.admin();
        let name = change.name.as_str();
        match &change.operation {
            Operation::SetClusterSettings(settings) => {
                admin.alter_node_settings(None, settings.clone(), []).await?
            }
            Operation::CreateTopic(topic) => create_topic(admin, topic.clone()).await?,
            Operation::CreateDeadLetterTopic { topic, sources } => {
                create_dead_letter_topic(admin, topic.clone(), sources).await?
            }
            Operation::AlterTopic(alteration) => alter_topic(admin, name, alteration).await?,
            Operation::DeleteTopic => self.delete_topic(name).await?,
            Operation::PutGroup { settings, create, topics } => {
                // The settings come first, because they decide where the group begins.
                if !settings.is_empty() {
                    admin.alter_group_configs(name, settings.set.clone(), settings.unset.clone()).await?;
                }
                if *create {
                    admin.create_queue(name, BTreeMap::new()).await?;
                }
                for topic in topics {
                    await_progress(self.client, topic, name, self.timeout).await?;
                }
            }
            Operation::LeaveTopics(topics) => admin.delete_queue_offsets(name, topics.clone()).await?,
            Operation::DeleteQueue(keys) => {
                admin.delete_queue(name).await?;
                if !keys.is_empty() {
                    admin.alter_group_configs(name, BTreeMap::new(), keys.clone()).await?;
                }
            }
            Operation::ConfigureScope { scope, current, wanted } => {
                self.configure_scope(scope, current, wanted).await?
            }
            Operation::RegisterSchema(content) => {
                self.client.schemas().register(name, content).await?;
            }
            Operation::DeleteSubject => {
                self.client.schemas().delete(name, None, false).await?;
            }
            Operation::SetQuota(quota) => admin.set_quota(quota).await?,
            Operation::ReplaceQuota(quota) => admin.replace_quota(quota).await?,
            Operation::AddUser { password } => admin.add_user(name, password).await?,
            Operation::SetPassword { password } => admin.set_password(name, password).await?,
            Operation::RemoveUser => {
                // The user's ACLs may be outside of the prefixes.
                admin.remove_user(name, true).await?;
            }
            Operation::PutRole(role) => admin.put_role(role).await?,
            Operation::RemoveRole => {
                // The role's ACLs may be outside of the prefixes too.
                admin.delete_role(name, true).await?;
            }
            Operation::AddAcls(rules) => admin.add_access_rules(rules).await?,
            Operation::RemoveAcls(rules) => {
                let filters: Vec<AccessFilter> = rules.iter().map(AccessFilter::from).collect();
                admin.remove_access_rules(&filters, false).await?;
            }
        }
        Ok(())
    }

    async fn delete_topic(&self, name: &str) -> Result<(), Failure> {
        let admin = self.client.admin();
        if !self.options.is_confirmed
            && preview::delete_topic(&admin, CallerChecks::OWN_USER, name).await?.records != Some(0)
        {
            return Err(Failure::new(
                Exit::Refused,
                format_args!("topic {name} is no longer empty, which needs --yes"),
            ));
        }
        Ok(admin.delete_topic(name).await?)
    }

    async fn configure_scope(
        &self,
        scope: &str,
        current: &ScopeConfig,
        wanted: &ScopeConfig,
    ) -> Result<(), Failure> {
        let schemas = self.client.schemas();
        if wanted.is_empty() {
            schemas.remove_settings(scope).await?;
            return Ok(());
        }
        for (key, value) in wanted {
            if !scopes::is_same(current.get(key), Some(value)) {
                let settings = scopes::with_one(key, value).map_err(Failure::usage)?;
                schemas.set_settings(scope, &settings, &[]).await?;
            }
        }
        let removed = current.keys().filter(|key| !wanted.contains_key(*key));
        let unset: Vec<&str> = removed.filter_map(|key| scopes::field(key)).collect();
        if !unset.is_empty() {
            schemas.set_settings(scope, &ScopeSettings::default(), &unset).await?;
        }
        Ok(())
    }
}

/// Whether a node has responded with an error.
fn is_refusal(result: &Result<(), Failure>) -> bool {
    result.as_ref().is_err_and(|failure| !matches!(failure.exit, Exit::Unreachable | Exit::OutcomeUnknown))
}

fn is_same_step(first: &Change, second: &Change) -> bool {
    first.name == second.name && discriminant(&first.operation) == discriminant(&second.operation)
}

async fn create_topic(admin: &Admin, topic: NewTopic) -> Result<(), Failure> {
    match admin.create_topic(topic).await {
        // Another run may have been faster. The comparison at the end judges its topic.
        Err(error) if error.code() != Some(ErrorCode::TopicExists) => Err(error.into()),
        _ => Ok(()),
    }
}

async fn create_dead_letter_topic(
    admin: &Admin,
    mut topic: NewTopic,
    sources: &[String],
) -> Result<(), Failure> {
    let mut limits = Vec::new();
    for source in sources {
        limits.push(letter_bytes_max(admin, source).await?);
    }
    if let Some(bytes) = limits.iter().max() {
        topic = topic.config("max.message.bytes", bytes.to_string());
    }
    create_topic(admin, topic).await
}

/// Changes a topic in an order in which `min.insync.replicas` never exceeds the number of replicas.
async fn alter_topic(admin: &Admin, name: &str, alteration: &TopicAlteration) -> Result<(), Failure> {
    if let Some(replicas) = alteration.more_replicas {
        admin.set_replication(name, replicas, false).await?;
    }
    let settings = alteration.settings.clone();
    if !settings.is_empty() {
        admin.alter_topic(name, settings.set, settings.unset).await?;
    }
    if let Some(replicas) = alteration.fewer_replicas {
        admin.set_replication(name, replicas, false).await?;
    }
    if let Some(total) = alteration.partitions {
        admin.add_partitions(name, total.cast_signed()).await?;
    }
    Ok(())
}

/// Describes a failure in the middle of a run. Most exit codes would promise that nothing was done.
fn stopped(mut failure: Failure, change: &Change, statuses: &[Status], total: usize) -> Failure {
    let done = statuses.iter().filter(|status| **status == Status::Made).count();
    if let Some(location) = &change.location {
        failure = failure.context(location);
    }
    if failure.exit != Exit::OutcomeUnknown {
        failure = failure.with_exit(Exit::Failure);
    }
    failure.hint(format_args!(
        "{done} of {total} changes were made; remove the cause, and repeat the command for the rest"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topics_end_up_even_although_each_batch_goes_to_one_node() {
        for topics in [6, 30, 1200] {
            let changes = vec![0u8; topics];
            let mut loads = [0usize; 6];
            for batch in batches(&changes) {
                *loads.iter_mut().min().unwrap() += batch.len();
            }
            assert_eq!(loads, [topics / 6; 6]);
        }
    }
}
