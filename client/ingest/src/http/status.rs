//! `GET /get_status`: health, nodes, partitions, counts and lag.

use super::parameters::Parameters;
use super::scope::scope;
use super::{MountedPipeline, pipeline};
use crate::cluster_rules::RulesState;
use crate::normalise::RulesVersion;
use crate::pipeline::{Stage, outdated};
use crate::record::EVENTS;
use crate::store::{AggregateQuery, Store, StoreError, Totals};
use crate::tenant::Tenant;
use crate::topics::Topics;
use axum::Json;
use axum::http::Uri;
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::Duration;
use strandline_client::AclOperation;
use strandline_gateway::extension::{Permission, Requester};
use strandline_gateway::http::extract::ReadRequest;
use strandline_gateway::http::problem::Problem;
use utoipa::ToSchema;

/// Time for reading the [`Contents`], whose sum may wait behind long queries.
const CONTENTS_TIMEOUT: Duration = Duration::from_secs(1);

/// State of the ingest pipeline.
#[derive(Serialize, ToSchema)]
#[schema(as = IngestStatus)]
#[serde(rename_all = "camelCase")]
pub(super) struct Answer {
    /// `ok`, `starting`, or `degraded`: events are accepted but may have to wait.
    #[schema(value_type = String)]
    status: &'static str,
    store: StoreDocument,
    /// The tenant that `counts` are about; absent if they are about all.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    tenant: Option<String>,
    /// `null` if the store does not answer.
    #[schema(required = true)]
    counts: Option<Counts>,
    /// The figures by which two stores are compared; absent if the store does not answer soon. Only operators get them.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    contents: Option<Contents>,
    /// Number of records that the store has not processed yet; `null` if it is unknown for a partition.
    #[schema(required = true)]
    lag: Option<i64>,
    nodes: Vec<Node>,
    partitions: Vec<Partition>,
    /// Topics of the pipeline that were deleted and will be created again.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<String>)]
    missing_topics: Vec<&'static str>,
    /// Version of the rules that find client, metric, amount, time and identity of an event.
    rules_version: u32,
    /// Zone of times without an offset (`rules.time_zone`).
    time_zone: String,
    /// A problem of the archive. Only operators get it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    archive_error: Option<String>,
    /// The revision of the rules that this gateway uses. Only operators get it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    rules: Option<RulesState>,
    /// How to use the latest version of the rules, if the topics have an earlier one.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    hint: Option<String>,
}

#[derive(Serialize, ToSchema)]
#[schema(as = IngestStore)]
struct StoreDocument {
    /// `open`, `opening`, `starting`, or `idle` if nothing was ever ingested.
    #[schema(value_type = String)]
    state: &'static str,
    /// Whether all gateways share this store.
    shared: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    error: Option<String>,
}

/// The input of a store, and its result. The digest leaves out the records that an older release has read.
#[derive(Serialize, ToSchema)]
#[schema(as = IngestContents)]
struct Contents {
    /// Digest of the rules with which the store has read the records of other programs, and of its removals.
    digest: String,
    /// Next offsets, by `TOPIC-PARTITION`. Partitions from which nothing was read are absent.
    offsets: BTreeMap<String, i64>,
    /// Sum of all amounts of `tenant`, or else of the default tenant, as a decimal number.
    total: String,
}

#[derive(Serialize, ToSchema)]
#[schema(as = IngestCounts)]
pub(super) struct Counts {
    processed: u64,
    rejected: u64,
    failed: u64,
    /// Duplicates: those that this gateway has recognised since its start, and those that the store found.
    duplicates: u64,
    /// The part of `duplicates` that only this gateway knows; absent if 0. The rest is the same on all gateways.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    resent: Option<u64>,
}

impl Counts {
    /// `resent` is the number of duplicates that this gateway has recognised.
    pub(super) fn new(Totals { processed, rejected, failed, duplicates }: Totals, resent: u64) -> Counts {
        Counts {
            processed,
            rejected,
            failed,
            duplicates: duplicates + resent,
            resent: (resent > 0).then_some(resent),
        }
    }
}

#[derive(Serialize, ToSchema)]
#[schema(as = IngestNode)]
struct Node {
    id: u64,
    http: String,
    /// `serving`; `fenced` if the node is down or has not caught up since its start; `unknown` if no majority
    /// of the nodes can be reached.
    #[schema(value_type = String)]
    state: &'static str,
}

#[derive(Serialize, ToSchema)]
#[schema(as = IngestPartition)]
#[serde(rename_all = "camelCase")]
struct Partition {
    topic: String,
    partition: i32,
    #[schema(required = true)]
    leader: Option<u64>,
    replicas: Vec<u64>,
    in_sync: Vec<u64>,
    #[schema(required = true)]
    end_offset: Option<i64>,
    #[schema(required = true)]
    processed_offset: Option<i64>,
    #[schema(required = true)]
    lag: Option<i64>,
}

/// Show the state of the ingest pipeline
///
/// The status code is 200 even if the pipeline is degraded; see `status`. Only operators get lag, nodes and
/// partitions.
#[utoipa::path(
    get,
    path = "/get_status",
    tag = "ingest",
    params(("tenant" = Option<String>, Query, description = "The tenant to count; by default the caller's own, or for operators all")),
    responses((status = 200, description = "Health, nodes, partitions, counts and lag", body = Answer))
)]
pub(super) async fn get(mounted: MountedPipeline, uri: Uri, _: ReadRequest) -> Result<Json<Answer>, Problem> {
    let ingest = pipeline(&mounted)?;
    let requested = Parameters::ignoring_others(&uri, "tenant")?.text("tenant")?;
    // An operator who names a tenant needs no rules, and so can see why they are unavailable.
    let is_operator = Requester::current()?.has(Permission::Topic(AclOperation::Read, EVENTS)).await?;
    let default = Tenant::default();
    let named = requested.as_deref().or(is_operator.then(|| default.as_str()));
    let scope = scope(ingest, AclOperation::Read, named).await?;
    let tenant = (requested.is_some() || !scope.is_operator).then_some(&scope.tenant);
    let admin = ingest.client.admin();
    let cluster = admin.cluster_status().await?;
    let mut nodes: Vec<Node> = cluster
        .brokers
        .iter()
        .map(|broker| Node {
            id: broker.id,
            http: strandline_gateway::extension::as_seen_by_caller(broker).http,
            state: match broker.fenced {
                true => "fenced",
                false if !cluster.confirmed && broker.id != cluster.node_id => "unknown",
                false => "serving",
            },
        })
        .collect();
    nodes.sort_by_key(|node| node.id);

    let mut store = StoreDocument { state: "open", shared: false, error: ingest.health.error.lock().clone() };
    let mut counts = Some(Totals::default());
    let mut offsets = Some(BTreeMap::new());
    let mut open_store = None;
    match ingest.stage() {
        Stage::Starting => store.state = "starting",
        Stage::Idle => store.state = "idle",
        Stage::Waiting(why) | Stage::Opening(why) => {
            (store.state, store.error) = ("opening", Some(why));
            (counts, offsets) = (None, None);
        }
        Stage::Open(open) => {
            store.shared = open.shared();
            let found = (totals(&*open, tenant).await, open.offsets().await);
            match found {
                (Ok(totals), Ok(known)) => {
                    (counts, offsets) = (Some(totals), Some(known));
                    store.error = store.error.or_else(|| ingest.link_delay.lock().clone());
                    store.error = store.error.or_else(|| ingest.cut_problem());
                    open_store = Some(open);
                }
                (Err(error), _) | (_, Err(error)) => {
                    (counts, offsets) = (None, None);
                    store.error = Some(error.to_string());
                }
            }
        }
    }

    let (topics, missing_topics) = match ingest.topics.find().await? {
        Ok(topics) => (Some(topics), Vec::new()),
        // Nothing was ever ingested.
        Err(_) if store.state == "idle" => (None, Vec::new()),
        Err(missing) => (None, missing),
    };
    let mut partitions = Vec::new();
    let mut contents = None;
    if let Some(topics) = topics {
        if let Some(open) = open_store.filter(|_| scope.is_operator) {
            let read = tokio::time::timeout(CONTENTS_TIMEOUT, contents_of(&*open, &topics, &scope.tenant));
            contents = read.await.ok().and_then(Result::ok);
        }
        // The end offsets are unknown if a partition has no leader.
        let ends = ingest.topics.ends(&topics).await.unwrap_or_default();
        let details = topics.both().into_iter().flat_map(|topic| &topic.partitions);
        for ((partition, source), detail) in topics.partitions().zip(details) {
            let end_offset = ends.get(&source).copied();
            let processed_offset = offsets.as_ref().map(|known| known.get(&source).copied().unwrap_or(0));
            partitions.push(Partition {
                topic: partition.topic.to_string(),
                partition: partition.partition,
                leader: detail.leader,
                replicas: detail.replicas.clone(),
                in_sync: detail.isr.clone(),
                end_offset,
                processed_offset,
                lag: end_offset.zip(processed_offset).map(|(end, processed)| (end - processed).max(0)),
            });
        }
    }
    let rules = ingest.cluster_rules.state();
    let archive_error = ingest.archive.report.borrow().problems.first().cloned();
    let well = store.error.is_none()
        && archive_error.is_none()
        && rules.error.is_none()
        && missing_topics.is_empty()
        && cluster.confirmed
        && nodes.iter().all(|node| node.state == "serving")
        && partitions.iter().all(|partition| partition.leader.is_some() && partition.end_offset.is_some());
    let lag = partitions.iter().map(|partition| partition.lag).sum::<Option<i64>>();
    // The counts are partial as long as queries are refused.
    let lacks_log = lag != Some(0) && (store.state == "idle" || ingest.progress.missing_records() > 0);
    let is_filling = lacks_log || ingest.archive.incomplete(&ingest.progress).is_some();
    let status = match (store.state, well) {
        ("starting", _) => "starting",
        (_, true) if is_filling => "starting",
        (_, true) => "ok",
        _ => "degraded",
    };
    let lag = lag.filter(|_| missing_topics.is_empty());
    let counts = counts.map(|totals| Counts::new(totals, ingest.quotas.resent(tenant)));
    let version = ingest.topics.version().await?;
    let hint = (version < RulesVersion::LATEST).then(|| outdated(version));
    let rules_version = version.number();
    let tenant = tenant.map(Tenant::to_string);
    let response = Answer {
        status,
        store,
        tenant,
        counts,
        contents,
        lag,
        nodes,
        partitions,
        missing_topics,
        rules_version,
        time_zone: ingest.zone().await.name().to_owned(),
        archive_error,
        rules: Some(rules),
        hint,
    };
    Ok(Json(if scope.is_operator { response } else { response.for_tenant() }))
}

impl Answer {
    /// Leaves out what all tenants share. Offsets and lag would count the events of others, and an error of the store
    /// may quote one.
    fn for_tenant(self) -> Answer {
        let error = self.store.error.map(|_| "the store has a problem; operators can see which".to_owned());
        Answer {
            store: StoreDocument { error, ..self.store },
            lag: None,
            nodes: Vec::new(),
            partitions: Vec::new(),
            missing_topics: Vec::new(),
            rules: None,
            archive_error: None,
            hint: None,
            ..self
        }
    }
}

async fn contents_of(store: &dyn Store, topics: &Topics, tenant: &Tenant) -> Result<Contents, StoreError> {
    let input = store.input().await?;
    let mut groups =
        store.aggregate(AggregateQuery { tenant: tenant.clone(), ..AggregateQuery::default() }).await?;
    let total = groups.remove(&(None, None)).unwrap_or_default().sum.to_string();
    let mut offsets = BTreeMap::new();
    for (partition, source) in topics.partitions() {
        if let Some((_, next @ 1..)) = input.sources.get(&source) {
            offsets.insert(partition.to_string(), *next);
        }
    }
    Ok(Contents { digest: input.digest(), offsets, total })
}

/// The totals of one tenant, or of all.
async fn totals(store: &dyn Store, tenant: Option<&Tenant>) -> Result<Totals, StoreError> {
    match tenant {
        Some(tenant) => Ok(store.tenant_totals(None).await?.remove(tenant).unwrap_or_default()),
        None => store.totals().await,
    }
}
