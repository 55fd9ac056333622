//! Logins with user name and password.
//!
//! * Passwords are verified against the SCRAM credentials of the metadata, on threads that may block. Clients
//!   of gRPC and HTTP send the password with each call, so successes are remembered until the user's
//!   credentials change.
//! * Logins that wait for a thread take turns by address. If too many wait, the address with most is refused.
//! * A wrong password and an unknown user take the same time and have the same response. Before it is refused,
//!   a login is compared with the newest metadata: the user may have been added at another node just now.
//!   SCRAM needs the newest metadata from the start.
//! * Each failure of an address delays the response to it, and the next one longer. After too many in a second,
//!   its logins are not verified until the next one.
//! * A super user without credentials in the metadata logs in with the password in
//!   `super.user.password.file`, so that the first administrator can add the others.

use super::{Access, Credentials, Identity, LoginError, Protocol, Secret};
use aws_lc_rs::hmac;
use parking_lot::Mutex;
use rand::Rng;
use rand::rngs::StdRng;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use strandline_core::access::scram;
use strandline_limits::{
    AffectedClients, Bottleneck, Bottlenecks, ClientName, FairPermit, FairSemaphore, Limit, Owner, QueueFull,
};
use strandline_metadata::access::{CLUSTER_SECRET, MAX_ACCESS_NAME_BYTES, is_reserved};
use strandline_metadata::{Image, ScramCredential, ScramMechanism, UserCredentials};
use strandline_storage::disk::Disk;
use tokio::time::Instant;

/// Passwords verified at the same time. Each occupies a thread for milliseconds.
const VERIFIERS: usize = 2;
/// Maximum logins that wait for their turn.
const MAX_WAITING: usize = 512;
/// Maximum successful logins that are remembered.
const MAX_REMEMBERED: usize = 10_000;
/// Longest password, in bytes.
const MAX_PASSWORD_BYTES: usize = 4096;
/// Delay of the response to a first failure (Kafka's `connection.failed.authentication.delay.ms`), and the
/// longest one. Clients of the SDK wait 2 s for metadata, and must learn within that time that they were refused.
const FIRST_DELAY: Duration = Duration::from_millis(100);
const LONGEST_DELAY: Duration = Duration::from_millis(1500);
/// Failures of an address in one second after which it must wait for the next second. A client that sends many
/// logins at once is not slowed by late responses.
const MAX_FAILURES_PER_SECOND: u32 = 50;
/// Time after which the failures of an address are forgotten.
const FORGIVE_MS: u64 = 60_000;
/// Maximum addresses whose failures are remembered.
const MAX_HOSTS: usize = 10_000;
/// Time for the newest metadata to arrive before a login is refused.
const NEWEST_METADATA: Duration = Duration::from_secs(1);

type Digest = [u8; 32];

#[derive(Clone, Copy, Debug)]
struct Failures {
    count: u32,
    /// Failures in the same second as the last one.
    in_second: u32,
    last_ms: u64,
}

pub struct Logins {
    /// Key of the digests by which successful logins are recognised. It never leaves this process.
    key: hmac::Key,
    /// The credentials that matched the passwords of successful logins.
    remembered: Mutex<BTreeMap<Digest, MatchedCredential>>,
    /// The turns to verify a password, by address.
    turns: FairSemaphore<Arc<str>>,
    bottlenecks: Bottlenecks,
    /// Start of the last successful read of the newest metadata.
    looked_at: tokio::sync::Mutex<Option<Instant>>,
    has_read_newest: AtomicBool,
    failures: Mutex<BTreeMap<Arc<str>, Failures>>,
    /// For super users without credentials in the metadata.
    first_password: Mutex<Option<FirstPassword>>,
    first_password_changes: AtomicU64,
    /// Makes up credentials of unknown users until the cluster has a secret.
    own_secret: Digest,
}

struct FirstPassword {
    digest: Digest,
    credentials: Arc<UserCredentials>,
}

impl std::fmt::Debug for Logins {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Logins")
    }
}

/// The stored credential that a password has matched.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MatchedCredential {
    pub mechanism: ScramMechanism,
    pub credential: ScramCredential,
}

impl MatchedCredential {
    /// Whether the user still has this credential.
    fn is_among(&self, credentials: &UserCredentials) -> bool {
        credentials.get(&self.mechanism) == Some(&self.credential)
    }
}

/// First message and credential of a SCRAM exchange.
pub struct ScramLogin {
    pub credential: ScramCredential,
    /// Printable, without commas.
    pub nonce: String,
    /// The error for a wrong proof. This node may lack a new password while it is cut off.
    pub if_wrong: LoginError,
}

/// A node that is cut off cannot tell whether a password is wrong or new.
pub(super) fn not_newest() -> LoginError {
    LoginError::Unavailable("it does not reach a majority of the cluster".to_owned())
}

impl Logins {
    pub fn new(rng: &mut StdRng, bottlenecks: Bottlenecks) -> Self {
        let mut key = [0; 32];
        let mut own_secret = [0; 32];
        rng.fill_bytes(&mut key);
        rng.fill_bytes(&mut own_secret);
        Logins {
            key: hmac::Key::new(hmac::HMAC_SHA256, &key),
            remembered: Mutex::default(),
            turns: FairSemaphore::new(VERIFIERS),
            bottlenecks,
            looked_at: tokio::sync::Mutex::default(),
            has_read_newest: AtomicBool::new(false),
            failures: Mutex::default(),
            first_password: Mutex::default(),
            first_password_changes: AtomicU64::new(0),
            own_secret,
        }
    }

    /// Whether this process has had the newest metadata at least once.
    pub(super) fn has_read_newest(&self) -> bool {
        self.has_read_newest.load(Ordering::Acquire)
    }

    fn digest(&self, user: &str, password: &str) -> Digest {
        let mut context = hmac::Context::with_key(&self.key);
        context.update(&(user.len() as u64).to_le_bytes());
        context.update(user.as_bytes());
        context.update(password.as_bytes());
        context.sign().as_ref().try_into().expect("the hash has 32 bytes")
    }

    /// Returns the credential that matched this password before, if the user still has that credential.
    fn remembered(&self, digest: &Digest, credentials: &UserCredentials) -> Option<MatchedCredential> {
        self.remembered.lock().get(digest).filter(|matched| matched.is_among(credentials)).cloned()
    }

    fn remember(&self, digest: Digest, matched: MatchedCredential) {
        let mut remembered = self.remembered.lock();
        if remembered.len() >= MAX_REMEMBERED {
            // Digests are in random order, so this forgets some login.
            remembered.pop_first();
        }
        remembered.insert(digest, matched);
    }

    /// Waits until a login from `host` may verify its password.
    async fn turn(&self, host: &Arc<str>) -> Result<FairPermit<Arc<str>>, LoginError> {
        let wait = self.turns.acquire_bounded(host, MAX_WAITING);
        // Boxed, so that a call with a remembered password needs no memory for this wait.
        match Box::pin(self.bottlenecks.during(|| self.bottleneck(), wait)).await {
            Ok(turn) => Ok(turn),
            Err(QueueFull) => {
                self.bottlenecks.refused(self.bottleneck());
                Err(LoginError::Busy(FIRST_DELAY))
            }
        }
    }

    /// Names the address with most logins in progress.
    fn bottleneck(&self) -> Bottleneck {
        let largest = self.turns.largest_owner().map(ClientName::of_address);
        let owner = largest.map_or(Owner::Unknown, Owner::Client);
        Bottleneck { limit: Limit::Logins, owner, affected: AffectedClients::Node }
    }

    /// Notes a failure, and returns the delay of its response.
    fn failed(&self, host: &Arc<str>, now_ms: u64) -> Duration {
        let mut failures = self.failures.lock();
        if failures.len() >= MAX_HOSTS && !failures.contains_key(host) {
            failures.retain(|_, failures| now_ms.saturating_sub(failures.last_ms) < FORGIVE_MS);
            if failures.len() >= MAX_HOSTS {
                return LONGEST_DELAY;
            }
        }
        let known =
            failures.entry(host.clone()).or_insert(Failures { count: 0, in_second: 0, last_ms: now_ms });
        if now_ms.saturating_sub(known.last_ms) >= FORGIVE_MS {
            known.count = 0;
        }
        if now_ms / 1000 != known.last_ms / 1000 {
            known.in_second = 0;
        }
        let delay = FIRST_DELAY.saturating_mul(1 << known.count.min(10)).min(LONGEST_DELAY);
        known.count = known.count.saturating_add(1);
        known.in_second = known.in_second.saturating_add(1);
        known.last_ms = now_ms;
        delay
    }

    /// Refuses to verify a login while its address has failed too often.
    fn admit(&self, host: &str, now_ms: u64) -> Result<(), LoginError> {
        let failures = self.failures.lock();
        let too_many = failures.get(host).is_some_and(|known| {
            known.last_ms / 1000 == now_ms / 1000 && known.in_second >= MAX_FAILURES_PER_SECOND
        });
        match too_many {
            true => Err(LoginError::Busy(Duration::from_millis(1000 - now_ms % 1000))),
            false => Ok(()),
        }
    }
}

impl Access {
    /// Verifies credentials that arrive with a call, or in SASL PLAIN or OAUTHBEARER. Successes are
    /// remembered, failures are delayed and audited.
    pub async fn log_in(&self, credentials: Credentials, host: &str) -> Result<Identity, LoginError> {
        self.log_in_over(credentials, host, Protocol::default()).await
    }

    /// Like [`Access::log_in`], over another protocol than gRPC.
    pub async fn log_in_over(
        &self,
        credentials: Credentials,
        host: &str,
        protocol: Protocol,
    ) -> Result<Identity, LoginError> {
        self.verify_credentials(credentials, host, protocol).await.map(|(identity, _)| identity)
    }

    /// Like [`Access::log_in_over`], and returns what [`Access::is_current`] needs to notice that the password
    /// has changed.
    pub async fn verify_credentials(
        &self,
        credentials: Credentials,
        host: &str,
        protocol: Protocol,
    ) -> Result<(Identity, Option<MatchedCredential>), LoginError> {
        match credentials {
            Credentials::Password { user, password } => {
                let claimed = Identity::user(&user, host).with_protocol(protocol);
                match self.verify_password_or_session(&claimed, password).await {
                    Ok(verified) => Ok(verified),
                    Err(error) => Err(self.refuse(&claimed, error).await),
                }
            }
            Credentials::Token(token) => match self.verify_token(&token, host).await {
                Ok(identity) => Ok((identity.with_protocol(protocol), None)),
                Err(error) => {
                    Err(self.refuse(&Identity::anonymous(host).with_protocol(protocol), error).await)
                }
            },
        }
    }

    /// Audits and delays a failed login. Returns the same error.
    pub async fn refuse(&self, claimed: &Identity, error: LoginError) -> LoginError {
        if !error.may_retry() {
            let now_ms = self.clock.now_ms();
            self.audit.login(claimed, Some(&error), now_ms);
            tokio::time::sleep(self.logins.failed(&claimed.host, now_ms)).await;
        }
        error
    }

    /// Audits a successful login on a connection.
    pub fn logged_in(&self, who: &Identity) {
        self.audit.login(who, None, self.clock.now_ms());
    }

    /// Refuses a login whose address has failed too often. [`Access::verify_credentials`] does so automatically.
    pub fn admit(&self, host: &str) -> Result<(), LoginError> {
        self.logins.admit(host, self.clock.now_ms())
    }

    /// Whether a user still has the password with which it logged in.
    pub fn is_current(&self, user: &str, matched: &MatchedCredential) -> bool {
        let credentials = self.credentials_of(&self.metadata.image(), user);
        credentials.is_some_and(|known| matched.is_among(&known))
    }

    /// A number that rises when users, rules or the first password of super users change.
    pub fn changes(&self, image: &Image) -> u64 {
        image.access_changed_at + self.logins.first_password_changes.load(Ordering::Relaxed)
    }

    /// The credentials of a user: from the metadata, or the first password of a super user.
    fn credentials_of(&self, image: &Image, user: &str) -> Option<Arc<UserCredentials>> {
        if is_reserved(user) {
            return None;
        }
        let first = || {
            let is_super = self.super_users.contains(format!("User:{user}").as_str());
            let first = self.logins.first_password.lock();
            first.as_ref().filter(|_| is_super).map(|first| first.credentials.clone())
        };
        image.users.get(user).cloned().or_else(first)
    }

    /// Verifies the password of the user whom a client claims to be. It may be the token of the user's session.
    async fn verify_password_or_session(
        &self,
        claimed: &Identity,
        password: Secret,
    ) -> Result<(Identity, Option<MatchedCredential>), LoginError> {
        let user = claimed.user_name();
        let Some(id) = super::session_id(password.expose()).filter(|_| self.has_sign_on()) else {
            let matched = self.verify_password(&claimed.host, user, password).await?;
            return Ok((claimed.clone(), Some(matched)));
        };
        // Boxed, so that other logins do not carry this future.
        let refusal = match Box::pin(self.verify_session(id, &claimed.host)).await {
            Ok(who) if who.principal == claimed.principal => {
                return Ok((who.with_protocol(claimed.protocol), None));
            }
            Ok(_) => LoginError::Token("the session belongs to another user".to_owned()),
            Err(error) => error,
        };
        // A real password may have the form of a token.
        match self.verify_password(&claimed.host, user, password).await {
            Ok(matched) => Ok((claimed.clone(), Some(matched))),
            Err(LoginError::Failed) => Err(refusal),
            Err(error) => Err(error),
        }
    }

    /// Returns the credential that the password belongs to.
    async fn verify_password(
        &self,
        host: &Arc<str>,
        user: &str,
        password: Secret,
    ) -> Result<MatchedCredential, LoginError> {
        if user.len() > MAX_ACCESS_NAME_BYTES || password.expose().len() > MAX_PASSWORD_BYTES {
            return Err(LoginError::Failed);
        }
        let digest = self.logins.digest(user, password.expose());
        let known = self.credentials_of(&self.metadata.image(), user);
        if let Some(matched) = known.as_ref().and_then(|known| self.logins.remembered(&digest, known)) {
            return Ok(matched);
        }
        let mut matched = self.compare(host, user, &password, known.as_deref()).await?;
        if matched.is_none() {
            if !self.read_newest().await {
                return Err(not_newest());
            }
            let newest = self.credentials_of(&self.metadata.image(), user);
            if newest.is_some() && newest != known {
                matched = self.compare(host, user, &password, newest.as_deref()).await?;
            }
        }
        let matched = matched.ok_or(LoginError::Failed)?;
        self.logins.remember(digest, matched.clone());
        Ok(matched)
    }

    /// Waits until this node has the newest metadata, at most for twice [`NEWEST_METADATA`]. Logins share that read,
    /// which involves a majority of nodes: after a restart all clients log in at once.
    pub(super) async fn read_newest(&self) -> bool {
        let arrived = Instant::now();
        // The read has its own time limit. Otherwise logins that have waited long would all give up theirs.
        let waiting = tokio::time::timeout(NEWEST_METADATA, self.logins.looked_at.lock());
        let Ok(mut looked_at) = waiting.await else { return false };
        if looked_at.is_some_and(|began| began > arrived) {
            return true;
        }
        let began = Instant::now();
        let read = tokio::time::timeout(NEWEST_METADATA, self.metadata.linearize()).await;
        let is_newest = read.is_ok_and(|read| read.is_ok());
        if is_newest {
            *looked_at = Some(began);
            self.logins.has_read_newest.store(true, Ordering::Release);
        }
        is_newest
    }

    /// Compares a password with a user's credentials on a thread that may block, once it is this login's turn.
    /// Kafka's tools set one mechanism at a time, so the passwords may differ. A credential that the user lacks is
    /// made up: an unknown user takes as long.
    async fn compare(
        &self,
        host: &Arc<str>,
        user: &str,
        password: &Secret,
        known: Option<&UserCredentials>,
    ) -> Result<Option<MatchedCredential>, LoginError> {
        let image = self.metadata.image();
        let candidates = ScramMechanism::ALL.map(|mechanism| {
            let credential = known.and_then(|known| known.get(&mechanism).cloned());
            let credential = credential.unwrap_or_else(|| self.made_up(&image, mechanism, user));
            MatchedCredential { mechanism, credential }
        });
        let turn = self.logins.turn(host).await?;
        self.admit(host)?;
        let password = password.clone();
        let verify = move || {
            // The comparison continues if the client does not wait for it.
            let _turn = turn;
            let is_match = |candidate: &MatchedCredential| {
                scram::verify_password(candidate.mechanism, password.expose(), &candidate.credential)
            };
            candidates.into_iter().find(is_match)
        };
        let compared = self.reads.run(verify).await;
        compared.ok_or_else(|| LoginError::Unavailable("this node is shutting down".to_owned()))
    }

    /// A credential for a user that does not exist, the same at every node.
    fn made_up(&self, image: &Image, mechanism: ScramMechanism, user: &str) -> ScramCredential {
        let secret = cluster_secret(image);
        let secret = secret.as_deref().unwrap_or(&self.logins.own_secret);
        let mut users = image.users.iter().filter(|(name, _)| !is_reserved(name));
        let like = users.find_map(|(_, credentials)| credentials.get(&mechanism));
        scram::unknown_user(mechanism, secret, user, like)
    }

    /// Begins a SCRAM exchange for a user, who may not exist.
    pub async fn begin_scram(&self, mechanism: ScramMechanism, user: &str) -> Result<ScramLogin, LoginError> {
        // Always, and not only for users that seem to be unknown: otherwise a new password would not take effect at
        // once, and the time of the response would tell which users exist.
        let if_wrong = match self.read_newest().await {
            true => LoginError::Failed,
            false => not_newest(),
        };
        let image = self.metadata.image();
        let known = self.credentials_of(&image, user);
        let known = known.and_then(|known| known.get(&mechanism).cloned());
        let credential = known.unwrap_or_else(|| self.made_up(&image, mechanism, user));
        let nonce = scram::encode(&self.random::<24>());
        Ok(ScramLogin { credential, nonce, if_wrong })
    }

    /// Reads the first password of super users, if its file has changed.
    pub(super) async fn read_first_password(&self) -> Result<(), String> {
        let Some(path) = self.config.super_user_password_file.clone() else { return Ok(()) };
        let disk = self.env.disk();
        let read = self.reads.run(move || read_password_file(&*disk, &path)).await;
        let password = read.ok_or("this node is shutting down")??;
        let digest = self.logins.digest("", password.expose());
        if self.logins.first_password.lock().as_ref().is_some_and(|known| known.digest == digest) {
            return Ok(());
        }
        let salt = self.random::<{ scram::SALT_BYTES }>();
        let derive = move || -> UserCredentials {
            let of = |mechanism| {
                let iterations = scram::DEFAULT_ITERATIONS;
                (mechanism, scram::credential(mechanism, password.expose(), &salt, iterations))
            };
            ScramMechanism::ALL.map(of).into()
        };
        if let Some(credentials) = self.reads.run(derive).await {
            let credentials = Arc::new(credentials);
            let mut first = self.logins.first_password.lock();
            *first = Some(FirstPassword { digest, credentials });
            self.logins.first_password_changes.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    }
}

/// Reads `super.user.password.file`. Blocks.
pub fn read_password_file(disk: &dyn Disk, path: &str) -> Result<Secret, String> {
    let read = disk.read_file(Path::new(path), MAX_PASSWORD_BYTES as u64);
    let text = read.map_err(|error| format!("cannot read super.user.password.file {path}: {error}"))?;
    let text = String::from_utf8(text).map_err(|_| format!("{path} is not text"))?;
    let password = Secret::new(text.trim_end_matches(['\r', '\n']));
    if password.expose().is_empty() {
        return Err(format!("{path} is empty; write the password into it"));
    }
    Ok(password)
}

/// The secret that all nodes know, and no client.
pub fn cluster_secret(image: &Image) -> Option<Arc<[u8]>> {
    Some(image.users.get(CLUSTER_SECRET)?.get(&ScramMechanism::Sha256)?.server_key.clone())
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use rand::SeedableRng;

    #[test]
    fn failures_of_an_address_are_delayed_longer_each_time_and_forgiven() {
        let logins = Logins::new(&mut StdRng::seed_from_u64(1), Bottlenecks::default());
        let one: Arc<str> = "10.0.0.1".into();
        let other: Arc<str> = "10.0.0.2".into();
        let delays: Vec<u128> = (0..7).map(|n| logins.failed(&one, n).as_millis()).collect();
        assert_eq!(delays, [100, 200, 400, 800, 1500, 1500, 1500]);
        assert_eq!(logins.failed(&other, 7), FIRST_DELAY);
        assert_eq!(logins.failed(&one, FORGIVE_MS + 10), FIRST_DELAY);
    }

    #[test]
    fn an_address_that_fails_too_often_in_a_second_waits_for_the_next_one() {
        let logins = Logins::new(&mut StdRng::seed_from_u64(1), Bottlenecks::default());
        let host: Arc<str> = "10.0.0.1".into();
        for _ in 0..MAX_FAILURES_PER_SECOND {
            assert_eq!(logins.admit(&host, 1300), Ok(()));
            logins.failed(&host, 1300);
        }
        assert_eq!(logins.admit(&host, 1400), Err(LoginError::Busy(Duration::from_millis(600))));
        assert_eq!(logins.admit("10.0.0.2", 1400), Ok(()));
        assert_eq!(logins.admit(&host, 2000), Ok(()));
        logins.failed(&host, 2000);
        assert_eq!(logins.admit(&host, 2000), Ok(()));
    }

    #[test]
    fn a_login_is_remembered_until_its_credential_changes() {
        let logins = Logins::new(&mut StdRng::seed_from_u64(1), Bottlenecks::default());
        let of = |mechanism, salt: &[u8]| MatchedCredential {
            mechanism,
            credential: scram::credential(mechanism, "secret", salt, 1),
        };
        let user = |matched: [MatchedCredential; 2]| -> UserCredentials {
            matched.map(|matched| (matched.mechanism, matched.credential)).into()
        };
        let one = ScramMechanism::Sha256;
        let other = ScramMechanism::Sha512;
        let digest = logins.digest("alice", "secret");
        assert_ne!(digest, logins.digest("alices", "ecret"));
        let matched = of(other, b"1");
        assert_eq!(logins.remembered(&digest, &user([of(one, b"1"), matched.clone()])), None);
        logins.remember(digest, matched.clone());
        assert_eq!(logins.remembered(&digest, &user([of(one, b"2"), matched.clone()])), Some(matched));
        assert_eq!(logins.remembered(&digest, &user([of(one, b"1"), of(other, b"2")])), None);
    }

    #[tokio::test(start_paused = true)]
    async fn an_address_that_fills_the_queue_is_refused_and_named_while_another_logs_in() {
        let bottlenecks = Bottlenecks::default();
        let logins = Logins::new(&mut StdRng::seed_from_u64(1), bottlenecks.clone());
        let greedy: Arc<str> = "10.0.0.1".into();
        let modest: Arc<str> = "10.0.0.2".into();
        let verifying: Vec<_> = (0..VERIFIERS).map(|_| logins.turn(&greedy).now_or_never()).collect();
        let mut flood: Vec<_> = (0..MAX_WAITING).map(|_| Box::pin(logins.turn(&greedy))).collect();
        for login in &mut flood {
            assert!(login.as_mut().now_or_never().is_none());
        }
        let mut login = Box::pin(logins.turn(&modest));
        assert!(login.as_mut().now_or_never().is_none());
        assert!(matches!(flood.pop().unwrap().now_or_never(), Some(Err(LoginError::Busy(_)))));
        let owner = Owner::Client(ClientName::of_address(greedy.clone()));
        assert_eq!(bottlenecks.recent()[0].bottleneck.owner, owner);

        drop(verifying);
        assert!(matches!(login.now_or_never(), Some(Ok(_))));
    }
}
