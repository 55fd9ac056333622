//! Registration of a schema, and the check that changes nothing.
//!
//! ```text
//!   current image ─▶ parse ─▶ in the subject? ─▶ rehearse ─▶ compare ─▶ propose ─▶ respond
//!        ▲                                                                 │
//!        └──────────────────────────── Outdated ───────────────────────────┘
//! ```
//!
//! Comparing schemas can take seconds, and its rules change between releases. Neither is acceptable in `apply`. So a
//! command carries the index of the image by which its node judged. `apply` rejects it as `Outdated` if the subject, a
//! referenced subject or the settings in force have changed since, and the node judges again, for up to 10 s. A subject
//! that no longer exists counts as changed when its context last lost a subject. After its first collision, a request
//! queues behind the node's other requests for that subject.
//!
//! Modes, ranges, references and the size limit are checked only in `apply`, which the rehearsal runs on a copy of the
//! image.
//!
//! Registering a schema that the subject already has reads Raft's index too. A lagging node could otherwise respond
//! with a removed id, and the producer would write records that nobody can decode.

use super::candidate::{self, Candidate, Content, version_number};
use super::error::{Code, RegistryError, excerpt, invalid_schema};
use super::permissions::named;
use super::read::Entry;
use super::{Call, Job, compatibility, rehearse, settings, stored, unexpected};
use std::sync::Arc;
use strandline_metadata::registry::{
    NewVersion, Refusal, Registry, SchemaReference, StoredSchema, Subject, Version,
};
use strandline_metadata::{AclOperation, Command, Response};
use uuid::Uuid;

/// A request to add a version to a subject, unless it has the schema.
#[derive(Debug)]
pub struct Registration {
    pub subject: String,
    pub content: Content,
    /// Given by an import.
    pub id: Option<u32>,
    /// 0: the next one, unless any version has the schema. -1: the next one, unless the latest has it.
    pub version: i32,
    /// Given by an import.
    pub guid: Option<String>,
    /// Format of the text in the response.
    pub format: String,
}

/// The response to a check.
#[derive(Debug)]
pub struct CompatibilityReport {
    /// Empty if the schema is compatible.
    pub problems: Vec<String>,
    pub level: &'static str,
}

enum Plan {
    /// The subject has the schema in this version.
    Present(u32),
    /// With the text for the response, so that nothing can fail once the command is committed.
    Propose(Box<Command>, Arc<StoredSchema>, String),
}

impl Call<'_> {
    /// Registers a schema. Returns its version, and whether that is new.
    pub async fn register(&self, request: Registration) -> Result<(Entry, bool), RegistryError> {
        let _admitted = self.admit(request.content.checked_size()?)?;
        let request = Arc::new(request);
        let meters = self.registry;
        let mut attempts = self.attempts();
        loop {
            let image = self.current().await?;
            let subject = named(settings::resolve(&image.registry, &request.subject))?;
            match request.id {
                Some(id) => {
                    self.may_alter_cluster(&format!("import of schema {id} into subject {subject}"))?
                }
                None => self.may(AclOperation::Write, &subject, "")?,
            }
            let references = self.references(&image.registry, &subject, &request.content).await?;
            let limits = (self.registry.clock.wall_ms(), self.registry.config.registry_max_bytes);
            let asked = request.clone();
            let target = subject.clone();
            let plan = self.work(&image, move |job| plan(job, &target, &asked, references, limits)).await;
            if matches!(plan, Err(RegistryError::Refused(Code::Incompatible, _))) {
                meters.incompatible.inc();
            }
            let (command, schema, text) = match plan? {
                Plan::Present(number) => {
                    let entry = Entry::at(&image.registry, subject, number)?;
                    return Ok((self.with_text(&image, entry, request.format.clone()).await?, false));
                }
                Plan::Propose(command, schema, text) => (command, schema, text),
            };
            let (id, number) = match attempts.propose(&subject, *command).await? {
                Some(Response::SchemaRegistered { id, version }) => (id, version),
                Some(other) => return Err(unexpected(&other)),
                None => continue,
            };
            meters.registered.inc();
            self.decide(true, AclOperation::Create, &subject, &format!("version {number} with schema {id}"))?;
            // This node may not have applied the command yet. An equal schema keeps the guid that it has.
            let known =
                image.registry.schema(&subject.context, id).filter(|known| known.digest == schema.digest);
            let schema = known.cloned().unwrap_or(schema);
            let version = Version { id, deleted: false, registered_at_ms: limits.0 };
            return Ok((Entry { subject, number, version, schema, text: Some(text) }, true));
        }
    }

    /// Compares a schema with a version of a subject (-1: the latest), or with those that count for a registration (0).
    pub async fn check(
        &self,
        name: &str,
        content: Content,
        version: i32,
    ) -> Result<CompatibilityReport, RegistryError> {
        let _admitted = self.admit(content.checked_size()?)?;
        let image = self.current().await?;
        let registry = &image.registry;
        let subject = named(settings::resolve(registry, name))?;
        self.may_read(registry, &subject, None)?;
        let mut numbers = candidate::versions(registry, &subject, false);
        match (version != 0).then(|| version_number(version)).transpose()? {
            None => {}
            Some(None) => numbers.truncate(1),
            Some(Some(number)) if numbers.contains(&number) => numbers = vec![number],
            Some(Some(number)) => return Err(Refusal::UnknownVersion(subject, number).into()),
        }
        let references = self.references(registry, &subject, &content).await?;
        let judge = move |job: &Job| {
            let candidate = Candidate::parse(job, &subject, &content, references)?;
            if !job.image.registry.mode(&subject).imports() {
                candidate.check_new()?;
            }
            let new = (candidate.schema()?, &candidate.merged()?);
            let problems =
                compatibility::problems(job, &subject, &candidate.settings, new, numbers.into_iter())?;
            Ok(CompatibilityReport { problems, level: candidate.settings.level().name })
        };
        self.work(&image, judge).await
    }
}

/// Decides what a registration should do in the job's image.
fn plan(
    job: &Job,
    subject: &Subject,
    request: &Registration,
    references: Vec<SchemaReference>,
    (wall_ms, max_bytes): (i64, u64),
) -> Result<Plan, RegistryError> {
    let registry = &job.image.registry;
    let living = candidate::versions(registry, subject, false);
    let version = if request.version == 0 { None } else { version_number(request.version)? };
    let meant: Vec<u32> = match (request.version, version) {
        (0, _) => living.clone(),
        (_, None) => living.first().copied().into_iter().collect(),
        (_, Some(number)) => living.iter().copied().filter(|found| *found == number).collect(),
    };
    let candidate = Candidate::parse(job, subject, &request.content, references)?;
    let propose = |schema: StoredSchema| -> Result<Plan, RegistryError> {
        let schema = Arc::new(schema);
        let new = NewVersion { schema: schema.clone(), id: request.id, version, now_ms: wall_ms };
        let command =
            Command::RegisterSchema { subject: subject.clone(), new, seen: job.image.index, max_bytes };
        rehearse(&job.image, &command)?;
        let text = formatted(job, subject, &schema, &request.format)?;
        Ok(Plan::Propose(Box::new(command), schema, text))
    };
    if let Some(id) = request.id {
        let mut schema = candidate.as_imported()?;
        schema.guid = request.guid.as_deref().map_or(Ok(schema.guid), imported_guid)?;
        return match imported(registry, subject, id, &schema, &meant) {
            Some(number) => Ok(Plan::Present(number)),
            None => propose(schema).inspect(|_| {
                if let Err(error) = candidate.schema() {
                    tracing::warn!(%subject, id, error = ?error.to_string(), "importing a schema that this node cannot parse; only clients can use it");
                }
            }),
        };
    }
    if request.guid.is_some() {
        return Err(Code::NotPermitted.because("a guid can only be given with an id, in the mode IMPORT"));
    }
    if let Some(number) = candidate.registered(&meant)? {
        return Ok(Plan::Present(number));
    }
    let mut contract = candidate.merged()?;
    if request.version != 0 || contract.version().is_some() {
        contract.set_version(registry.subjects().get(subject).map_or(1, |state| state.next_version()));
    }
    let plan = propose(candidate.as_registered(&contract)?)?;
    candidate.check_new()?;
    let settings = &candidate.settings;
    let problems = compatibility::problems(
        job,
        subject,
        settings,
        (candidate.schema()?, &contract),
        living.into_iter(),
    )?;
    if !problems.is_empty() {
        return Err(Code::Incompatible.because(format!(
            "the schema is incompatible with an earlier schema of subject '{subject}', whose level is {}: {}",
            settings.level().name,
            problems.join("; ")
        )));
    }
    Ok(plan)
}

/// The text in `format` of a schema that has no id yet.
fn formatted(
    job: &Job,
    subject: &Subject,
    schema: &StoredSchema,
    format: &str,
) -> Result<String, RegistryError> {
    let text = stored::text(schema)?;
    if format.is_empty() {
        return Ok(text);
    }
    let (parsed, _) =
        job.parse(&subject.context, stored::schema_type(schema.kind), &text, &schema.references)?;
    Ok(parsed.formatted(format).unwrap_or(text))
}

/// The one of `numbers` that an earlier import of this schema with this id has made.
fn imported(
    registry: &Registry,
    subject: &Subject,
    id: u32,
    schema: &StoredSchema,
    numbers: &[u32],
) -> Option<u32> {
    let has_it = |number: &u32| {
        stored::at(registry, subject, *number)
            .is_ok_and(|(key, known)| key.id == id && known.digest == schema.digest)
    };
    numbers.iter().copied().find(has_it)
}

fn imported_guid(guid: &str) -> Result<Uuid, RegistryError> {
    guid.parse().map_err(|_| invalid_schema(format!("its guid '{}' is not a UUID", excerpt(guid))))
}
