//! Logins that must fail, because of the provider, the code or the person.

use super::{Company, REDIRECT_URL, accepted, refused};
use crate::common::provider::{
    CLIENT_ID, CLIENT_SECRET, DISCOVERY, Fault, KEYS, Provider, TOKEN, USER_INFO, person,
};
use crate::common::{assert_says, program, tempdir};
use serde_json::json;
use strandline_client::{ErrorCode, Role, SignOnAttempt};

impl Company {
    /// Makes a login that must fail because the provider cannot be used. The error must not tell the reason.
    async fn assert_unusable(&self) {
        let error = self.provider.sign_on(&self.nobody).await.unwrap_err();
        assert_eq!(error.code(), Some(ErrorCode::Rejected), "{error}");
        assert_says(&error.to_string(), &["cannot use its identity provider"]);
    }
}

#[tokio::test]
async fn an_id_token_with_any_wrong_claim_or_signature_gives_no_session() {
    let company = Company::start(&[]).await;
    let claim = |name: &str, value| Fault::IdToken(json!({name: value}));
    let issuer = company.provider.issuer();
    for (fault, says) in [
        (claim("iss", json!(format!("{issuer}/"))), "its issuer is not"),
        (claim("iss", json!([issuer])), "its issuer is not"),
        (claim("aud", json!("another")), "its audience is not"),
        (claim("aud", json!(null)), "its audience is not"),
        (claim("aud", json!([CLIENT_ID, "another"])), "another audience"),
        (claim("azp", json!("another")), "azp"),
        (claim("nonce", json!("of another attempt")), "nonce"),
        (claim("nonce", json!(null)), "nonce"),
        (claim("sub", json!(null)), "no sub"),
        (claim("exp", json!(1)), "expired"),
        (claim("exp", json!(null)), "no exp"),
        (claim("iat", json!(1e12)), "becomes valid"),
        (claim("nbf", json!(1e12)), "becomes valid"),
        (Fault::Algorithm("none"), "not a signed JWT"),
        (Fault::Algorithm("HS256"), "signed with HS256"),
        (Fault::Algorithm("RS256"), "not that of its key"),
        (Fault::Signature, "signature is wrong"),
    ] {
        company.provider.set_fault(fault);
        assert_eq!(company.refusal(says).await.user, None);
    }
    assert_eq!(company.admin.end_logins_of("alice").await.unwrap(), 0);
    company.assert_logs(&["audit", "denied", "Login", "its issuer is not"]);

    company.provider.set_fault(Fault::IdToken(json!({"aud": [CLIENT_ID], "azp": CLIENT_ID})));
    company.session().await;
    company.provider.rotate_key();
    company.session().await;
}

#[tokio::test]
async fn a_code_works_once_and_only_with_its_own_verifier_and_issuer() {
    let Company { provider, nobody, .. } = &Company::start(&[]).await;
    let attempt = SignOnAttempt::new().unwrap();
    let start = nobody.begin_login(&attempt, "a b&c=d").await.unwrap();
    assert_eq!(start.redirect_url, REDIRECT_URL);
    assert!(!start.provider_url.contains(attempt.verifier()));

    let callback = provider.authorize(&start.provider_url);
    assert_eq!(callback.state, "a b&c=d");
    let outcome = nobody.finish_login(&attempt, &callback.code, Some("https://other.example")).await;
    assert_says(&refused(outcome).reason, &["another issuer"]);
    assert_eq!(provider.requests_for(TOKEN), 0);
    accepted(nobody.finish_login(&attempt, &callback.code, None).await);
    assert_says(&refused(nobody.finish_login(&attempt, &callback.code, None).await).reason, &["used before"]);

    let stolen = provider.authorize(&start.provider_url).code;
    let thief = SignOnAttempt::new().unwrap();
    assert_says(&refused(nobody.finish_login(&thief, &stolen, None).await).reason, &["another attempt"]);

    for code in [String::new(), "a\nb".to_owned(), "x".repeat(9000)] {
        assert_says(&refused(nobody.finish_login(&attempt, &code, None).await).reason, &["malformed"]);
    }
    assert!(nobody.finish_login(&attempt, &"x".repeat(20_000), None).await.is_err());
    assert!(nobody.begin_login(&attempt, &"x".repeat(513)).await.is_err());
    assert_eq!(provider.requests_for(TOKEN), 3);
    assert_eq!(
        nobody.end_logins_of("alice").await.unwrap_err().kind(),
        &strandline_client::ErrorKind::Authentication
    );
}

#[tokio::test]
async fn user_info_adds_missing_groups_and_its_failure_only_takes_rights_away() {
    let company = Company::start(&[]).await;
    let provider = &company.provider;
    company.session().await;
    assert_eq!(provider.requests_for(USER_INFO), 0);

    provider.log_in_with(person("alice", &[]), person("alice", &["/pay"]));
    assert_eq!(company.session().await.roles, ["payments"]);
    provider.log_in_with(person("alice", &[]), person("bob", &["/pay"]));
    company.refusal("another sub").await;

    provider.log_in_with(person("alice", &[]), person("alice", &["/pay"]));
    for fault in [Fault::Status(USER_INFO, 500), Fault::Huge(USER_INFO)] {
        provider.set_fault(fault);
        company.refusal("has no role (the identity provider's UserInfo cannot be read").await;
    }
    company.admin.put_role(&Role::new("staff").user("alice")).await.unwrap();
    let session = company.session().await;
    assert_eq!(session.roles, ["staff"]);
    let me = company.client_of(&session).admin().who_am_i().await.unwrap();
    assert_says(&me.groups_problem.unwrap(), &["UserInfo"]);
}

#[tokio::test]
async fn an_overage_is_reported_and_its_url_is_not_followed() {
    let company = Company::start(&[]).await;
    let source = format!("{}/groups", company.provider.issuer());
    let mut claims = person("alice", &[]);
    claims["_claim_names"] = json!({"groups": "src1"});
    claims["_claim_sources"] = json!({"src1": {"endpoint": source}});
    company.provider.log_in_with(claims, person("alice", &[]));
    company.refusal("app roles").await;
    assert_eq!(company.provider.requests_for("/groups"), 0);

    // The group that a role names comes last, so it would be the first to be omitted.
    let many: Vec<String> = (0..400).map(|number| format!("/a/{number:030}")).collect();
    let groups: Vec<&str> = many.iter().map(String::as_str).chain(["/pay"]).collect();
    company.provider.log_in_as("alice", &groups);
    let me = company.client_of(&company.session().await).admin().who_am_i().await.unwrap();
    assert_eq!(me.roles, ["payments"]);
    assert_eq!(me.unmatched_groups.len(), 4096 / 33);
    assert_says(&me.groups_problem.unwrap(), &["omits 276 groups"]);
}

#[tokio::test]
async fn sign_on_refuses_people_without_a_role_and_the_names_of_local_users() {
    let company = Company::start(&["--sasl-oauthbearer-sub-claim-name=preferred_username"]).await;
    company.admin.add_user("billing", "a password").await.unwrap();
    for (name, says) in [
        ("admin", "super.users"),
        ("billing", "has a password"),
        ("ANONYMOUS", "reserved"),
        ("*", "reserved"),
        ("__cluster_secret", "reserved"),
    ] {
        company.provider.log_in_as(name, &["/pay"]);
        assert_eq!(company.refusal(says).await.user.as_deref(), Some(name));
    }
    company.provider.log_in_as("bob", &["/chess", "/Pay"]);
    let refusal = company.refusal("bob has no role").await;
    assert_eq!(refusal.unmatched_groups, ["/Pay", "/chess"]);
    company.assert_logs(&["audit", "denied", "User:bob", "has no role"]);
    assert_says(&company.findings("user-names-may-be-editable").await, &["preferred_username"]);
}

#[tokio::test]
async fn an_address_names_a_user_only_if_it_is_verified() {
    let company = Company::start(&["--sasl-oauthbearer-sub-claim-name=email"]).await;
    assert_eq!(company.session().await.user, "alice@corp.example");
    let mut claims = person("alice", &["/pay"]);
    claims["email_verified"] = json!(false);
    company.provider.log_in_with(claims.clone(), claims);
    company.refusal("not verified").await;
    assert_eq!(company.findings("user-names-may-be-editable").await, "");
}

#[tokio::test]
async fn a_node_starts_without_its_provider_and_the_doctor_says_why_nobody_can_log_in() {
    let provider = Provider::start();
    provider.set_fault(Fault::Down);
    let company = Company::start_with(provider, &[]).await;
    company.wait_for_problem("cannot read its configuration").await;
    for (fault, says) in [
        (
            Fault::Discovery(json!({"issuer": "https://other.example"})),
            "calls itself `https://other.example`",
        ),
        (Fault::Huge(DISCOVERY), "exceeds"),
    ] {
        company.provider.set_fault(fault);
        company.wait_for_problem(says).await;
        company.assert_unusable().await;
    }

    company.provider.set_fault(Fault::Discovery(
        json!({"token_endpoint_auth_methods_supported": ["client_secret_post"]}),
    ));
    super::eventually("the problem to end", async || {
        !company.findings("node-reports-a-problem").await.contains("identity provider")
    })
    .await;
    let session = company.session().await;
    company.provider.set_fault(Fault::Down);
    assert_eq!(company.client_of(&session).admin().who_am_i().await.unwrap().principal, "User:alice");
    company.nobody.end_login(&session.token).await.unwrap();
}

#[tokio::test]
async fn a_provider_that_fails_during_a_login_is_reported_without_its_words() {
    let company = Company::start(&[]).await;
    company.session().await;
    // These errors quote the request, with the code and the client's secret.
    company.provider.set_fault(Fault::Status(TOKEN, 400));
    company.refusal("refuses the code").await;
    for (fault, says) in [
        (Fault::Status(TOKEN, 500), "status 500"),
        (Fault::Huge(TOKEN), "cannot redeem a code: the response of"),
        (Fault::Huge(KEYS), "cannot read its keys"),
        (Fault::Silent(TOKEN), "no response within 7 s"),
    ] {
        company.provider.set_fault(fault);
        company.assert_unusable().await;
        company.wait_for_problem(says).await;
    }

    company.provider.set_fault(Fault::None);
    std::fs::write(company.provider.secret_file(), "a former secret").unwrap();
    company.assert_unusable().await;
    company.wait_for_problem("check oidc.client.id and oidc.client.secret.file").await;
    std::fs::write(company.provider.secret_file(), format!("\u{feff}{CLIENT_SECRET} \r\n")).unwrap();
    company.session().await;
}

#[test]
fn config_check_refuses_sign_on_without_rules_and_warns_about_the_provider_and_the_secret() {
    let provider = Provider::start();
    let directory = tempdir().unwrap();
    let check = |more: &[&str]| {
        let mut command = program();
        command.current_dir(directory.path()).args(["config", "check", "--node-id=1", "--data-dir=data"]);
        let port = crate::common::free_ports(2);
        command.args([
            format!("--listen-grpc=127.0.0.1:{port}"),
            format!("--listen-peer=127.0.0.1:{}", port + 1),
        ]);
        let output = command.args(provider.flags(REDIRECT_URL)).args(more).output().unwrap();
        let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(!printed.contains(CLIENT_SECRET), "{printed}");
        (output.status.code(), printed)
    };
    let (code, printed) = check(&[]);
    assert_eq!(code, Some(2), "{printed}");
    assert_says(&printed, &["authorizer.enable", "single sign-on"]);

    let (code, printed) = check(&["--authorizer-enable=true"]);
    assert_eq!(code, Some(0), "{printed}");
    assert!(!printed.contains("identity provider"), "{printed}");

    provider.set_fault(Fault::Down);
    std::fs::write(provider.secret_file(), "\n").unwrap();
    let (code, printed) = check(&["--authorizer-enable=true"]);
    assert_eq!(code, Some(0), "{printed}");
    assert_says(&printed, &["nobody can log in with the identity provider", "must have the client's secret"]);
}
