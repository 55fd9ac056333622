//! Reads another registry through Confluent's HTTP API, with only the requests that its other implementations have too.

use super::http::{HttpClient, LoginArgs, escaped, is_dot_segment};
use crate::exit::{Exit, Failure};
use futures::stream::{self, StreamExt, TryStreamExt};
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use strandline_backup::schemas::scopes;
use strandline_backup::schemas::snapshot::{Entry, OwnScope, Snapshot, plain, split};
use strandline_client::schemas::{Compatibility, GLOBAL_SCOPE};

/// Subjects that are read at the same time.
const CONCURRENCY: usize = 8;
const LEVEL: &str = "compatibilityLevel";

pub struct RemoteRegistry {
    http: HttpClient,
    /// The versions of the previous round. Only a subject's last number can get another schema.
    known: BTreeMap<(String, u32), Entry>,
}

impl RemoteRegistry {
    pub fn new(url: &str, login: &LoginArgs, timeout: Duration) -> Result<RemoteRegistry, Failure> {
        Ok(RemoteRegistry { http: HttpClient::new(url, login, timeout)?, known: BTreeMap::new() })
    }

    pub async fn read(&mut self) -> Result<Snapshot, Failure> {
        self.http.begin_round();
        let mut subjects = self.subjects("").await?;
        let listed: Vec<String> = self.http.optional("/contexts").await?.unwrap_or_default();
        let mut contexts: BTreeSet<String> = listed.iter().map(|name| plain(&format!(":{name}:"))).collect();
        contexts.retain(|context| context.starts_with(":.") && context != GLOBAL_SCOPE);
        for context in &contexts {
            subjects.append(&mut self.subjects(context).await?);
        }
        contexts.extend(subjects.iter().map(|subject| split(subject).0.to_owned()));
        contexts.insert(String::new());

        let this = &*self;
        let read = stream::iter(subjects).map(|subject| async move {
            let name = this.name_in_paths(&subject).await?;
            let own = this.scope(&name, "").await?;
            let versions = match own.settings.contains_key("alias") {
                true => this.versions_behind_alias(&subject).await?,
                false => this.versions(&subject, &name).await?,
            };
            Ok::<_, Failure>((versions, subject, own))
        });
        let read: Vec<_> = read.buffered(CONCURRENCY).try_collect().await?;
        let mut snapshot = Snapshot::default();
        let mut of_subjects = Vec::new();
        for (versions, subject, own) in read {
            snapshot.versions.extend(versions);
            of_subjects.push((subject, own));
        }
        // Older registries respond for the global scope as for a subject that does not exist.
        let global = without_inherited(self.scope(GLOBAL_SCOPE, "").await?, &OwnScope::default());
        for context in contexts {
            let in_force = self.scope(&context, "?defaultToGlobal=true").await?;
            snapshot.scopes.insert(context.clone(), without_inherited(in_force, &global));
            let ids =
                snapshot.versions.iter().filter(|entry| entry.context() == context).map(|entry| entry.id);
            if let Some(id) = ids.max() {
                let max_id = self.max_id(&context, id).await?;
                snapshot.note_id(&context, max_id);
            }
        }
        for (subject, own) in of_subjects {
            let context = snapshot.scopes.get(split(&subject).0);
            let inherited = context.into_iter().chain([&global]).find_map(|outer| outer.settings.get(LEVEL));
            let own = without_inherited_level(own, inherited);
            snapshot.scopes.insert(subject, own);
        }
        snapshot.scopes.insert(GLOBAL_SCOPE.to_owned(), global);
        self.known = snapshot.versions.iter().map(|entry| (entry.key(), entry.clone())).collect();
        Ok(snapshot)
    }

    /// Lists the subjects of a context; for the default one, many registries list those of all.
    async fn subjects(&self, context: &str) -> Result<BTreeSet<String>, Failure> {
        let prefix =
            if context.is_empty() { String::new() } else { format!("&subjectPrefix={}", escaped(context)) };
        let mut subjects = BTreeSet::new();
        // Some registries cut long lists, and others ignore the offset.
        loop {
            let before = subjects.len();
            let offset = if before == 0 { String::new() } else { format!("&offset={before}") };
            let page: Vec<String> =
                self.http.required(&format!("/subjects?deleted=true{prefix}{offset}")).await?;
            subjects.extend(page.iter().map(|subject| plain(subject)));
            if subjects.len() == before {
                return Ok(subjects);
            }
        }
    }

    /// Returns the name by which paths reach a subject. Some servers refuse `.` and `..` even if they are escaped, and
    /// registries without contexts do not know `:.:.`.
    async fn name_in_paths(&self, subject: &str) -> Result<String, Failure> {
        if is_dot_segment(subject) {
            let versions = |name: &str| format!("/subjects/{}/versions?deleted=true", escaped(name));
            let qualified = format!(":.:{subject}");
            if self.http.required::<Vec<u32>>(&versions(&qualified)).await.is_ok_and(|all| !all.is_empty()) {
                return Ok(qualified);
            }
            // Behind a proxy that shortens paths, the subject must not seem to have no versions.
            let hint =
                format!("the source lists the subject `{subject}`, but no path reaches it; use --from-topic");
            self.http.required::<Vec<u32>>(&versions(subject)).await.map_err(|failure| failure.hint(hint))?;
        }
        Ok(subject.to_owned())
    }

    async fn versions(&self, subject: &str, name_in_paths: &str) -> Result<Vec<Entry>, Failure> {
        let path = format!("/subjects/{}/versions", escaped(name_in_paths));
        // In this order, a version that is registered in between is not taken for a deleted one.
        let all: BTreeSet<u32> =
            self.http.optional(&format!("{path}?deleted=true")).await?.unwrap_or_default();
        let living: BTreeSet<u32> = self.http.optional(&path).await?.unwrap_or_default();
        let mut versions = Vec::new();
        for &version in &all {
            let known =
                self.known.get(&(subject.to_owned(), version)).filter(|_| all.last() != Some(&version));
            let entry = match known {
                Some(known) => Some(known.clone()),
                None => self.http.optional::<Entry>(&format!("{path}/{version}?deleted=true")).await?,
            };
            match entry {
                // An alias responds with the versions of another subject.
                Some(entry) if split(&entry.subject).1 != split(subject).1 => return Ok(Vec::new()),
                Some(entry) => versions.push(Entry {
                    subject: subject.to_owned(),
                    deleted: !living.contains(&version),
                    ..entry
                }),
                None => {
                    let now: BTreeSet<u32> =
                        self.http.optional(&format!("{path}?deleted=true")).await?.unwrap_or_default();
                    if now.contains(&version) {
                        let message = format!(
                            "the source lists version {version} of {subject}, but does not return it"
                        );
                        return Err(Failure::new(Exit::Failure, message));
                    }
                }
            }
        }
        Ok(versions)
    }

    /// Returns the own versions of a subject with an alias. Its paths return the other subject, but records still
    /// carry its ids.
    async fn versions_behind_alias(&self, subject: &str) -> Result<Vec<Entry>, Failure> {
        let path = format!("/schemas?subjectPrefix={}", escaped(subject));
        let all: Vec<Entry> = self.http.required(&format!("{path}&deleted=true")).await?;
        let living: Vec<Entry> = self.http.required(&path).await?;
        let is_own = |entry: &Entry| plain(&entry.subject) == subject;
        let living: BTreeSet<u32> = living.into_iter().filter(is_own).map(|entry| entry.version).collect();
        let marked = |entry: Entry| Entry {
            subject: subject.to_owned(),
            deleted: !living.contains(&entry.version),
            ..entry
        };
        Ok(all.into_iter().filter(is_own).map(marked).collect())
    }

    async fn scope(&self, name: &str, query: &str) -> Result<OwnScope, Failure> {
        let rest = if name.is_empty() { String::new() } else { format!("/{}{query}", escaped(name)) };
        let settings: Option<Map<String, Value>> = self.http.optional(&format!("/config{rest}")).await?;
        let mode: Option<Value> = self.http.optional(&format!("/mode{rest}")).await?;
        Ok(OwnScope {
            settings: scopes::known(settings.unwrap_or_default()),
            mode: mode.and_then(|response| Some(response.get("mode")?.as_str()?.to_owned())),
        })
    }

    /// Returns the largest id that a context has given, which is at least `id`.
    async fn max_id(&self, context: &str, id: u32) -> Result<u32, Failure> {
        let subject =
            if context.is_empty() { String::new() } else { format!("&subject={}", escaped(context)) };
        let response: Option<Value> =
            self.http.optional(&format!("/schemas/ids/{id}?fetchMaxId=true{subject}")).await?;
        Ok(response
            .and_then(|response| u32::try_from(response.get("maxId")?.as_u64()?).ok())
            .unwrap_or(0)
            .max(id))
    }
}

/// Removes the level of a subject that may only inherit it. Registries add a level to the other settings of a subject,
/// because clients expect one. A level that stands alone, or differs from the inherited one, is the subject's own.
fn without_inherited_level(mut subject: OwnScope, inherited: Option<&Value>) -> OwnScope {
    let default = json!(Compatibility::default().as_str());
    if subject.settings.len() > 1 && subject.settings.get(LEVEL) == Some(inherited.unwrap_or(&default)) {
        subject.settings.remove(LEVEL);
    }
    subject
}

/// Removes the values that a scope would have anyway. For contexts, the API only tells those in force.
fn without_inherited(mut scope: OwnScope, outer: &OwnScope) -> OwnScope {
    let defaults = json!({
        "compatibilityLevel": "BACKWARD", "compatibilityPolicy": "STRICT", "normalize": false, "validateFields": false,
        "validateNewSchemas": true,
    });
    scope.settings.retain(|name, value| outer.settings.get(name).or(defaults.get(name)) != Some(&*value));
    scope.mode.take_if(|mode| mode == outer.mode.as_deref().unwrap_or("READWRITE"));
    scope
}
