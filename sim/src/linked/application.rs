//! The actions of a run in which the [billing application](crate::workload::applications::billing) replaces the usual
//! clients. Its group moves with the topics, and no operator tells the link where it runs. I41 checks the run.

use super::clients::ClientKind;
use super::{ClusterPair, LinkKind};
use crate::invariants::i40_caught_up::{self as i40, WITHIN};
use crate::invariants::i41_results::{self as i41, ApplicationState};
use crate::invariants::link_ledger::Side;
use crate::invariants::{Check, i19_liveness as i19};
use crate::observe::Facts;
use crate::workload::applications::billing::{self, Billing, PURCHASES};
use crate::world::Failure;
use rand::RngExt;
use rand::seq::SliceRandom;
use std::rc::Rc;
use strandline_client::{AclOperation, AclResource, AclRule, Client, Error, Quota, QuotaName};

/// Prefixes of the [facts](Facts) that the administrator changes.
const ADMINISTERED: [&str; 4] = ["user ", "rule ", "quota ", "retention.ms of topic purchases"];
/// Longer than any jump of a clock.
const RETENTION_MS: u64 = 1_000_000_000_000;
/// Even a quick switch usually meets one of the link's own rounds.
const QUICK_SWITCHES: usize = 7;

#[derive(Clone, Copy, Debug)]
enum Action {
    Move,
    ThereAndBack,
    StrayMember,
    DeletedKeys,
    LostCluster,
    QuickSwitch,
}

impl ClusterPair<'_, '_> {
    /// The script of an exploration: each action once in random order, and more until the time is up.
    pub fn explore_with_application(&mut self) -> Result<(), Failure> {
        self.without_faults(Self::administer)?;
        self.disturb();
        self.link()?;
        self.audit()?;
        let mut actions = vec![Action::Move, Action::StrayMember, Action::DeletedKeys];
        match self.kind {
            LinkKind::Migration => actions.push(Action::ThereAndBack),
            LinkKind::Mirror => actions.extend([Action::LostCluster, Action::QuickSwitch]),
        }
        actions.shuffle(&mut self.rng);
        for (played, action) in actions.iter().cycle().enumerate() {
            if played >= actions.len() && self.now_us() >= self.until_us {
                break;
            }
            self.note(format_args!("act: {action:?}"));
            match action {
                Action::Move => self.move_application()?,
                Action::ThereAndBack => (0..2).try_for_each(|_| self.move_application())?,
                Action::QuickSwitch => self.without_sink(|pair| pair.without_faults(Self::switch_quickly))?,
                Action::StrayMember => self.start_stray_member()?,
                Action::DeletedKeys => {
                    if !self.is_pulled() {
                        self.move_application()?;
                    }
                    self.delete_keys_unseen()?;
                }
                Action::LostCluster => self.lose_cluster_under_application()?,
            }
        }
        Ok(())
    }

    fn billing(&self) -> Rc<Billing> {
        self.billing.clone().expect("the run has the application")
    }

    /// Stops the biller, switches right after the administrator's changes, and starts the biller in the other cluster.
    fn move_application(&mut self) -> Result<(), Failure> {
        let from = self.open;
        let to = self.open.other();
        self.disturb();
        self.pass(1_000..4_000)?;
        match self.rng.random_bool(0.7) {
            true => self.stop_clients(from, ClientKind::Member)?,
            false => self.kill_clients(from, ClientKind::Member),
        }
        let facts = self.without_faults(Self::administer)?;
        self.switch()?;
        self.check_facts(to, &facts).map_err(Failure::Safety)?;
        if self.kind == LinkKind::Migration {
            // An old cluster cannot ask for offsets, and a new one waits for them for only some seconds.
            self.without_faults(|pair| {
                pair.within(WITHIN, i41::NAME, "the group's offsets did not follow it", &|pair| {
                    let [left, found] = [from, to].map(|side| billing::offsets(&pair.image(side)));
                    if left == found { Ok(()) } else { Err(format!("{left:?} in {from}, {found:?} in {to}")) }
                })
            })?;
        }
        self.start_members(to);
        self.pass(1_000..3_000)?;
        self.audit()
    }

    /// Switches between mirrors that nothing delays. During a slow one, the link copies the changes by itself.
    fn switch_quickly(&mut self) -> Result<(), Failure> {
        self.stop_clients(self.open, ClientKind::Member)?;
        for _ in 0..QUICK_SWITCHES {
            self.pass(0..2_000)?;
            let to = self.open.other();
            let facts = self.administer()?;
            self.switch_mirrors(to)?;
            self.open = to;
            self.check_facts(to, &facts).map_err(Failure::Safety)?;
        }
        self.start_members(self.open);
        self.audit()
    }

    /// A member joins in the closed cluster by mistake. The group goes on in the open one, and is deployed again later.
    fn start_stray_member(&mut self) -> Result<(), Failure> {
        let open = self.open;
        self.without_faults(|pair| {
            // The cluster may refuse it.
            let _ =
                pair.attempt(open.other(), "join", async |local, _| billing::join_by_mistake(local).await)?;
            pair.await_billing()
        })?;
        self.disturb();
        self.pass(0..3_000)?;
        self.stop_clients(open, ClientKind::Member)?;
        self.pass(2_000..7_000)?;
        self.start_members(open);
        self.audit()
    }

    /// Loses the open mirror while the sink holds the copy of the outputs back.
    fn lose_cluster_under_application(&mut self) -> Result<(), Failure> {
        let gone = self.open;
        self.pass(2_500..4_000)?;
        let at_risk = self.without_faults(Self::promote)?;
        let billing = self.billing();
        let promoted_us = self.now_us();
        let facts = self.without_faults(|pair| {
            pair.within(pair.recovers_within, i19::NAME, "the promoted cluster took no schema", &|_| {
                match billing.results.borrow().schemas.last_key_value() {
                    Some((_, schema)) if schema.registered_us > promoted_us => Ok(()),
                    last => Err(format!("the last one in use is {last:?}")),
                }
            })?;
            pair.administer()
        })?;
        self.rejoin(gone, &at_risk)?;
        self.audit()?;
        self.check_facts(self.open, &facts).map_err(Failure::Safety)
    }

    /// Checks a cluster that has just been promoted, before the biller starts there.
    pub(super) fn audit_promotion(&mut self) -> Result<(), Failure> {
        let Some(billing) = self.billing.clone() else { return Ok(()) };
        let state = self.snapshot()?;
        let mut results = billing.results.borrow_mut();
        results.accept_loss(&state, self.schemas_copied_until_us);
        results.check(&format!("{} after its promotion", self.open), &state).map_err(Failure::Safety)
    }

    /// Runs a fault-free phase, lets the biller catch up, and checks its results. A mirror must get the schemas and the
    /// administrator's changes.
    fn audit(&mut self) -> Result<(), Failure> {
        self.without_faults(|pair| {
            pair.recover_and_compare()?;
            let open = pair.open;
            let begun_us = pair.now_us();
            let facts = pair.facts(open);
            let registry = pair.image(open).registry.clone();
            pair.await_billing()?;
            pair.within(WITHIN, i40::NAME, "the mirror did not follow", &|pair| {
                pair.check_facts(open.other(), &facts).map_err(|violation| violation.what)?;
                let copied = pair.image(open.other()).registry.clone();
                let lacking = registry.schemas.iter().find(|(id, one)| copied.schemas.get(*id) != Some(*one));
                lacking.map_or(Ok(()), |(id, _)| Err(format!("it lacks the schema {id:?}")))
            })?;
            pair.schemas_copied_until_us = begun_us;
            let state = pair.snapshot()?;
            pair.billing().results.borrow().check(&open.to_string(), &state).map_err(Failure::Safety)
        })
    }

    fn snapshot(&mut self) -> Result<ApplicationState, Failure> {
        self.without_sink(|pair| {
            pair.retry_until_success(pair.open, "audit", async |local, _| billing::snapshot(local).await)
        })
    }

    /// Runs `script` while the sink, if there is one, keeps no transaction open.
    pub(super) fn without_sink<T>(&mut self, script: impl FnOnce(&mut Self) -> T) -> T {
        let Some(billing) = self.billing.clone() else { return script(self) };
        let before = billing.is_sink_paused.replace(true);
        let result = script(self);
        billing.is_sink_paused.set(before);
        result
    }

    /// Waits until the biller has processed a new record in each partition.
    fn await_billing(&mut self) -> Result<(), Failure> {
        let ends = self.bounds(self.open).into_iter().map(|(tp, bounds)| (tp, bounds.end + 1)).collect();
        self.within(self.recovers_within, i19::NAME, "the application does not go on", &|pair| {
            billing::reached(&pair.image(pair.open), &ends)
        })
    }

    /// Changes users, rules, a quota and a topic setting in the open one of two mirrors, and returns them.
    fn administer(&mut self) -> Result<Facts, Failure> {
        if self.kind == LinkKind::Mirror {
            self.converge(self.open)?;
            let number = self.now_us() / 1_000;
            self.retry_until_success(self.open, "administer", async move |local, _| {
                replace_user(&local, number).await
            })?;
        }
        Ok(self.facts(self.open))
    }

    /// The administered facts of a mirror whose nodes run.
    fn facts(&self, side: Side) -> Facts {
        let views = self.harness.world.views().range(side.nodes()).map(|(_, view)| view);
        let newest = views.max_by_key(|view| view.image.index).filter(|_| self.kind == LinkKind::Mirror);
        let mut facts = newest.map(|view| view.facts()).unwrap_or_default();
        facts.retain(|name, _| ADMINISTERED.iter().any(|start| name.starts_with(start)));
        facts
    }

    fn check_facts(&self, side: Side, wanted: &Facts) -> Check {
        i41::check_facts(&side.to_string(), &self.facts(side), wanted)
    }
}

/// Replaces the only user and its rule by new ones, and changes a quota and a setting. May be repeated.
async fn replace_user(client: &Client, number: u64) -> Result<(), Error> {
    let admin = client.admin();
    let name = format!("clerk-{number}");
    for user in admin.list_users().await?.iter().filter(|user| user.name.starts_with("clerk-")) {
        admin.remove_user(&user.name, false).await?;
    }
    admin.add_user(&name, "clerk-secret").await?;
    admin.add_acls(&[AclRule::allow(&name, AclOperation::Read, AclResource::Topic, PURCHASES)]).await?;
    let limits = [("producer_byte_rate".to_owned(), number << 10)].into();
    admin
        .set_quota(&Quota { user: None, client_id: Some(QuotaName::Named("importer".to_owned())), limits })
        .await?;
    admin.alter_topic(PURCHASES, [("retention.ms".to_owned(), (RETENTION_MS + number).to_string())], []).await
}
