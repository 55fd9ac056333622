//! The steps of a browser's login and logout.

use super::{Company, SITE, get, session_of, set_cookie, value_of};
use crate::access::protocols::http_as;
use crate::access::{ADMIN_PASSWORD, SecuredNode};
use crate::common::http::{self, Response};
use crate::common::provider::{Fault, Provider};
use crate::common::wait_for;
use serde_json::json;

const MARKUP: &str = "<img src=x onerror=\"alert(1)\">";
const ESCAPED: &str = "&lt;img src=x onerror=&quot;alert(1)&quot;&gt;";
const ENCODED: &str = "%3Cimg%20src%3Dx%20onerror%3D%22alert(1)%22%3E";

/// Checks a page of the callback that gives no session.
#[track_caller]
fn assert_no_session(response: &Response, status: u16, says: &[&str]) {
    assert_eq!(response.status, status, "{response:?}");
    assert_eq!(session_of(response), None);
    assert_hides_its_address(response);
    assert!(!response.body.contains("<img"), "{response:?}");
    for text in says {
        assert!(response.body.contains(text), "{text}: {response:?}");
    }
}

#[track_caller]
fn assert_hides_its_address(response: &Response) {
    assert_eq!(response.header("referrer-policy"), Some("no-referrer"));
    assert_eq!(response.header("cache-control"), Some("no-store"));
    assert!(response.body.contains("history.replaceState"), "{response:?}");
}

#[test]
fn two_logins_at_once_begin_at_one_gateway_and_finish_at_another_behind_a_prefix() {
    let company = Company::start();
    let link = format!("href=\"{SITE}login/begin\">Log in with your company");
    assert!(http::get(&company.second(), "/login").body.contains(&link));
    let begun = http::get(&company.first(), "/login/begin");
    assert!(!begun.header("location").unwrap().contains("response_mode"), "the provider lists none");
    let cookie = set_cookie(&begun, "strandline_attempt_").unwrap();
    assert!(cookie.ends_with("; Path=/events/login/callback; SameSite=None; Max-Age=1800; HttpOnly; Secure"));

    let alice = company.begin("?to=%23%2Ftopics%2Fpay", "alice", &["/pay", "/chess"]);
    let bob = company.begin("?to=%2F%2Fother.example", "bob", &["/pay"]);
    let both = format!("{}; other=é; {}", alice.cookie, bob.cookie.trim_start_matches("cookie: "));
    let mut secrets = Vec::new();
    for (attempt, gateway, user, view, unmatched) in [
        (&bob, company.first(), "User:bob", "", json!([])),
        (&alice, company.second(), "User:alice", "#/topics/pay", json!(["/chess"])),
    ] {
        let response = get(&gateway, &attempt.path(), &both);
        assert_eq!(response.status, 200, "{response:?}");
        assert_hides_its_address(&response);
        assert!(
            response.body.contains(&format!("id=next class=button href=\"{SITE}{view}\"")),
            "{response:?}"
        );
        assert!(!response.body.contains(&attempt.callback.code));
        let cookie = set_cookie(&response, "strandline_login_").unwrap();
        assert!(cookie.contains("; Path=/events/; SameSite=Strict;") && cookie.ends_with("HttpOnly; Secure"));
        assert!(set_cookie(&response, "strandline_attempt_").unwrap().contains("Max-Age=0"));

        let session = session_of(&response).unwrap();
        for gateway in [company.first(), company.second()] {
            let me = get(&gateway, "/v1/me", &session).expect(200);
            assert_eq!(me["principal"], user);
            assert_eq!(me["roles"], json!(["payments"]));
            assert_eq!(me["unmatchedGroups"], unmatched);
            assert_eq!(me["email"], format!("{}@corp.example", &user["User:".len()..]));
            assert_eq!(me["signedOn"], true);
            assert_eq!(get(&gateway, "/", &session).status, 200);
        }
        secrets.push(value_of(&session).to_owned());
        secrets.push(value_of(&attempt.cookie).split_once('.').unwrap().1.to_owned());
    }

    let metrics = company.admin("GET", "/metrics", &json!(null)).body;
    assert!(metrics.contains("/login/callback"), "{metrics}");
    let log = company.cluster.log();
    for secret in secrets.iter().chain(&company.provider.secrets()) {
        assert!(!log.contains(secret) && !metrics.contains(secret), "{secret}");
    }
}

#[test]
fn a_provider_that_can_post_the_code_is_asked_to_keep_it_out_of_urls() {
    let provider = Provider::start();
    provider.set_fault(Fault::Discovery(json!({"response_modes_supported": ["query", "form_post"]})));
    let company = Company::start_with(provider);
    let begun = http::get(&company.first(), "/login/begin");
    assert!(begun.header("location").unwrap().contains("&response_mode=form_post"), "{begun:?}");

    let attempt = company.begin("", "alice", &["/pay"]);
    let foreign = company.begin("", "mallory", &["/pay"]);
    let form = attempt.callback.url.split_once('?').unwrap().1;
    let post = |cookie: &str, form: &str| {
        let headers = [cookie, "sec-fetch-site: cross-site", "origin: null"];
        http::request(&company.second(), "POST", "/login/callback", &headers, form)
    };
    assert_no_session(&post(&foreign.cookie, form), 400, &["was not begun in this browser"]);
    assert_no_session(&post(&attempt.cookie, &format!("{form}&code=other")), 400, &["No login"]);
    assert_eq!(post(&attempt.cookie, &format!("{form}&more={}", "x".repeat(30_000))).status, 413);
    let session = session_of(&post(&attempt.cookie, form)).unwrap();
    assert_eq!(get(&company.first(), "/v1/me", &session).expect(200)["principal"], "User:alice");
}

#[test]
fn a_callback_gives_a_session_only_to_the_browser_that_began_its_login() {
    let company = Company::start();
    let gateway = company.second();
    let own = company.begin("", "alice", &["/pay"]);
    let foreign = company.begin("", "mallory", &["/pay"]);
    let callback = |query: &str, cookie: &str| get(&gateway, &format!("/login/callback?{query}"), cookie);
    let code = &own.callback.code;

    for state in ["", "&state=", "&state=web.x", &format!("&state={ENCODED}")] {
        assert_no_session(&callback(&format!("code={code}{state}"), &own.cookie), 400, &["No login"]);
    }
    let not_here = ["was not begun in this browser", "Try again"];
    assert_no_session(&http::get(&gateway, &own.path()), 400, &not_here);
    assert_no_session(&get(&gateway, &foreign.path(), &own.cookie), 400, &not_here);
    // The name of the attempt's cookie is public, but its value must be the verifier of that id.
    let renamed = own.cookie.replace(value_of(&own.cookie), value_of(&foreign.cookie));
    assert_no_session(&get(&gateway, &own.path(), &renamed), 400, &not_here);

    // The code of one attempt is useless in another.
    let injected = own.path().replace(code.as_str(), &foreign.callback.code);
    assert_no_session(&get(&gateway, &injected, &own.cookie), 403, &["refused"]);
    let other_issuer = company.begin("", "alice", &["/pay"]);
    let path = other_issuer.path().replace("&iss=", "&iss=x");
    assert_no_session(&get(&gateway, &path, &other_issuer.cookie), 403, &["refused"]);

    // None of this has used the code up, which then works once.
    assert!(session_of(&get(&gateway, &own.path(), &own.cookie)).is_some());
    assert_no_session(&get(&gateway, &own.path(), &own.cookie), 403, &["refused"]);
}

#[test]
fn refusals_and_the_providers_errors_are_shown_as_text() {
    let company = Company::start();
    let gateway = company.second();
    let stranger = company.begin("", "eve", &["/chess", MARKUP]);
    let response = get(&gateway, &stranger.path(), &stranger.cookie);
    assert_no_session(&response, 403, &["<dd>eve</dd>", "<dd>/chess</dd>", ESCAPED]);

    let attempt = company.begin("", "alice", &["/pay"]);
    let path = format!("{}&error=access_denied&error_description={ENCODED}", attempt.path());
    assert_no_session(&get(&gateway, &path, &attempt.cookie), 403, &["access_denied", ESCAPED]);

    // Without the provider, sessions and passwords still work.
    let session = company.log_in("alice", &["/pay"]);
    let attempt = company.begin("", "bob", &["/pay"]);
    company.provider.set_fault(Fault::Down);
    let response = get(&gateway, &attempt.path(), &attempt.cookie);
    assert_no_session(&response, 503, &["Log in with a password"]);
    get(&gateway, "/v1/topics/pay", &session).expect(200);
    company.admin("GET", "/v1/topics/pay", &json!(null)).expect(200);
}

#[test]
fn the_callback_of_a_command_shows_its_code_and_sets_no_cookie() {
    let company = Company::start();
    let id = "AAAAAAAAAAAAAAAAAAAAAA";
    let callback = |query: &str| http::get(&company.second(), &format!("/login/callback?{query}"));

    let response = callback(&format!("code=a%26b{ENCODED}&state=cli.4711.{id}&iss=http%3A%2F%2Fa&more=1"));
    let form = format!(
        "<form method=post action=\"http://127.0.0.1:4711/\">\
         <input type=hidden name=state value=\"cli.4711.{id}\">\
         <input type=hidden name=code value=\"a&amp;b{ESCAPED}\">\
         <input type=hidden name=iss value=\"http://a\"><button>Continue"
    );
    let code = format!("<code id=code>a&amp;b{ESCAPED}</code>");
    assert_no_session(&response, 200, &[&form, &code]);
    assert!(!response.body.contains("href="), "no URL has the code");
    assert_eq!(response.header("set-cookie"), None);
    assert!(!response.body.contains("id=next"), "the person must click");

    let response = callback(&format!("code=abc&state=cli.0.{id}"));
    assert_no_session(&response, 200, &["<code id=code>abc</code>"]);
    assert!(!response.body.contains("127.0.0.1"));
    let response = callback(&format!("error=access_denied&state=cli.4711.{id}"));
    assert_no_session(&response, 403, &["http://127.0.0.1:4711/", "name=error value=\"access_denied\""]);
    assert_no_session(&callback(&format!("code=abc&state=cli.80@other.example.{id}")), 400, &["No login"]);
}

#[test]
fn a_session_writes_only_from_the_dashboard_and_a_logout_holds_at_every_gateway() {
    let company = Company::start();
    let session = company.log_in("alice", &["/pay"]);
    let post = |gateway: &str, path: &str, from: &str| {
        http::request(gateway, "POST", path, &[&session, from], r#"{"value":1}"#)
    };
    let records = "/v1/topics/pay/records";
    for foreign in ["sec-fetch-site: cross-site", "sec-fetch-site: same-site", "origin: https://wiki.example"]
    {
        for path in [records, "/logout"] {
            assert_eq!(post(&company.first(), path, foreign).expect(403)["type"], "/docs#cross-site");
        }
    }
    let own = "sec-fetch-site: same-origin";
    assert_eq!(post(&company.first(), records, own).expect(200)["offset"], 0);

    let other_session = company.log_in("alice", &["/pay"]);
    let response = post(&company.second(), "/logout", own);
    assert_eq!(response.status, 303, "{response:?}");
    assert!(set_cookie(&response, "strandline_login_").unwrap().contains("=; Path=/events/;"));
    for gateway in [company.first(), company.second()] {
        wait_for("the session to end", || get(&gateway, records, &session).status == 401);
        let page = get(&gateway, "/", &session);
        assert!(page.status == 401 && page.body.contains("the session has ended"), "{page:?}");
        get(&gateway, records, &other_session).expect(200);
    }

    // A password replaces the browser's session.
    let form = format!("user=admin&password={}", ADMIN_PASSWORD.replace(' ', "+"));
    let response = http::request(&company.first(), "POST", "/login", &[&other_session], &form);
    assert!(set_cookie(&response, "strandline_session").is_some(), "{response:?}");
    assert!(set_cookie(&response, "strandline_login_").unwrap().contains("Max-Age=0"));
    wait_for("the replaced session to end", || get(&company.second(), records, &other_session).status == 401);

    let bearer = format!("authorization: Bearer {}", value_of(&company.log_in("bob", &["/pay"])));
    get(&company.first(), records, &bearer).expect(200);
    assert_eq!(http::request(&company.second(), "POST", "/logout", &[&bearer], "").status, 303);
    wait_for("the token to end", || get(&company.first(), records, &bearer).status == 401);
}

#[test]
fn a_cluster_without_single_sign_on_offers_none() {
    let cluster = SecuredNode::start();
    let form = http::get(&cluster.http(), "/login");
    assert!(form.status == 200 && !form.body.contains("your company") && !form.body.contains("<script"));
    // This password only resembles the token of a session.
    let user = json!({"name": "bob", "password": "session.of bob"}).to_string();
    assert!(http_as(&cluster, "admin", ADMIN_PASSWORD, "POST", "/v1/users", &user).status < 300);
    assert_eq!(
        http_as(&cluster, "bob", "session.of bob", "GET", "/v1/me", "").expect(200)["signedOn"],
        false
    );
    for path in ["/login/begin", "/login/callback?code=abc&state=cli.0.AAAAAAAAAAAAAAAAAAAAAA"] {
        assert_no_session(&http::get(&cluster.http(), path), 404, &["no single sign-on"]);
    }
}
