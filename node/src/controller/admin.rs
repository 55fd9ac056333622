//! Administrative requests, which any node accepts: decided with the current image, and proposed to Raft.

use super::settings::{Settings, check_many_keys};
use super::{Controller, bucket, operations, switching};
use crate::config::{NodeConfig, TopicValue, topic_value, topic_values};
use crate::error::ServeError;
use crate::membership::removal;
use crate::membership::session::peer_address;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use strandline_core::controller::placement::{self, PlacementError};
use strandline_core::controller::reassignment::{self, DrainProgress};
use strandline_core::controller::restoration;
use strandline_metadata::machine::MAX_REPLICAS;
use strandline_metadata::quotas::{self, QuotaEntity};
use strandline_metadata::version::{
    AWAITED_REPLICAS_SINCE, INHERITED_CONFIGS_SINCE, INTENDED_REPLICAS_SINCE, NODE_TOPIC_DEFAULTS_SINCE,
    ORDERED_REASSIGNMENTS_SINCE,
};
use strandline_metadata::{Command, Image, Rejection, Response, Topic, TopicConfigs, TopicSettings, configs};
use strandline_record::{BrokerId, PartitionId, TopicId, TopicPartition};
use strandline_wire::peer::ForgetRequest;

const DEADLINE: Duration = Duration::from_secs(15);
/// Time for the first broker to become active after a start.
const START_PATIENCE: Duration = Duration::from_secs(2);
const DISMISS_DEADLINE: Duration = Duration::from_secs(2);
/// Maximum partitions that one request may create, as they are one Raft entry.
const MAX_NEW_PARTITIONS: i32 = 10_000;
const DRAIN_LOOK: Duration = Duration::from_millis(200);

/// A topic as it was created.
#[derive(Clone, Debug)]
pub struct CreatedTopic {
    pub id: TopicId,
    pub partitions: i32,
    pub replication: i32,
    /// Every key with its value in force.
    pub configs: Vec<TopicValue>,
}

pub struct NewTopic {
    pub name: String,
    /// `None` stands for the default.
    pub partitions: Option<i32>,
    /// `None` stands for the default. A smaller cluster begins with one on each node.
    pub replication: Option<i32>,
    /// Replicas of each partition, if the client chose them. The two numbers above then follow from it.
    pub assignments: Option<Vec<Vec<BrokerId>>>,
    pub configs: BTreeMap<String, String>,
    /// Check the request without creating anything.
    pub validate_only: bool,
}

impl Controller {
    /// Creates a topic. A number of replicas that the request names is refused if the cluster has fewer nodes; nodes
    /// that are down count until they have been replaced.
    pub async fn create_topic(&self, new: NewTopic) -> Result<CreatedTopic, ServeError> {
        let may_grow = new.replication.is_none();
        self.create(new, may_grow).await
    }

    /// Creates a topic that gets fewer replicas than asked for if the cluster has fewer nodes, and the others when
    /// there are more.
    pub async fn create_growing_topic(&self, new: NewTopic) -> Result<CreatedTopic, ServeError> {
        self.create(new, true).await
    }

    async fn create(&self, new: NewTopic, may_grow: bool) -> Result<CreatedTopic, ServeError> {
        // An older image could lack a live broker, or still contain a topic that was deleted.
        self.context.metadata.linearize().await?;
        let config = self.config_for_new_topics(&self.context.image());
        let chosen = new.assignments.as_deref();
        let is_chosen = chosen.is_some();
        let partitions = match chosen {
            Some(chosen) => i32::try_from(chosen.len()).unwrap_or(i32::MAX),
            None => new.partitions.unwrap_or(config.num_partitions),
        };
        if !(1..=MAX_NEW_PARTITIONS).contains(&partitions) {
            let why = format!("a new topic can have 1 to {MAX_NEW_PARTITIONS} partitions, not {partitions}");
            return Err(ServeError::InvalidPartitions(why));
        }
        let pending = self.pending_topics.begin(&new.name);
        let wanted = match chosen.map(|chosen| chosen[0].len() as i32).or(new.replication) {
            Some(asked) if !(1..=MAX_REPLICAS as i32).contains(&asked) => {
                return Err(ServeError::InvalidReplication(format!(
                    "a topic has 1 to {MAX_REPLICAS} replicas, not {asked}"
                )));
            }
            Some(asked) => asked as usize,
            None => config.default_replication_factor as usize,
        };
        let image = self.image_with_brokers(wanted).await;
        let placed = match new.assignments {
            Some(chosen) => Ok(chosen),
            None => {
                let placed = pending.place(&self.context, partitions as usize, wanted);
                if may_grow { placed } else { placed.and_then(|lists| placement::require_all(lists, wanted)) }
            }
        };
        let replication = placed.as_ref().map_or(wanted, |lists| lists[0].len());
        let grows = replication < wanted && can_record(&image, wanted);
        // The number on which the topic's own minimum depends.
        let intended = if grows { wanted } else { replication };
        let mut settings = config.agreed_topic_defaults(intended as u32);
        let inherited = settings.keys().filter(|key| !new.configs.contains_key(&***key)).cloned().collect();
        if image.metadata_version < NODE_TOPIC_DEFAULTS_SINCE {
            settings.extend(config.topic_defaults());
        }
        check_many_keys(&new.configs)?;
        settings.extend(new.configs.iter().map(|(k, v)| (Arc::from(k.as_str()), topic_value(k, v))));
        configs::validate(&settings).map_err(ServeError::Rejected)?;
        check_own_minimum(&image, &settings, intended)?;
        if image.topic_by_name(&new.name).is_some() {
            return Err(ServeError::Rejected(Rejection::TopicExists(new.name.as_str().into())));
        }
        let assignments = placed.map_err(placement_error)?;
        let id = TopicId(self.context.fresh_uuid());
        self.fit_to_version(&image, &mut settings);
        let command = Command::CreateTopic {
            id,
            name: new.name.as_str().into(),
            assignments,
            configs: settings.clone(),
            now_ms: self.context.env.wall_clock_ms(),
        };
        if configs::is_tiered(&settings) {
            bucket::check_change(&self.context, &image, &command, new.validate_only).await?;
        }
        if new.validate_only {
            operations::try_out(&image, &command)?;
        } else {
            let replicas = wanted as u32;
            let grow = grows.then_some(Command::SetReplication { topic: id, partition: None, replicas });
            let mark = mark_inherited(&image, id, &inherited);
            let pin = operations::pin(&image, id, 0..partitions).filter(|_| is_chosen);
            self.propose_all([Some(command), grow, mark, pin].into_iter().flatten().collect()).await?;
        }
        let defaults = self.context.own_topic_defaults(&image);
        let configs =
            topic_values(&settings, Some(&inherited), &image.cluster_defaults(), defaults, replication);
        Ok(CreatedTopic { id, partitions, replication: replication as i32, configs })
    }

    fn config_for_new_topics(&self, image: &Image) -> NodeConfig {
        Settings::of(image, self.context.id).for_new_topics(&self.context.config)
    }

    /// Returns the newest image, but waits until it has a live broker, and enough for this number of replicas if the
    /// cluster has as many members: right after a start they are still about to register.
    async fn image_with_brokers(&self, replicas: usize) -> Arc<Image> {
        let mut images = self.context.raft.images();
        let alive = async {
            loop {
                let image = self.context.image();
                let is_complete =
                    image.counted_brokers().count() >= replicas || self.have_all_registered(&image);
                if is_complete && image.brokers.values().any(|broker| !broker.fenced) {
                    return image;
                }
                images.changed().await;
            }
        };
        tokio::time::timeout(START_PATIENCE, alive).await.unwrap_or_else(|_| self.context.image())
    }

    fn topic<'a>(&self, image: &'a Image, name: &str) -> Result<&'a Arc<Topic>, ServeError> {
        image.topic_by_name(name).ok_or_else(|| ServeError::UnknownTopic(name.to_owned()))
    }

    /// Deletes exactly this topic, not one that has taken its name meanwhile.
    pub async fn delete_topic(&self, id: TopicId) -> Result<(), ServeError> {
        self.propose_and_wait(Command::DeleteTopic { id }).await
    }

    /// Raises the number of partitions to `total`. `chosen` holds the replicas of each new one.
    pub async fn add_partitions(
        &self,
        name: &str,
        total: i32,
        chosen: Option<Vec<Vec<BrokerId>>>,
        validate_only: bool,
    ) -> Result<(), ServeError> {
        self.context.metadata.linearize().await?;
        let image = self.context.image();
        let topic = self.topic(&image, name)?;
        switching::check_topic(&image, topic.id)?;
        let more = total.checked_sub(topic.partitions).unwrap_or(0);
        if more <= 0 || more > MAX_NEW_PARTITIONS {
            let why = match more <= 0 {
                true => {
                    format!("the topic has {} partitions; partitions can only be added", topic.partitions)
                }
                false => format!("at most {MAX_NEW_PARTITIONS} partitions can be added at once, not {more}"),
            };
            return Err(ServeError::InvalidPartitions(why));
        }
        let replication = usual_replicas(&image, topic.id);
        let pin = operations::pin(&image, topic.id, topic.partitions..total).filter(|_| chosen.is_some());
        let assignments = match chosen {
            Some(chosen) if chosen.len() != more as usize => {
                let why =
                    format!("{more} partitions are to be added, but {} have an assignment", chosen.len());
                return Err(ServeError::Rejected(Rejection::InvalidReplicas(why)));
            }
            Some(chosen) if chosen.iter().any(|replicas| replicas.len() != replication) => {
                let why = format!(
                    "the topic's partitions have {replication} replicas; new partitions need the same number"
                );
                return Err(ServeError::Rejected(Rejection::InvalidReplicas(why)));
            }
            Some(chosen) => chosen,
            None => {
                let seed = self.context.random_u64();
                let lists = placement::place(&image, Some(topic.id), more as usize, replication, seed)
                    .map_err(placement_error)?;
                check_minimum(&image, topic, replication, lists[0].len())?;
                lists
            }
        };
        let command = Command::AddPartitions { topic: topic.id, expected: topic.partitions, assignments };
        if validate_only {
            return operations::try_out(&image, &command).map(|_| ());
        }
        match pin {
            Some(pin) => self.propose_all(vec![command, pin]).await,
            None => self.propose_and_wait(command).await,
        }
    }

    pub async fn alter_topic(
        &self,
        name: &str,
        set: BTreeMap<String, String>,
        unset: Vec<String>,
        validate_only: bool,
    ) -> Result<(), ServeError> {
        match self.alteration(name, set, unset, validate_only).await? {
            _ if validate_only => Ok(()),
            (_, alter, Some(mark)) => self.propose_all(vec![alter, mark]).await,
            (_, alter, None) => self.propose_and_wait(alter).await,
        }
    }

    /// Returns the image, and a copy in which the settings of a topic are changed.
    pub async fn preview_topic(
        &self,
        name: &str,
        set: BTreeMap<String, String>,
        unset: Vec<String>,
    ) -> Result<(Arc<Image>, Image), ServeError> {
        let (image, alter, mark) = self.alteration(name, set, unset, true).await?;
        let mut after = operations::try_out(&image, &alter)?;
        if let Some(mark) = mark {
            after = operations::try_out(&after, &mark)?;
        }
        Ok((image, after))
    }

    /// Checks a change of a topic's settings. Returns the image, the command, and one that marks inherited values.
    async fn alteration(
        &self,
        name: &str,
        set: BTreeMap<String, String>,
        unset: Vec<String>,
        validate_only: bool,
    ) -> Result<(Arc<Image>, Command, Option<Command>), ServeError> {
        self.context.metadata.linearize().await?;
        let image = self.context.image();
        let known = self.topic(&image, name)?;
        let topic = known.id;
        let replication = usual_replicas(&image, topic);
        check_many_keys(&set)?;
        let mut set: TopicConfigs =
            set.into_iter().map(|(k, v)| (Arc::from(&*k), topic_value(&k, &v))).collect();
        let mut unset: BTreeSet<Arc<str>> = unset.into_iter().map(Arc::from).collect();
        // Values to which the topic returns. For most keys each node looks up its own default; these are
        // agreed.
        let mut inherited = BTreeSet::new();
        for (key, value) in self.config_for_new_topics(&image).agreed_topic_defaults(replication as u32) {
            if !set.contains_key(&key) && unset.remove(&key) {
                inherited.insert(key.clone());
                set.insert(key, value);
            }
        }
        switching::check_topic(&image, topic)?;
        check_alteration(&image, known, &set, &unset)?;
        check_own_minimum(&image, &set, replication)?;
        if configs::is_tiered(&set) || configs::is_tiered(&known.configs) {
            let alter = Command::AlterTopicConfigs { topic, set: set.clone(), unset: unset.clone() };
            bucket::check_change(&self.context, &image, &alter, validate_only).await?;
        }
        self.fit_to_version(&image, &mut set);
        unset.retain(|key| known.configs.contains_key(key) || !configs::is_optional(key, ""));
        let alter = Command::AlterTopicConfigs { topic, set, unset };
        let mark = mark_inherited(&image, topic, &inherited);
        Ok((image, alter, mark))
    }

    /// Limits numbers and removes optional settings while nodes of an earlier version may be in the cluster. Those
    /// nodes would refuse the whole command, and the others would apply it.
    fn fit_to_version(&self, image: &Image, set: &mut TopicConfigs) {
        for (key, value) in set.iter_mut() {
            let stored = Arc::<str>::from(configs::storable(key, value, image.metadata_version));
            if stored != *value {
                tracing::warn!(
                    "{key}={value} is stored as {stored}, because the cluster is not upgraded yet"
                );
                *value = stored;
            }
        }
        set.retain(|key, value| {
            let is_supported = configs::since(key, Some(value)) <= image.metadata_version;
            let kept = is_supported || !configs::is_optional(key, value);
            if !kept {
                tracing::warn!("{key}={value} has no effect, and is not stored until all nodes are upgraded");
            }
            kept
        });
    }

    /// Sets the target replicas, which the controller then establishes; `None` cancels a reassignment. The
    /// partition should have as many replicas from then on.
    pub async fn reassign(
        &self,
        tp: TopicPartition,
        target: Option<Vec<BrokerId>>,
    ) -> Result<(), ServeError> {
        self.context.metadata.linearize().await?;
        let image = self.context.image();
        let command = match target {
            Some(target) => {
                let leaving = |id: &&BrokerId| image.broker(**id).is_some_and(|broker| broker.draining);
                if let Some(leaving) = target.iter().find(leaving) {
                    let why = format!("node {leaving} is being removed");
                    return Err(ServeError::Rejected(Rejection::InvalidReplicas(why)));
                }
                // The controller would put the replica elsewhere, or do without it.
                let present = &image.partition(tp).ok_or(ServeError::UnknownPartition)?.replicas;
                let is_lost =
                    |id: &&BrokerId| image.broker(**id).is_some() && image.broker_state(**id).is_given_up();
                if let Some(lost) = target.iter().filter(|id| !present.contains(id)).find(is_lost) {
                    let why =
                        format!("node {lost} has been down for too long to get a replica; start it first");
                    return Err(ServeError::Rejected(Rejection::InvalidReplicas(why)));
                }
                // Replicas on their way there have been counted already.
                let coming = image.partition(tp).and_then(|partition| partition.reassignment.as_ref());
                let added = target.iter().filter(|id| coming.is_none_or(|coming| !coming.contains(id)));
                let copies = added.map(|id| (tp, *id)).collect();
                self.check_room(&image, copies).await?;
                reassignment::order(&image, tp, target)
            }
            None if image.metadata_version >= ORDERED_REASSIGNMENTS_SINCE => {
                Command::OrderReassignment { tp, target: None }
            }
            None => {
                let agreed = image.partition(tp).ok_or(ServeError::UnknownPartition)?;
                reassignment::cancel(&image, tp, agreed)
            }
        };
        self.propose_and_wait(command).await
    }

    pub async fn allocate_producer_ids(&self, count: u32) -> Result<i64, ServeError> {
        match self.context.metadata.propose(Command::AllocateProducerIds { count }, DEADLINE).await? {
            Response::ProducerIds { first, .. } => Ok(first),
            other => Err(ServeError::ProposalUnknown(format!("unexpected response {other:?}"))),
        }
    }

    /// Sets and removes quotas of a user, a client id, or both.
    pub async fn alter_quotas(
        &self,
        entity: QuotaEntity,
        changes: BTreeMap<Arc<str>, Option<u64>>,
        validate_only: bool,
    ) -> Result<(), ServeError> {
        quotas::check(&entity, &changes).map_err(ServeError::Rejected)?;
        switching::check_cluster(&self.context.image())?;
        if validate_only {
            return Ok(());
        }
        self.propose_and_wait(Command::AlterQuotas { entity, changes }).await
    }

    /// Proposes a command, and waits until this node's own image shows the change.
    pub(super) async fn propose_and_wait(&self, command: Command) -> Result<(), ServeError> {
        self.context.metadata.propose(command, DEADLINE).await?;
        self.wait_for_own_change().await;
        Ok(())
    }

    /// Waits until this node shows the change, for clients that ask it next. The change has been made either
    /// way.
    pub(super) async fn wait_for_own_change(&self) {
        if let Err(error) = self.context.metadata.linearize().await {
            tracing::debug!(%error, "this node may not show the change that it has just made yet");
        }
    }

    // ---- removing a node ----

    /// Removes a node that is gone for good and no longer holds replicas.
    pub async fn unregister(&self, id: BrokerId) -> Result<(), ServeError> {
        self.context.metadata.linearize().await?;
        self.propose_and_wait(Command::UnregisterBroker { id }).await
    }

    /// Marks a node as leaving: its replicas move away, and it no longer becomes a leader.
    pub async fn begin_removal(&self, id: BrokerId) -> Result<(), ServeError> {
        self.context.metadata.linearize().await?;
        let image = self.context.image();
        let Some(broker) = image.broker(id) else {
            // Only the last step of an interrupted removal is left.
            return match self.in_raft(id) {
                true => Ok(()),
                false => Err(ServeError::Rejected(Rejection::UnknownBroker(id))),
            };
        };
        let others = image.brokers.values().filter(|b| b.id != id && !b.fenced && !b.draining).count();
        if others == 0 {
            return Err(ServeError::InvalidRequest(
                "no other live node could take over this node's data; start one first".to_owned(),
            ));
        }
        if !broker.draining {
            self.propose_and_wait(Command::SetDraining { id, draining: true }).await?;
        }
        // The controller gives up no replica in sync only because a node has died, since it cannot tell this from a drain.
        let image = self.context.image();
        if !image.brokers.keys().any(|id| image.broker_state(*id).is_given_up()) {
            return Ok(());
        }
        let commands = self.plan(move || restoration::removal_commands(&image, id)).await?;
        self.propose_all(commands).await
    }

    /// Returns the progress of a removal, after a short wait.
    pub async fn removal_progress(&self, id: BrokerId) -> DrainProgress {
        tokio::time::sleep(DRAIN_LOOK).await;
        reassignment::drain_progress(&self.context.image(), id)
    }

    /// Removes a drained node from the cluster: fences it, removes it from Raft, and unregisters it.
    pub async fn finish_removal(&self, id: BrokerId) -> Result<(), ServeError> {
        let mut unregistered = false;
        loop {
            if unregistered && id == self.context.id {
                // This node receives no more metadata, so it asks the others whether it has left Raft too.
                if removal::is_forgotten(&self.context).await {
                    return Ok(());
                }
                tokio::time::sleep(DRAIN_LOOK).await;
                continue;
            }
            self.context.metadata.linearize().await?;
            let image = self.context.image();
            let Some(broker) = image.broker(id) else {
                unregistered = true;
                // The controller removes an unregistered broker from Raft.
                if id != self.context.id && !self.in_raft(id) {
                    return Ok(());
                }
                self.dismiss_at_controller(id).await;
                tokio::time::sleep(DRAIN_LOOK).await;
                continue;
            };
            if !broker.draining {
                // Either the node joined again after another request had removed it, or the removal was
                // cancelled at the last moment.
                return if unregistered { Ok(()) } else { Err(removal_cancelled(id)) };
            }
            if self.context.raft.voters().contains_key(&id.0) && self.context.raft.voters().len() > 1 {
                // The controller replaces a draining voter by another member, or reduces the number of
                // voters.
                tokio::time::sleep(DRAIN_LOOK).await;
                continue;
            }
            // Both in one step: otherwise a broker that still sends heartbeats would be unfenced in between.
            let fence = Command::FenceBroker { id, epoch: broker.epoch };
            let both = Command::Batch(vec![fence, Command::UnregisterBroker { id }]);
            match self.context.metadata.propose(both, DEADLINE).await? {
                Response::Batch(responses) => {
                    if let Some(Response::Rejected(rejection)) = responses.into_iter().nth(1) {
                        return Err(ServeError::Rejected(rejection));
                    }
                    unregistered = true;
                    if id != self.context.id {
                        self.wait_for_own_change().await;
                    }
                }
                other => return Err(ServeError::ProposalUnknown(format!("unexpected response {other:?}"))),
            }
        }
    }

    /// Asks the controller to remove a member that never registered, which it would otherwise wait for. Lost
    /// requests are repeated by the caller.
    async fn dismiss_at_controller(&self, id: BrokerId) {
        let Some((leader, _)) = self.context.raft.leader() else { return };
        if leader == self.context.id.0 {
            self.remove_member(id);
            return;
        }
        let Some(address) = peer_address(&self.context, leader) else { return };
        let cluster_id = self.context.image().cluster_id.map(|id| id.to_string()).unwrap_or_default();
        let told = async {
            self.context
                .peers
                .client(BrokerId(leader), &address)?
                .forget(ForgetRequest { broker_id: id.0, cluster_id })
                .await
        };
        match tokio::time::timeout(DISMISS_DEADLINE, told).await {
            Ok(Ok(_)) => {}
            Ok(Err(error)) => {
                tracing::debug!(%error, leader, "cannot ask the controller to remove a member")
            }
            Err(_) => tracing::debug!(leader, "the controller did not respond a request to remove a member"),
        }
    }

    /// Whether every member of Raft is a broker. A new node takes part in Raft before it registers.
    fn have_all_registered(&self, image: &Image) -> bool {
        let membership = self.context.raft.membership();
        membership.voters.union(&membership.learners).all(|id| image.broker(BrokerId(*id)).is_some())
    }

    fn in_raft(&self, id: BrokerId) -> bool {
        let membership = self.context.raft.membership();
        membership.voters.contains(&id.0) || membership.learners.contains(&id.0)
    }
}

pub(crate) fn removal_cancelled(id: BrokerId) -> ServeError {
    ServeError::InvalidRequest(format!(
        "the removal of node {id} was cancelled; the node stays in the cluster"
    ))
}

/// Whether the cluster can record that a new topic should have more replicas than it gets at first. Before
/// metadata version 4 it would show partitions as under-replicated for which it has no nodes.
fn can_record(image: &Image, replicas: usize) -> bool {
    let version = image.metadata_version;
    version >= AWAITED_REPLICAS_SINCE
        || version >= INTENDED_REPLICAS_SINCE && replicas <= image.brokers.size()
}

/// Returns the command that marks settings as inherited from the nodes' configuration, once all nodes know it.
fn mark_inherited(image: &Image, topic: TopicId, keys: &BTreeSet<Arc<str>>) -> Option<Command> {
    let is_known = image.metadata_version >= INHERITED_CONFIGS_SINCE;
    (is_known && !keys.is_empty()).then(|| Command::InheritConfigs { topic, keys: keys.clone() })
}

/// How many replicas the partitions of this topic should have.
fn usual_replicas(image: &Image, topic: TopicId) -> usize {
    let first = TopicPartition { topic, partition: PartitionId(0) };
    match image.replication.get(&topic) {
        Some(replication) => replication.replicas as usize,
        None => image.partition(first).map_or(1, |partition| partition.target_replication()),
    }
}

/// Checks that new partitions get enough replicas for the topic's `min.insync.replicas`, if it sets one. Nodes that
/// are down are among them, so fewer than usual are possible only after a removal.
fn check_minimum(image: &Image, topic: &Topic, usual: usize, possible: usize) -> Result<(), ServeError> {
    let agreed = image.agreed_configs(topic);
    let needed = TopicSettings::from_configs(&agreed, usual).min_insync_replicas;
    match possible < needed && agreed.contains_key(configs::MIN_INSYNC_REPLICAS) {
        false => Ok(()),
        true => Err(ServeError::InvalidReplication(format!(
            "a new partition of {} would have {possible} replicas, and its min.insync.replicas is {needed}; add nodes \
             first",
            topic.name
        ))),
    }
}

/// Refuses a `min.insync.replicas` above the number of replicas while the cluster does not limit it: the topic would
/// refuse all writes with acks=all.
fn check_own_minimum(image: &Image, set: &TopicConfigs, replicas: usize) -> Result<(), ServeError> {
    let key = configs::MIN_INSYNC_REPLICAS;
    let own = set.get(key).and_then(|value| value.parse::<usize>().ok());
    match own.filter(|_| image.metadata_version < configs::MIN_INSYNC_LIMITED_SINCE) {
        Some(own) if own > replicas => Err(ServeError::Rejected(Rejection::InvalidConfig {
            key: key.to_owned(),
            reason: format!(
                "{own} is more than the topic's number of replicas ({replicas}), so it would refuse writes with \
                 acks=all; set at most {replicas}, or run `strandline cluster upgrade` first, after which the cluster \
                 limits the value automatically"
            ),
        })),
        _ => Ok(()),
    }
}

/// Checks a change with the same rules as `apply`.
fn check_alteration(
    image: &Image,
    topic: &Topic,
    set: &BTreeMap<Arc<str>, Arc<str>>,
    unset: &BTreeSet<Arc<str>>,
) -> Result<(), ServeError> {
    strandline_metadata::machine::altered_configs(&topic.configs, set, unset)
        .and_then(|next| configs::check_dead_letters(image, topic, &next))
        .map_err(ServeError::Rejected)
}

fn placement_error(error: PlacementError) -> ServeError {
    match error {
        PlacementError::NotEnoughBrokers { .. } | PlacementError::NoLiveBroker => {
            ServeError::InvalidReplication(error.to_string())
        }
        PlacementError::Empty => ServeError::InvalidPartitions(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use strandline_metadata::MetadataVersion;

    #[test]
    fn a_minimum_above_the_number_of_replicas_is_refused_until_the_cluster_limits_it() {
        let set: TopicConfigs = [(configs::MIN_INSYNC_REPLICAS.into(), "2".into())].into();
        let mut image = Image { metadata_version: MetadataVersion::V1, ..Image::default() };
        let error = check_own_minimum(&image, &set, 1).unwrap_err();
        assert!(error.to_string().contains("strandline cluster upgrade"), "{error}");
        check_own_minimum(&image, &set, 2).unwrap();
        image.metadata_version = MetadataVersion::V2;
        check_own_minimum(&image, &set, 1).unwrap();
    }
}
