//! Single sign-on at the nodes, through the SDK and Kafka's protocol, against the mock provider.

mod provider_faults;
mod sessions;
mod without_login;

use super::{ADMIN_PASSWORD, SecuredNode};
use crate::common::provider::Provider;
use crate::common::{assert_says, client_builder, wait_for};
use strandline_client::{
    AccessRule, AclOperation, Admin, Client, Credentials, ErrorKind, LoginOutcome, LoginRefusal, NewTopic,
    ResourceType, Role, Session,
};

/// No browser follows the redirect.
const REDIRECT_URL: &str = "http://127.0.0.1/login/callback";
const TOPIC: &str = "pay.orders";

/// A node with single sign-on, in which the group `/pay` may use [`TOPIC`].
struct Company {
    provider: Provider,
    cluster: SecuredNode,
    admin: Admin,
    /// A client without credentials.
    nobody: Admin,
}

impl Company {
    async fn start(flags: &[&str]) -> Company {
        Company::start_with(Provider::start(), flags).await
    }

    async fn start_with(provider: Provider, flags: &[&str]) -> Company {
        let mut all = provider.flags(REDIRECT_URL);
        // A secret must not appear at any level.
        all.push("--log-level=debug".to_owned());
        all.extend(flags.iter().map(ToString::to_string));
        let cluster = SecuredNode::start_with(|_| all);
        let admin = client(&cluster.bootstrap(), Credentials::password("admin", ADMIN_PASSWORD)).admin();
        admit_payments(&admin).await;
        provider.log_in_as("alice", &["/pay", "/chess"]);
        let nobody = client_builder().bootstrap(cluster.bootstrap()).build().unwrap().admin();
        Company { provider, cluster, admin, nobody }
    }

    async fn session(&self) -> Session {
        accepted(self.provider.sign_on(&self.nobody).await)
    }

    /// Makes a login that must be refused for a reason that contains `says`.
    async fn refusal(&self, says: &str) -> LoginRefusal {
        let refusal = refused(self.provider.sign_on(&self.nobody).await);
        assert_says(&refusal.reason, &[says]);
        self.assert_no_secret_in(&refusal.reason);
        refusal
    }

    fn client_of(&self, session: &Session) -> Client {
        client(&self.cluster.bootstrap(), Credentials::token(&session.token))
    }

    /// Returns the doctor's findings of one kind, as text.
    async fn findings(&self, kind: &str) -> String {
        let findings = self.admin.diagnose().await.unwrap().findings;
        let of_kind = findings.into_iter().filter(|finding| finding.kind.name == kind);
        of_kind.map(|finding| finding.what + "\n").collect()
    }

    /// Waits until the doctor lists a problem of the node that contains `says`.
    async fn wait_for_problem(&self, says: &str) {
        let what = format!("the doctor to say {says:?}");
        eventually(&what, async || self.findings("node-reports-a-problem").await.contains(says)).await;
    }

    #[track_caller]
    fn assert_no_secret_in(&self, text: &str) {
        for secret in self.provider.secrets() {
            assert!(!text.contains(&secret), "{secret} is in:\n{text}");
        }
    }

    /// Waits for a line of the log that contains all of `parts`.
    #[track_caller]
    fn assert_logs(&self, parts: &[&str]) {
        wait_for(&format!("a line with {parts:?}"), || {
            self.cluster.log().lines().any(|line| parts.iter().all(|part| line.contains(part)))
        });
    }
}

/// Every test ends with a search of the node's log for codes, tokens and the client's secret.
impl Drop for Company {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.assert_no_secret_in(&self.cluster.log());
        }
    }
}

async fn admit_payments(admin: &Admin) {
    admin.create_topic(NewTopic::new(TOPIC).partitions(1)).await.unwrap();
    admin.put_role(&Role::new("payments").provider_group("/pay")).await.unwrap();
    let rule = AccessRule::allow_role("payments", AclOperation::All, ResourceType::Topic, TOPIC);
    admin.add_access_rules(&[rule]).await.unwrap();
}

fn client(bootstrap: &str, credentials: Credentials) -> Client {
    client_builder().bootstrap(bootstrap).credentials(credentials).build().unwrap()
}

#[track_caller]
fn accepted(outcome: strandline_client::Result<LoginOutcome>) -> Session {
    match outcome {
        Ok(LoginOutcome::Accepted(session)) => session,
        other => panic!("no session: {other:?}"),
    }
}

#[track_caller]
fn refused(outcome: strandline_client::Result<LoginOutcome>) -> LoginRefusal {
    match outcome {
        Ok(LoginOutcome::Refused(refusal)) => refusal,
        other => panic!("no refusal: {other:?}"),
    }
}

/// Checks that a client's credentials are refused for a reason that contains `says`.
async fn assert_refused(client: &Client, says: &str) {
    let error = client.admin().who_am_i().await.unwrap_err();
    assert_eq!(*error.kind(), ErrorKind::Authentication, "{error}");
    assert_says(&error.to_string(), &[says]);
}

/// Like [`wait_for`], for a condition that awaits.
async fn eventually(what: &str, mut is_done: impl AsyncFnMut() -> bool) {
    let began = std::time::Instant::now();
    while !is_done().await {
        assert!(began.elapsed() < crate::common::GUARD, "waited too long for {what}");
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    }
}
