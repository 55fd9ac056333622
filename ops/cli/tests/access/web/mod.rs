//! Roles and single sign-on over HTTP, with two gateways and the mock provider.

mod rights;
mod sign_on;
mod without_login;

use super::protocols::http_as;
use super::{ADMIN_PASSWORD, SecuredNode};
use crate::common::http::{self, Response};
use crate::common::provider::{Callback, Provider};
use crate::common::{Gateway, wait_for};
use serde_json::{Value, json};

/// The dashboard's address behind a proxy. The tests play that proxy, so nothing connects to this name.
const SITE: &str = "https://tools.example/events/";

/// A cluster with single sign-on. The group `/pay` has the role `payments`, which may use the topic and group `pay`.
struct Company {
    cluster: SecuredNode,
    provider: Provider,
    gateway: Gateway,
}

/// A login that has reached the provider.
struct Attempt {
    /// The header with which the browser returns its cookie.
    cookie: String,
    callback: Callback,
}

impl Company {
    fn start() -> Company {
        Company::start_with(Provider::start())
    }

    fn start_with(provider: Provider) -> Company {
        let cluster = SecuredNode::start_with(|_| provider.flags(&format!("{SITE}login/callback")));
        let gateway = cluster.gateway();
        let company = Company { cluster, provider, gateway };
        company.cluster.admin(&["topic", "create", "pay", "--partitions", "1"]);
        wait_for("the cluster to have roles", || {
            company.admin("PUT", "/v1/roles/payments", &json!({"providerGroups": ["/pay"]})).status == 204
        });
        company.allow("Role:payments", "all", "topic", "pay");
        company.allow("Role:payments", "read", "group", "pay");
        wait_for("the cluster to offer a login", || {
            http::get(&company.first(), "/login/begin").status == 303
        });
        company
    }

    /// The gateway in the node.
    fn first(&self) -> String {
        self.cluster.http()
    }

    /// The gateway that runs alone.
    fn second(&self) -> String {
        self.gateway.address.clone()
    }

    fn admin(&self, method: &str, path: &str, body: &Value) -> Response {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        http_as(&self.cluster, "admin", ADMIN_PASSWORD, method, path, &body)
    }

    #[track_caller]
    fn change(&self, method: &str, path: &str, body: &Value) {
        let response = self.admin(method, path, body);
        assert!(response.status < 300, "{method} {path}: {response:?}");
    }

    #[track_caller]
    fn allow(&self, principal: &str, operation: &str, resource: &str, name: &str) {
        self.change("POST", "/v1/acls", &rules(principal, "allow", operation, resource, name));
    }

    /// Begins a login at the first gateway, and logs the person in at the provider.
    fn begin(&self, query: &str, name: &str, groups: &[&str]) -> Attempt {
        self.provider.log_in_as(name, groups);
        let response = http::get(&self.first(), &format!("/login/begin{query}"));
        assert_eq!(response.status, 303, "{response:?}");
        let callback = self.provider.authorize(response.header("location").expect("the provider's URL"));
        Attempt {
            cookie: returned(set_cookie(&response, "strandline_attempt_").expect("a cookie")),
            callback,
        }
    }

    /// Logs a person in, and returns the header with the session's cookie.
    fn log_in(&self, name: &str, groups: &[&str]) -> String {
        let attempt = self.begin("", name, groups);
        let response = get(&self.second(), &attempt.path(), &attempt.cookie);
        session_of(&response).unwrap_or_else(|| panic!("{response:?}"))
    }
}

impl Attempt {
    /// The callback as the proxy passes it on, without the prefix.
    fn path(&self) -> String {
        format!("/{}", self.callback.url.strip_prefix(SITE).expect("the redirect URL"))
    }
}

fn rules(principal: &str, permission: &str, operation: &str, resource: &str, name: &str) -> Value {
    let rule = json!({
        "principal": principal, "permission": permission, "operation": operation, "resource": resource, "name": name,
    });
    json!({ "rules": [rule] })
}

fn get(address: &str, path: &str, header: &str) -> Response {
    http::request(address, "GET", path, &[header], "")
}

/// The header that sets or removes a cookie whose name has this prefix.
fn set_cookie<'a>(response: &'a Response, prefix: &str) -> Option<&'a str> {
    let mut cookies = response.headers.iter().filter(|(name, _)| name == "set-cookie");
    cookies.find(|(_, cookie)| cookie.starts_with(prefix)).map(|(_, cookie)| cookie.as_str())
}

/// The header with which a browser returns a cookie.
fn returned(set_cookie: &str) -> String {
    format!("cookie: {}", set_cookie.split(';').next().expect("a name and a value"))
}

fn session_of(response: &Response) -> Option<String> {
    set_cookie(response, "strandline_login_").map(returned)
}

fn value_of(cookie: &str) -> &str {
    cookie.split_once('=').expect("a name and a value").1
}
