//! The pages that a browser gets before it has a session: the login form, and the steps of single sign-on.
//!
//! Their policy allows one style and one script, each by its digest. Texts of providers and people are escaped.

use super::sign_on::Site;
use axum::body::Body;
use axum::http::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, REFERRER_POLICY};
use axum::http::{HeaderValue, StatusCode};
use axum::response::Response;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use sha2::{Digest, Sha256};

/// The colours are those of the dashboard.
const STYLE: &str = "\
:root{color-scheme:light dark;--bg:#f5f7f8;--panel:#fff;--line:#dfe5e9;--text:#14212b;--accent:#0b7285;--on:#fff;--bad:#a81e28}\
@media(prefers-color-scheme:dark){:root{--bg:#0d1318;--panel:#141c23;--line:#26323c;--text:#e3eaef;--accent:#3bb7cc;--on:#06222a;--bad:#ff9aa0}}\
body{font:15px/1.5 system-ui,sans-serif;display:grid;place-items:center;min-height:90vh;margin:0;background:var(--bg);color:var(--text)}\
form,main{display:grid;gap:.9rem;width:min(19rem,80vw);padding:1.5rem;background:var(--panel);border:1px solid var(--line);border-radius:8px}\
main{width:min(26rem,80vw);margin:1rem 0;overflow-wrap:anywhere}main form{display:contents}\
h1{display:flex;align-items:center;gap:.5rem;font-size:1.2rem;margin:0}svg{width:1.5rem;fill:none;stroke:var(--accent);stroke-width:3;stroke-linecap:round}\
label{display:grid;gap:.2rem}input,button,#code,.button{font:inherit;color:inherit;padding:.45rem .6rem;border:1px solid var(--line);border-radius:6px;background:var(--bg)}\
:focus-visible{outline:2px solid var(--accent);outline-offset:1px}\
button,.button{background:var(--accent);color:var(--on);border:0;font-weight:600;cursor:pointer;text-align:center;text-decoration:none}\
#company~button{background:var(--bg);color:inherit;border:1px solid var(--line)}\
hr{width:100%;margin:0;border:0;border-top:1px solid var(--line)}a{color:var(--accent)}\
#code{font-family:ui-monospace,monospace;user-select:all}\
p,dl{margin:0}dt{font-weight:600}dd{margin:0;unicode-bidi:isolate}dd+dt{margin-top:.6rem}[role=alert]{color:var(--bad);overflow-wrap:anywhere}";

/// The dashboard's logo.
const WAVES: &str = "M3 10c4.3-4.5 8.7 4.5 13 0s8.7 4.5 13 0M3 17c4.3-4.5 8.7 4.5 13 0s8.7 4.5 13 0M3 24c4.3-4.5 8.7 4.5 13 0s8.7 4.5 13 0";

/// Tells single sign-on the view that the person has asked for. Browsers send no fragment to a server.
const KEEP_VIEW: &str = "const link=document.getElementById('company');\
const keep=()=>{link.search=location.hash?'to='+encodeURIComponent(location.hash):''};\
keep();addEventListener('hashchange',keep)";

/// Removes the provider's response from the page's entry for Back and Reload, and follows the link `next`, if there is
/// one. A URL with a code stays in the list of visited pages.
const FORGET_CODE: &str = "history.replaceState(null,'',location.pathname);\
const next=document.getElementById('next');if(next)location.replace(next.href)";

/// The login form, with the problem of the previous attempt. `site` adds the link to single sign-on.
pub(super) fn form(status: StatusCode, problem: Option<&str>, site: Option<&Site>) -> Response {
    let heading = heading();
    let problem = problem.map(alert).unwrap_or_default();
    // A link, because `form-action` would block a form that is redirected to the provider.
    let company = site.map(|site| {
        let begin = escaped(&site.begin_url());
        format!("<a id=company class=button href=\"{begin}\">Log in with your company</a><hr>")
    });
    let focus = if company.is_none() { " autofocus" } else { "" };
    let company = company.unwrap_or_default();
    let body = format!(
        "<form method=post action=login>{heading}{problem}{company}\
         <label>User (none for a token)<input name=user autocomplete=username{focus}></label>\
         <label>Password or token<input name=password type=password autocomplete=current-password required></label>\
         <button>Log in</button></form>"
    );
    // With `no-referrer`, the form would be sent without its origin.
    document(status, &body, site.map(|_| KEEP_VIEW), "same-origin", "'self'")
}

/// A page of single sign-on, whose address may have a code. It is built from the top down.
#[derive(Default)]
pub(super) struct Notice(String);

impl Notice {
    /// Begins a page that reports a failure.
    pub fn failure(text: &str) -> Notice {
        Notice(alert(text))
    }

    pub fn text(self, text: &str) -> Notice {
        self.with(&format!("<p>{}</p>", escaped(text)))
    }

    /// Adds values under a title. Adds nothing without values.
    pub fn values(self, title: &'static str, values: impl IntoIterator<Item = impl AsRef<str>>) -> Notice {
        let mut items = String::new();
        for value in values {
            items.push_str(&format!("<dd>{}</dd>", escaped(value.as_ref())));
        }
        if items.is_empty() { self } else { self.with(&format!("<dl><dt>{title}</dt>{items}</dl>")) }
    }

    pub fn code(self, code: &str) -> Notice {
        self.with(&format!("<code id=code>{}</code>", escaped(code)))
    }

    pub fn button(self, label: &'static str, url: &str) -> Notice {
        self.with(&format!("<a class=button href=\"{}\">{label}</a>", escaped(url)))
    }

    /// Adds a button that posts these fields to a loopback address. A link would store them in the browser's history.
    pub fn form(self, label: &'static str, url: &str, fields: &[(&'static str, &str)]) -> Notice {
        let mut inputs = String::new();
        for (name, value) in fields {
            inputs.push_str(&format!("<input type=hidden name={name} value=\"{}\">", escaped(value)));
        }
        self.with(&format!(
            "<form method=post action=\"{}\">{inputs}<button>{label}</button></form>",
            escaped(url)
        ))
    }

    pub fn link(self, label: &'static str, url: &str) -> Notice {
        self.with(&format!("<a href=\"{}\">{label}</a>", escaped(url)))
    }

    /// Adds a link that the browser follows at once, in place of this page.
    pub fn forward(self, label: &'static str, url: &str) -> Notice {
        self.with(&format!("<a id=next class=button href=\"{}\">{label}</a>", escaped(url)))
    }

    pub fn respond(self, status: StatusCode) -> Response {
        let body = format!("<main>{}{}</main>", heading(), self.0);
        document(status, &body, Some(FORGET_CODE), "no-referrer", "http://127.0.0.1:*")
    }

    fn with(mut self, html: &str) -> Notice {
        self.0.push_str(html);
        self
    }
}

fn heading() -> String {
    format!("<h1><svg viewBox='0 0 32 32' aria-hidden=true><path d='{WAVES}'/></svg>Strandline</h1>")
}

fn alert(text: &str) -> String {
    format!("<p role=alert>{}</p>", escaped(text))
}

/// Escapes a text for an element, or for an attribute in double quotes.
fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

fn document(
    status: StatusCode,
    body: &str,
    script: Option<&'static str>,
    referrer_policy: &'static str,
    form_action: &'static str,
) -> Response {
    let mut html = format!(
        "<!doctype html><html lang=en><meta charset=utf-8><meta name=viewport content='width=device-width'>\
         <title>Log in to Strandline</title><style>{STYLE}</style>{body}"
    );
    let mut policy = format!(
        "default-src 'none'; style-src {}; form-action {form_action}; base-uri 'none'; frame-ancestors 'none'",
        hash_source(STYLE)
    );
    if let Some(script) = script {
        html.push_str(&format!("<script>{script}</script>"));
        policy.push_str(&format!("; script-src {}", hash_source(script)));
    }
    html.push_str("</html>");
    let mut response = Response::new(Body::from(html));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(REFERRER_POLICY, HeaderValue::from_static(referrer_policy));
    if let Ok(policy) = policy.parse() {
        headers.insert(CONTENT_SECURITY_POLICY, policy);
    }
    response
}

/// Names an inline style or script in a Content-Security-Policy.
fn hash_source(text: &str) -> String {
    format!("'sha256-{}'", STANDARD.encode(Sha256::digest(text)))
}
