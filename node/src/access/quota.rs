//! Throttling of clients that exceed their quota (KIP-13, KIP-219), the same for all listeners.
//!
//! Each quota has a token bucket that fills at the quota's rate and holds one second's worth. A client that
//! takes more than the bucket contains is in debt. No debt is forgiven, and a client with a long one is refused, so
//! the rate holds with any number of connections:
//!
//! * A Kafka client is told the time with the response, and its connection is not read for as long. Beyond
//!   [`MAX_MUTE`], its records are refused and its fetches are empty.
//! * A write over gRPC is counted, and then waits until the earlier ones are paid. A read waits before it is counted.
//! * For its HTTP callers, a gateway does the same through gRPC (`CountTraffic`).
//! * A write with `acks=0` would not be sent again, so it has an [`Overdraft`](crate::service::Overdraft).
//!
//! The quota is selected in Kafka's order: user and client id, user and any client id, user, any user and
//! client id, any user and any client id, any user, client id, any client id. Clients that have not logged in
//! are the user `User:ANONYMOUS`.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use strandline_limits::Limit;
use strandline_metadata::Image;
use strandline_metadata::quotas::{
    CONSUMER_BYTE_RATE, MAX_NAME_BYTES, PRODUCER_BYTE_RATE, QuotaEntity, QuotaName,
};

/// Direction of record bytes. Each has its own quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Traffic {
    Produced,
    Consumed,
}

impl Traffic {
    /// The quota of this direction, as reports name it.
    pub fn limit(self) -> Limit {
        match self {
            Traffic::Produced => Limit::ProduceQuota,
            Traffic::Consumed => Limit::ConsumeQuota,
        }
    }

    fn key(self) -> &'static str {
        match self {
            Traffic::Produced => PRODUCER_BYTE_RATE,
            Traffic::Consumed => CONSUMER_BYTE_RATE,
        }
    }
}

/// A user and the client id that it sends.
#[derive(Clone, Copy, Debug)]
pub struct Client<'a> {
    pub user: &'a str,
    pub id: &'a str,
}

/// The delays that a quota imposes on the bytes of one request.
#[derive(Clone, Copy, Debug, Default)]
pub struct QuotaDelay {
    /// Time until the earlier bytes are paid.
    pub wait: Duration,
    /// Time until these are paid too, up to [`MAX_MUTE`].
    pub throttle: Duration,
}

/// Longest time for which a Kafka connection is not read because of one request.
pub const MAX_MUTE: Duration = Duration::from_secs(30);
/// With more buckets than this, full ones are dropped, which changes nothing for their clients.
const MANY_BUCKETS: usize = 10_000;

/// Identity of a bucket: the quota's key, and the user and client id that share it.
type BucketKey = (&'static str, Option<Arc<str>>, Option<Arc<str>>);

#[derive(Clone, Copy, Debug)]
struct Bucket {
    /// Thousandths of a byte. Negative values are debt.
    level: i128,
    rate: u64,
    at_ms: u64,
}

impl Bucket {
    fn full(rate: u64, now_ms: u64) -> Self {
        Bucket { level: i128::from(rate) * 1000, rate, at_ms: now_ms }
    }

    /// Adds the bytes earned since the last call, up to one second's worth.
    fn refill(&mut self, rate: u64, now_ms: u64) {
        let elapsed = i128::from(now_ms.saturating_sub(self.at_ms));
        self.level = (self.level + elapsed * i128::from(rate)).min(i128::from(rate) * 1000);
        (self.rate, self.at_ms) = (rate, now_ms.max(self.at_ms));
    }

    /// Time until the debt is paid.
    fn debt(&self) -> Duration {
        if self.level >= 0 {
            return Duration::ZERO;
        }
        let ms = -self.level / i128::from(self.rate.max(1));
        Duration::from_millis(u64::try_from(ms).unwrap_or(u64::MAX))
    }
}

#[derive(Debug)]
struct Buckets {
    all: BTreeMap<BucketKey, Bucket>,
    /// Number of buckets that triggers the next removal of full buckets.
    clean_at: usize,
}

impl Buckets {
    fn clean(&mut self, now_ms: u64) {
        if self.all.len() < self.clean_at {
            return;
        }
        self.all.retain(|_, bucket| {
            let rate = bucket.rate;
            bucket.refill(rate, now_ms);
            bucket.level < i128::from(rate) * 1000
        });
        self.clean_at = (2 * self.all.len()).max(MANY_BUCKETS);
    }
}

/// The buckets of this node.
#[derive(Debug)]
pub struct Quotas {
    buckets: Mutex<Buckets>,
}

impl Default for Quotas {
    fn default() -> Self {
        Quotas { buckets: Mutex::new(Buckets { all: BTreeMap::new(), clean_at: MANY_BUCKETS }) }
    }
}

impl Quotas {
    /// Counts record bytes that a client has sent or is about to receive. Returns the time for which to
    /// throttle it.
    pub fn count(
        &self,
        image: &Image,
        traffic: Traffic,
        client: Client<'_>,
        bytes: usize,
        now_ms: u64,
    ) -> Duration {
        if bytes == 0 {
            return Duration::ZERO;
        }
        self.admit(image, traffic, client, bytes, Duration::MAX, now_ms).unwrap_or_default().throttle
    }

    /// Counts record bytes unless the client is in debt for longer than `limit`. The error is that time.
    pub fn admit(
        &self,
        image: &Image,
        traffic: Traffic,
        client: Client<'_>,
        bytes: usize,
        limit: Duration,
        now_ms: u64,
    ) -> Result<QuotaDelay, Duration> {
        let Some((key, rate)) = applies(image, traffic, client) else { return Ok(QuotaDelay::default()) };
        let mut buckets = self.buckets.lock();
        buckets.clean(now_ms);
        let bucket = buckets.all.entry(key).or_insert_with(|| Bucket::full(rate, now_ms));
        bucket.refill(rate, now_ms);
        let wait = bucket.debt();
        if wait > limit {
            return Err(wait);
        }
        bucket.level -= bytes as i128 * 1000;
        Ok(QuotaDelay { wait, throttle: bucket.debt().min(MAX_MUTE) })
    }

    /// Time until a client has paid for its earlier requests.
    pub fn debt(&self, image: &Image, traffic: Traffic, client: Client<'_>, now_ms: u64) -> Duration {
        let Some((key, rate)) = applies(image, traffic, client) else { return Duration::ZERO };
        self.buckets.lock().all.get_mut(&key).map_or(Duration::ZERO, |bucket| {
            bucket.refill(rate, now_ms);
            bucket.debt()
        })
    }
}

/// The quota of a client in bytes per second, if one applies.
pub fn rate(image: &Image, traffic: Traffic, client: Client<'_>) -> Option<u64> {
    applies(image, traffic, client).map(|(_, rate)| rate)
}

/// The beginning of a name, as long as quotas can name it. Clients may send longer ones.
fn nameable(name: &str) -> Arc<str> {
    let longest = MAX_NAME_BYTES.min(name.len());
    let end = (0..=longest).rev().find(|end| name.is_char_boundary(*end)).unwrap_or(0);
    name[..end].into()
}

/// Returns the quota that applies to a client, and the bucket that it uses.
fn applies(image: &Image, traffic: Traffic, of: Client<'_>) -> Option<(BucketKey, u64)> {
    if image.quotas.is_empty() {
        return None;
    }
    let key = traffic.key();
    let user = nameable(of.user);
    let client = nameable(of.id);
    let named = |name: &Arc<str>| Some(QuotaName::Named(name.clone()));
    let any = || Some(QuotaName::Default);
    let order = [
        (named(&user), named(&client)),
        (named(&user), any()),
        (named(&user), None),
        (any(), named(&client)),
        (any(), any()),
        (any(), None),
        (None, named(&client)),
        (None, any()),
    ];
    order.into_iter().find_map(|(of_user, of_client)| {
        let shares =
            (key, of_user.as_ref().map(|_| user.clone()), of_client.as_ref().map(|_| client.clone()));
        let entity = QuotaEntity { user: of_user, client_id: of_client };
        let rate = image.quota(&entity, key)?;
        Some((shares, rate))
    })
}

#[cfg(test)]
mod tests {
    use super::Traffic::{Consumed, Produced};
    use super::*;

    /// Name of clients without a login.
    const ANONYMOUS: &str = "ANONYMOUS";

    fn anonymous(id: &str) -> Client<'_> {
        Client { user: ANONYMOUS, id }
    }

    #[test]
    fn a_quota_holds_for_the_user_that_has_logged_in() {
        let quotas = Quotas::default();
        let limited = image(&[(Some("alice"), None, 1000)]);
        let take = |user| quotas.count(&limited, Produced, Client { user, id: "c" }, 2000, 0);
        assert_eq!((take("alice"), take("bob")), (Duration::from_secs(1), Duration::ZERO));
    }

    fn image(quotas: &[(Option<&str>, Option<&str>, u64)]) -> Image {
        let mut image = Image::default();
        for (user, client, rate) in quotas {
            let name = |name: &&str| match *name {
                "*" => QuotaName::Default,
                name => QuotaName::Named(name.into()),
            };
            let entity = QuotaEntity { user: user.as_ref().map(name), client_id: client.as_ref().map(name) };
            let values = [(Arc::from(PRODUCER_BYTE_RATE), *rate)].into();
            image.quotas.insert_mut(entity, Arc::new(values));
        }
        image
    }

    #[test]
    fn a_client_above_its_rate_is_throttled_until_its_debt_is_paid() {
        let quotas = Quotas::default();
        let image = image(&[(None, Some("fast"), 1000)]);
        let take = |bytes, now| quotas.count(&image, Produced, anonymous("fast"), bytes, now).as_millis();
        assert_eq!(take(1000, 0), 0, "a second's worth is there at first");
        assert_eq!(take(500, 0), 500);
        assert_eq!(take(500, 500), 500);
        assert_eq!(take(10, 10_000), 0, "no more than a second's worth is saved");
        assert_eq!(take(2990, 10_000), 2000);
        assert_eq!(take(usize::MAX / 4096, 10_000), MAX_MUTE.as_millis());
        assert_eq!(quotas.count(&image, Produced, anonymous("other"), 1 << 30, 0), Duration::ZERO);
        assert_eq!(
            quotas.count(&image, Consumed, anonymous("fast"), 1 << 30, 0),
            Duration::ZERO,
            "another key"
        );
    }

    #[test]
    fn a_debt_is_shared_by_all_connections_of_the_client_until_it_is_paid() {
        let quotas = Quotas::default();
        let image = image(&[(Some("alice"), None, 1000)]);
        let debt = |id, now| quotas.debt(&image, Produced, Client { user: "alice", id }, now).as_millis();
        assert_eq!(debt("a", 0), 0, "nothing was counted");
        quotas.count(&image, Produced, Client { user: "alice", id: "a" }, 3000, 0);
        assert_eq!((debt("a", 0), debt("b", 500), debt("b", 2000)), (2000, 1500, 0));
    }

    #[test]
    fn any_number_of_writers_share_the_rate() {
        let quotas = Quotas::default();
        let image = image(&[(None, Some("c"), 1000)]);
        let admit = |now| quotas.admit(&image, Produced, anonymous("c"), 50_000, MAX_MUTE, now).is_ok();
        let admitted = (0..100_000).filter(|attempt| admit(attempt / 100 * 1000)).count();
        assert_eq!(admitted, 21, "1000 seconds pay for 20 requests");
    }

    #[test]
    fn the_most_specific_quota_applies() {
        let all = [
            (Some(ANONYMOUS), Some("c"), 1),
            (Some(ANONYMOUS), Some("*"), 2),
            (Some(ANONYMOUS), None, 3),
            (Some("*"), Some("c"), 4),
            (Some("*"), Some("*"), 5),
            (Some("*"), None, 6),
            (None, Some("c"), 7),
            (None, Some("*"), 8),
        ];
        for first in 0..all.len() {
            let (_, rate) = applies(&image(&all[first..]), Produced, anonymous("c")).unwrap();
            assert_eq!(rate, first as u64 + 1);
        }
        assert_eq!(applies(&image(&[]), Produced, anonymous("c")), None);
    }

    #[test]
    fn clients_share_the_quota_of_a_user_but_not_a_quota_per_client() {
        let quotas = Quotas::default();
        let each = image(&[(None, Some("*"), 1000)]);
        assert_eq!(quotas.count(&each, Produced, anonymous("a"), 1000, 0), Duration::ZERO);
        assert_eq!(quotas.count(&each, Produced, anonymous("b"), 1000, 0), Duration::ZERO);
        let shared = image(&[(Some("*"), None, 1000)]);
        assert_eq!(quotas.count(&shared, Produced, anonymous("a"), 1000, 0), Duration::ZERO);
        assert_eq!(quotas.count(&shared, Produced, anonymous("b"), 1000, 0), Duration::from_secs(1));
    }
}
