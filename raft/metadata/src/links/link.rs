//! A link: the other cluster, the login at it, and what is copied.

use crate::rejection::Rejection;
use crate::transactions::ProducerIdentity;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Longest name of a link, in bytes.
pub const MAX_LINK_NAME_BYTES: usize = 64;
/// Largest encoding of a link, with its certificates and filters, in bytes.
pub const MAX_LINK_BYTES: usize = 512 << 10;
/// Default of [`Link::quiet_ms`]. Below 10 s, because franz-go repeats a refused write only every 5 s.
pub const DEFAULT_QUIET_MS: u64 = 8_000;

/// The connection to another cluster, the *remote* one. Stored names call it `there`, and this cluster `here`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link {
    /// 1 to [`MAX_LINK_NAME_BYTES`] characters of `a-z A-Z 0-9 . _ -`.
    pub name: Arc<str>,
    pub kind: LinkKind,
    /// The other cluster's id, as its Metadata responses give it. It never changes, and no two links have the same.
    pub cluster_id: Arc<str>,
    /// Kafka listeners of the remote cluster, `host:port`.
    pub bootstrap: Vec<Arc<str>>,
    pub login: LinkLogin,
    pub topics: NameFilter,
    pub groups: NameFilter,
    /// Most bytes per second that all nodes together copy.
    pub rate: Option<u64>,
    /// No records or offsets are copied, in either direction.
    pub paused: bool,
    /// Unix time before which records are not copied. A topic takes the value when it joins the link.
    pub since_ms: Option<i64>,
    /// A topic that is deleted there is deleted here too.
    pub follow_deletes: bool,
    /// `delete.retention.ms` of compacted topics is raised remotely during the first pass.
    pub hold_deletes: bool,
    /// The remote topics that existed when the link got its topic filter have been added. Until then, some may be
    /// missing.
    pub is_listed: bool,
    /// Time for which nothing must have been written remotely before a closing topic opens.
    pub quiet_ms: u64,
    /// A remote rule denies writes to topics that are open locally.
    pub fence: bool,
    /// Open topics are copied back; see [`Links::pushes`](super::Links::pushes).
    pub way_back: bool,
    /// The idempotent producer of the way back, allotted by the other cluster.
    pub producer: Option<ProducerIdentity>,
    pub created_at_ms: i64,
    /// Raft index of the last `PutLink` or change of the role. The machine sets it.
    pub changed: u64,
}

/// Kind of the other cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LinkKind {
    /// Any broker of Kafka's protocol that knows nothing of the link (`strandline migrate`).
    Kafka,
    /// A Strandline cluster that has a link to this one (`strandline mirror`). The closed side pulls.
    Strandline,
}

/// The way in which nodes log in to the remote cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LinkLogin {
    /// The settings are part of the metadata. Without both, the connection is plain text and anonymous.
    Stored { tls: Option<LinkTls>, sasl: Option<LinkSasl> },
    /// Path of a properties file of Kafka's tools, which every node has.
    File(Arc<str>),
}

/// TLS settings of a link. Certificates and the key are PEM.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkTls {
    /// Trusted authorities; `None`: those of the system.
    pub ca: Option<Arc<str>>,
    /// The client's certificate chain; present exactly if `key` is.
    pub certificate: Option<Arc<str>>,
    pub key: Option<Secret>,
    /// A broker's certificate must name the host that was dialled.
    pub verify_host: bool,
}

/// SASL mechanism and credentials of a link.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LinkSasl {
    Plain {
        user: Arc<str>,
        password: Secret,
    },
    Scram {
        mechanism: crate::access::ScramMechanism,
        user: Arc<str>,
        password: Secret,
    },
    /// OAUTHBEARER with a fixed token.
    Token {
        token: Secret,
    },
    /// OAUTHBEARER with tokens that each node fetches with OAuth's client credentials grant.
    ClientCredentials {
        token_url: Arc<str>,
        client_id: Arc<str>,
        client_secret: Secret,
        scope: Option<Arc<str>>,
    },
}

/// A password, key or token. It has no `Display`, and `Debug` hides it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secret(Arc<str>);

/// Selects names by patterns in which `*` stands for any run of characters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NameFilter {
    /// Empty: every name.
    pub include: Vec<Arc<str>>,
    /// Wins over `include`.
    pub exclude: Vec<Arc<str>>,
}

impl Link {
    /// A link that copies every topic and group without a login, and has a way back.
    pub fn new(name: &str, kind: LinkKind, cluster_id: &str, bootstrap: Vec<Arc<str>>) -> Self {
        Self {
            name: name.into(),
            kind,
            cluster_id: cluster_id.into(),
            bootstrap,
            login: LinkLogin::default(),
            topics: NameFilter::default(),
            groups: NameFilter::default(),
            rate: None,
            paused: false,
            since_ms: None,
            follow_deletes: false,
            hold_deletes: false,
            is_listed: false,
            quiet_ms: DEFAULT_QUIET_MS,
            fence: false,
            way_back: true,
            producer: None,
            created_at_ms: 0,
            changed: 0,
        }
    }

    /// The client id of all requests to the other cluster, so that one remote quota covers the link.
    pub fn client_id(&self) -> String {
        format!("strandline-link-{}", self.name)
    }

    /// Checks the name, the size, and that the settings are complete.
    pub fn check(&self) -> Result<(), Rejection> {
        let invalid = |why: String| Err(Rejection::Invalid(why));
        if self.name.len() > MAX_LINK_NAME_BYTES || crate::machine::check_topic_name(&self.name).is_err() {
            return invalid(format!(
                "the name of a link has 1 to {MAX_LINK_NAME_BYTES} ASCII letters, digits, '.', '_' or '-'"
            ));
        }
        if self.cluster_id.is_empty() {
            return invalid("a link needs the id of the other cluster".to_owned());
        }
        if self.bootstrap.is_empty() || self.bootstrap.iter().any(|address| address.is_empty()) {
            return invalid("a link needs an address of the other cluster".to_owned());
        }
        if self.rate == Some(0) {
            return invalid("the rate of a link must be above 0; pause the link to copy nothing".to_owned());
        }
        if let LinkLogin::Stored { tls: Some(tls), .. } = &self.login
            && tls.certificate.is_some() != tls.key.is_some()
        {
            return invalid("a client certificate and its key must be given together".to_owned());
        }
        if !postcard::to_vec(self).is_ok_and(|bytes| bytes.len() <= MAX_LINK_BYTES) {
            return invalid(format!(
                "a link has at most {} KiB with its certificates and filters; use a login file or patterns",
                MAX_LINK_BYTES >> 10
            ));
        }
        Ok(())
    }
}

impl Default for LinkLogin {
    fn default() -> Self {
        LinkLogin::Stored { tls: None, sasl: None }
    }
}

impl Default for LinkTls {
    fn default() -> Self {
        Self { ca: None, certificate: None, key: None, verify_host: true }
    }
}

impl Secret {
    pub fn new(text: impl Into<Arc<str>>) -> Self {
        Self(text.into())
    }

    /// The text, for logging in only.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Secret(..)")
    }
}

impl NameFilter {
    /// Whether the filter selects this name.
    pub fn matches(&self, name: &str) -> bool {
        let any = |patterns: &[Arc<str>]| patterns.iter().any(|pattern| fits(pattern, name));
        (self.include.is_empty() || any(&self.include)) && !any(&self.exclude)
    }
}

fn fits(pattern: &str, name: &str) -> bool {
    let Some((first, rest)) = pattern.split_once('*') else { return pattern == name };
    let (middle, last) = rest.rsplit_once('*').unwrap_or(("", rest));
    let inner = name.strip_prefix(first).and_then(|name| name.strip_suffix(last));
    let after = |inner| middle.split('*').try_fold(inner, |rest: &str, part| Some(rest.split_once(part)?.1));
    inner.and_then(after).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_star_stands_for_any_run_of_characters() {
        for (pattern, name) in [("a", "a"), ("*", ""), ("a*", "a"), ("*.v*.eu", "o.v2.eu"), ("a**b", "ab")] {
            assert!(fits(pattern, name), "{pattern} {name}");
        }
        for (pattern, name) in [("a", "ab"), ("ab*b", "ab"), ("*b*a*", "ab"), ("a.b", "axb")] {
            assert!(!fits(pattern, name), "{pattern} {name}");
        }
    }

    #[test]
    fn an_excluded_name_is_never_selected() {
        let filter = NameFilter { include: vec!["orders*".into()], exclude: vec!["*.tmp".into()] };
        assert!(filter.matches("orders.eu") && !filter.matches("orders.tmp") && !filter.matches("users"));
        assert!(NameFilter::default().matches("users"));
    }

    #[test]
    fn debug_output_has_no_password_or_key() {
        let tls = LinkTls { key: Some(Secret::new("hunter1")), ..LinkTls::default() };
        let sasl = LinkSasl::Plain { user: "ann".into(), password: Secret::new("hunter2") };
        let shown = format!("{:?}", LinkLogin::Stored { tls: Some(tls), sasl: Some(sasl) });
        assert!(shown.contains("ann") && !shown.contains("hunter"), "{shown}");
    }
}
