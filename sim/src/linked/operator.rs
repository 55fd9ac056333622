//! The operator's commands, which are the SDK calls behind `strandline migrate` and `strandline mirror`.

use super::{ClusterPair, LinkKind};
use crate::conditions::shell::{Connect, Terms};
use crate::history::Attempt;
use crate::invariants::i19_liveness;
use crate::invariants::link_ledger::Side;
use crate::run_plan::TopicPlan;
use crate::workload::produce::attempt_of_parts;
use crate::world::{Failure, GRPC_PORT, KAFKA_PORT};
use futures::future::LocalBoxFuture;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;
use strandline_client::links::{LinkSettings, LinkStatus};
use strandline_client::{Client, Error, ErrorCode, NewTopic};

/// Name of the link, in both clusters.
pub(super) const LINK: &str = "other";
/// Attempts of a command while faults go on.
const FAULTY_TRIES: usize = 2;

/// Commands with the same result share one copy of the code that runs them.
type BoxedCommand<T> = Rc<dyn Fn(Client, Client) -> LocalBoxFuture<'static, Result<T, Error>>>;

impl ClusterPair<'_, '_> {
    /// Runs a command once. It gets a client of this cluster, and one of the other.
    pub(super) fn attempt<T: 'static>(
        &mut self,
        side: Side,
        what: &str,
        command: impl AsyncFnOnce(Client, Client) -> Result<T, Error> + 'static,
    ) -> Result<Result<T, String>, Failure> {
        let terms = if self.is_calm { Terms::CALM } else { Terms::draw(&mut self.rng) };
        let [local, remote] = [side, side.other()].map(|side| Self::addresses(side, GRPC_PORT).join(","));
        self.note(format_args!("{what} in {side}"));
        let command = async move |connect: Connect| command(connect(&local), connect(&remote)).await;
        let result = match self.shell.run_anywhere(self.harness, terms, |_| {}, command)? {
            Some(result) => result.map_err(|error| error.to_string()),
            None => Err("interrupted".to_owned()),
        };
        self.note(format_args!("{what} in {side}: {:?}", result.as_ref().map(drop)));
        Ok(result)
    }

    /// Repeats a command until it succeeds: first with faults and interruptions, then without.
    pub(super) fn retry_until_success<T: 'static>(
        &mut self,
        side: Side,
        what: &str,
        command: impl AsyncFn(Client, Client) -> Result<T, Error> + 'static,
    ) -> Result<T, Failure> {
        let command = Rc::new(command);
        let boxed: BoxedCommand<T> = Rc::new(move |local: Client, remote: Client| {
            let command = command.clone();
            Box::pin(async move { command(local, remote).await })
        });
        self.retry(side, what, boxed)
    }

    fn retry<T: 'static>(&mut self, side: Side, what: &str, command: BoxedCommand<T>) -> Result<T, Failure> {
        let attempt = |pair: &mut Self| {
            let command = command.clone();
            pair.attempt(side, what, async move |local, remote| command(local, remote).await)
        };
        for _ in 0..if self.is_calm { 0 } else { FAULTY_TRIES } {
            if let Ok(result) = attempt(self)? {
                return Ok(result);
            }
            self.pass(0..1_000)?;
        }
        self.without_faults(|pair| {
            let until_us = pair.now_us() + pair.recovers_within.as_micros() as u64;
            loop {
                match attempt(pair)? {
                    Ok(result) => return Ok(result),
                    Err(_) if pair.now_us() < until_us => pair.pass(500..1_000)?,
                    Err(why) => {
                        let what = format!("{what} fails in {side} without faults: {why}");
                        return Err(pair.stalled(i19_liveness::NAME, what));
                    }
                }
            }
        })
    }

    /// Creates a topic in the open cluster.
    pub(super) fn create_topic(&mut self, topic: TopicPlan) -> Result<(), Failure> {
        self.retry_until_success(self.open, &format!("topic create {}", topic.name), async move |local, _| {
            let new = NewTopic::new(&*topic.name).partitions(topic.settings.partitions);
            let new = new.replication_factor(topic.settings.replication as i32);
            let new = topic.configs.iter().fold(new, |new, (key, value)| new.config(key, value));
            match local.admin().create_topic(new).await {
                Err(error) if error.code() != Some(ErrorCode::TopicExists) => Err(error),
                _ => Ok(()),
            }
        })
    }

    /// Starts the link, and the producers of the new cluster, which must not be served yet.
    pub fn link(&mut self) -> Result<(), Failure> {
        self.start_writers(Side::New);
        let settings = |side| {
            let mut settings = LinkSettings::new(LINK, Self::addresses(side, KAFKA_PORT));
            settings.follow_deletes = self.has_extra_actions;
            settings
        };
        let kind = self.kind;
        let to_old = settings(Side::Old);
        let to_new = settings(Side::New);
        self.retry_until_success(Side::New, "start", async move |new, old| match kind {
            LinkKind::Migration => new.admin().links().start(&to_old).await,
            LinkKind::Mirror => {
                new.admin().links().start_mirror(&old.admin().links(), &to_old, &to_new).await
            }
        })
    }

    pub(super) fn status(&mut self, side: Side) -> Result<LinkStatus, Failure> {
        self.retry_until_success(side, "status", async |local, _| local.admin().links().status(LINK).await)
    }

    /// The records that a cluster lists as lost.
    pub(super) fn lost(&mut self, side: Side) -> Result<BTreeSet<Attempt>, Failure> {
        self.retry_until_success(side, "lost", async |local, _| {
            let links = local.admin().links();
            let mut attempts = BTreeSet::new();
            let mut lost = links.lost(LINK).await?;
            // A node that has just restarted may not be reached at once.
            while !lost.silent_nodes.is_empty() {
                tokio::time::sleep(Duration::from_millis(500)).await;
                lost = links.lost(LINK).await?;
            }
            for range in lost.ranges {
                let mut next = Some(range.first_offset);
                while let Some(offset) = next {
                    let page = links.read_lost(&range, offset).await?;
                    let records = page.records.iter();
                    attempts.extend(
                        records.filter_map(|one| attempt_of_parts(one.value.as_deref(), &one.headers)),
                    );
                    next = page.next_offset;
                }
            }
            Ok(attempts)
        })
    }
}
