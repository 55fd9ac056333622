//! One gateway's count of what each tenant has sent. It has no clock and asks no store.
//!
//! A count is the store's figure when it was last read, plus what this gateway has admitted since. It never falls
//! below the gateway's own count, and lacks what other gateways have admitted and the store has not shown yet.

use super::{Tenant, TenantRules};
use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::time::Duration;

/// Numbers of events by tenant.
pub(crate) type Counts = BTreeMap<Tenant, u64>;

/// The span of time that a quota is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Period {
    Minute,
    Day,
}

impl Period {
    /// The minute or the day of UTC that contains this time, in milliseconds since the Unix epoch.
    pub(crate) fn around(self, time_ms: i64) -> Range<i64> {
        let length_ms = match self {
            Period::Minute => 60_000,
            Period::Day => 86_400_000,
        };
        let start_ms = time_ms - time_ms.rem_euclid(length_ms);
        start_ms..start_ms + length_ms
    }
}

impl fmt::Display for Period {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Period::Minute => "minute",
            Period::Day => "day",
        })
    }
}

/// Why the events of a request are refused.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("there is no tenant '{0}', because the rules have no tenants")]
    NoTenants(Tenant),
    #[error("the tenant '{tenant}' is new, and the rules allow no more than {max} tenants")]
    TooManyTenants { tenant: Tenant, max: usize },
    #[error("the request has {events} events of the tenant '{tenant}', whose quota is {limit} per {period}")]
    NeverFits { tenant: Tenant, events: u64, limit: u64, period: Period },
    #[error(
        "the tenant '{tenant}' has used {used} of its {limit} events per {period}, and the request has {events}"
    )]
    Exceeded { tenant: Tenant, events: u64, used: u64, limit: u64, period: Period, wait: Duration },
}

/// The events of one tenant in the latest minute or day.
#[derive(Clone, Copy, Debug, Default)]
struct Window {
    start_ms: i64,
    used: u64,
}

#[derive(Debug, Default)]
struct Account {
    /// Indexed by [`Period`].
    windows: [Window; 2],
    /// Events that were not written because the log had them already.
    resent: u64,
}

impl Account {
    /// Forgets counts of the future, which there are after the clock was set back.
    fn rewind(&mut self, wall_ms: i64) {
        for window in self.windows.iter_mut().filter(|window| window.start_ms > wall_ms) {
            *window = Window::default();
        }
    }

    /// The count of the period around `time_ms`; `None` if that period is over.
    fn used(&mut self, period: Period, time_ms: i64) -> Option<&mut u64> {
        let window = &mut self.windows[period as usize];
        let start_ms = period.around(time_ms).start;
        if window.start_ms < start_ms {
            *window = Window { start_ms, used: 0 };
        }
        (window.start_ms == start_ms).then_some(&mut window.used)
    }
}

/// The accounts of the tenants that the store has or that this gateway has admitted.
#[derive(Debug, Default)]
pub(super) struct Ledger(BTreeMap<Tenant, Account>);

impl Ledger {
    /// Whether the tenant is known to have events.
    pub(super) fn knows(&self, tenant: &Tenant) -> bool {
        tenant.is_default() || self.0.contains_key(tenant)
    }

    /// Counts all events of a request, or none.
    pub(super) fn admit(
        &mut self,
        rules: &TenantRules,
        request: &Counts,
        wall_ms: i64,
    ) -> Result<(), Refusal> {
        let mut tenants = self.0.len() - usize::from(self.0.contains_key(&Tenant::default()));
        for (tenant, &events) in request {
            if !tenant.is_default() && !rules.are_on() {
                return Err(Refusal::NoTenants(tenant.clone()));
            }
            if !self.knows(tenant) {
                tenants += 1;
                if tenants > rules.max_tenants() && !rules.named.contains_key(tenant) {
                    return Err(Refusal::TooManyTenants { tenant: tenant.clone(), max: rules.max_tenants() });
                }
            }
            if let Some(account) = self.0.get_mut(tenant) {
                account.rewind(wall_ms);
            }
            let quota = rules.quota_of(tenant);
            // The day comes first, because its wait is the longer one.
            for (period, limit) in [(Period::Day, quota.per_day), (Period::Minute, quota.per_minute)] {
                let Some(limit) = limit else { continue };
                let used = self.0.get_mut(tenant).and_then(|account| account.used(period, wall_ms).copied());
                let tenant = tenant.clone();
                let used = used.unwrap_or(0);
                if events > limit && limit > 0 {
                    return Err(Refusal::NeverFits { tenant, events, limit, period });
                }
                if used.saturating_add(events) > limit {
                    let wait = Duration::from_millis(period.around(wall_ms).end.abs_diff(wall_ms));
                    return Err(Refusal::Exceeded { tenant, events, used, limit, period, wait });
                }
            }
        }
        for (tenant, events) in request {
            self.update(tenant, wall_ms, |used| used + events);
        }
        Ok(())
    }

    /// Takes back an event that was admitted at `admitted_ms` and not written. `is_resent` is true if the log had it.
    pub(super) fn refund(&mut self, tenant: &Tenant, admitted_ms: i64, is_resent: bool) {
        self.update(tenant, admitted_ms, |used| used.saturating_sub(1)).resent += u64::from(is_resent);
    }

    fn update(&mut self, tenant: &Tenant, time_ms: i64, change: impl Fn(u64) -> u64) -> &mut Account {
        let account = self.0.entry(tenant.clone()).or_default();
        for period in [Period::Minute, Period::Day] {
            if let Some(used) = account.used(period, time_ms) {
                *used = change(*used);
            }
        }
        account
    }

    /// Takes note of the store's figures for the period around `time_ms`.
    pub(super) fn observe(&mut self, period: Period, time_ms: i64, stored: &Counts) {
        for (tenant, &stored) in stored {
            if let Some(used) = self.0.entry(tenant.clone()).or_default().used(period, time_ms) {
                *used = stored.max(*used);
            }
        }
    }

    /// Takes note of tenants that have events in the store.
    pub(super) fn add_tenants(&mut self, tenants: impl IntoIterator<Item = Tenant>) {
        for tenant in tenants {
            self.0.entry(tenant).or_default();
        }
    }

    /// Number of events that were not written because the log had them already: of one tenant, or of all.
    pub(super) fn resent(&self, tenant: Option<&Tenant>) -> u64 {
        match tenant {
            Some(tenant) => self.0.get(tenant).map_or(0, |account| account.resent),
            None => self.0.values().map(|account| account.resent).sum(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counts(of: &[(&str, u64)]) -> Counts {
        of.iter().map(|(name, count)| (name.parse().unwrap(), *count)).collect()
    }

    fn wait_s(result: Result<(), Refusal>) -> u64 {
        let Err(Refusal::Exceeded { wait, .. }) = result else { panic!("{result:?}") };
        wait.as_secs()
    }

    #[test]
    fn a_request_is_counted_whole_or_not_at_all() {
        let rules = toml::from_str("field = 'org'\nquota = { per_minute = 10, per_day = 15 }").unwrap();
        let mut ledger = Ledger::default();
        let mut admit = |of: &[(&str, u64)], wall_ms| ledger.admit(&rules, &counts(of), wall_ms);
        admit(&[("b", 8)], 1_000).unwrap();
        assert_eq!(wait_s(admit(&[("a", 10), ("b", 3)], 20_000)), 40);
        admit(&[("a", 10), ("b", 2)], 59_999).unwrap();
        assert!(matches!(admit(&[("c", 11)], 60_000), Err(Refusal::NeverFits { limit: 10, .. })));
        admit(&[("b", 5)], 60_000).unwrap();
        assert_eq!(wait_s(admit(&[("b", 1)], 120_000)), 86_400 - 120);
        admit(&[("b", 10)], 86_400_000).unwrap();
        // The clock is set back.
        admit(&[("b", 10)], 0).unwrap();
        assert_eq!(wait_s(admit(&[("b", 1)], 0)), 60);
    }

    #[test]
    fn the_events_of_other_gateways_count_and_duplicates_do_not() {
        let rules = toml::from_str("from_login = true\nquota.per_minute = 10").unwrap();
        let mut ledger = Ledger::default();
        let a = "a".parse().unwrap();
        ledger.admit(&rules, &counts(&[("a", 4)]), 0).unwrap();
        // The store lags behind this gateway.
        ledger.observe(Period::Minute, 0, &counts(&[("a", 1)]));
        assert!(ledger.admit(&rules, &counts(&[("a", 7)]), 0).is_err());
        ledger.observe(Period::Minute, 0, &counts(&[("a", 9)]));
        assert!(ledger.admit(&rules, &counts(&[("a", 2)]), 0).is_err());
        ledger.admit(&rules, &counts(&[("a", 1)]), 0).unwrap();
        ledger.refund(&a, 0, true);
        ledger.admit(&rules, &counts(&[("a", 1)]), 0).unwrap();
        assert_eq!((ledger.resent(Some(&a)), ledger.resent(Some(&Tenant::default()))), (1, 0));
        // Late news of the last minute changes nothing in this one.
        ledger.admit(&rules, &counts(&[("a", 9)]), 60_000).unwrap();
        ledger.observe(Period::Minute, 59_000, &counts(&[("a", 50)]));
        ledger.refund(&a, 59_000, false);
        ledger.admit(&rules, &counts(&[("a", 1)]), 60_000).unwrap();
        assert!(ledger.admit(&rules, &counts(&[("a", 1)]), 60_000).is_err());
    }

    #[test]
    fn new_tenants_are_refused_at_the_limit_unless_the_rules_name_them() {
        let rules = toml::from_str("field = 'org'\nmax = 2\nnamed.vip = {}").unwrap();
        let mut ledger = Ledger::default();
        ledger.add_tenants([Tenant::default(), "old".parse().unwrap()]);
        let mut admit = |of: &[(&str, u64)]| ledger.admit(&rules, &counts(of), 0);
        assert!(matches!(admit(&[("a", 1), ("b", 1)]), Err(Refusal::TooManyTenants { .. })));
        admit(&[("b", 1), ("old", 1), ("default", 1)]).unwrap();
        assert!(admit(&[("a", 1)]).is_err());
        admit(&[("vip", 1)]).unwrap();
        let off = ledger.admit(&TenantRules::default(), &counts(&[("b", 1)]), 0);
        assert!(matches!(off, Err(Refusal::NoTenants(_))));
    }
}
