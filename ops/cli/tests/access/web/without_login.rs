//! The steps of a login need no credentials, so their callers must hold nothing that others need.

use super::rights::open;
use super::{Company, get, session_of};
use crate::access::ADMIN_PASSWORD;
use crate::common::provider::{Fault, TOKEN};
use crate::common::{Gateway, http, tempdir, wait_for};

/// Starts another gateway of the company with more flags, and waits until it offers a login.
fn gateway_with(company: &Company, flag: &str) -> Gateway {
    let directory = tempdir().unwrap();
    let password = directory.path().join("password");
    std::fs::write(&password, ADMIN_PASSWORD).unwrap();
    let flags = ["--user=admin", "--password-file", password.to_str().unwrap(), flag];
    let gateway = Gateway::start_with(&company.cluster.bootstrap(), &flags);
    wait_for("the gateway to offer a login", || http::get(&gateway.address, "/login/begin").status == 303);
    gateway
}

#[test]
fn callbacks_that_wait_for_the_provider_take_no_slot_of_a_read() {
    let company = Company::start();
    let gateway = gateway_with(&company, "--http-max-inflight-reads=4");
    let session = company.log_in("alice", &["/pay"]);
    let attempt = company.begin("", "bob", &["/pay"]);
    company.provider.set_fault(Fault::Silent(TOKEN));
    let before = company.provider.requests_for(TOKEN);
    let _waiting = [(); 4].map(|()| open(&gateway.address, &attempt.path(), &attempt.cookie));
    wait_for("the callbacks to wait", || company.provider.requests_for(TOKEN) == before + 4);
    get(&gateway.address, "/v1/topics/pay", &session).expect(200);
}

#[test]
fn behind_a_proxy_a_client_with_many_callbacks_delays_only_itself() {
    const CALLBACKS: usize = 250;
    let company = Company::start();
    let gateway = gateway_with(&company, "--http-client-header=x-forwarded-for");
    let greedy = company.begin("", "mallory", &[]);
    let modest = company.begin("", "alice", &["/pay"]);
    let path = greedy.path().replace(&greedy.callback.code, "made-up");
    let headers = format!("{}\r\nx-forwarded-for: 10.0.0.1", greedy.cookie);
    let _flood = [(); CALLBACKS].map(|()| open(&gateway.address, &path, &headers));
    wait_for("the flood to reach the provider", || company.provider.requests_for(TOKEN) >= 16);

    let headers = [modest.cookie.as_str(), "x-forwarded-for: 10.0.0.2"];
    let response = http::request(&gateway.address, "GET", &modest.path(), &headers, "");
    assert!(session_of(&response).is_some(), "{response:?}");
    let redeemed = company.provider.requests_for(TOKEN);
    assert!(redeemed < CALLBACKS, "the login has waited for the whole flood");
}
