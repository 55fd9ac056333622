//! The settings of a link and of a cutover.

use crate::types::millis;
use std::fmt;
use std::time::Duration;
use strandline_wire::v1;

/// The kind of cluster at the other end of a link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum LinkKind {
    /// Any cluster with Kafka's protocol, from which the applications move here.
    #[default]
    Kafka,
    /// A Strandline cluster that has a link to this one: its primary or its mirror.
    Strandline,
}

impl fmt::Display for LinkKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            LinkKind::Kafka => "kafka",
            LinkKind::Strandline => "strandline",
        })
    }
}

/// The settings of a link. Create them with [`new`](Self::new), then set the fields.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LinkSettings {
    /// Name of the link.
    pub name: String,
    /// Kind of the other cluster.
    pub kind: LinkKind,
    /// `host:port` of Kafka listeners there, as the nodes here reach them.
    pub bootstrap: Vec<String>,
    /// Login of the nodes there. Always the default in a status.
    pub login: LinkLogin,
    /// Topics to copy.
    pub topics: NameFilter,
    /// Groups whose offsets are copied.
    pub groups: NameFilter,
    /// Limit of the whole link; 0 for none.
    pub bytes_per_second: u64,
    /// Records before this time, in milliseconds since the Unix epoch, are not copied.
    pub since_ms: Option<i64>,
    /// Whether a topic that is deleted there is deleted here.
    pub follow_deletes: bool,
    /// Whether `delete.retention.ms` is raised there during the first pass over a compacted topic.
    pub hold_deletes: bool,
}

impl LinkSettings {
    /// Returns the settings of a link that copies everything from a Kafka cluster, without a login.
    pub fn new(name: impl Into<String>, bootstrap: impl IntoIterator<Item = impl Into<String>>) -> Self {
        let bootstrap = bootstrap.into_iter().map(Into::into).collect();
        LinkSettings { name: name.into(), bootstrap, ..Self::default() }
    }

    pub(super) fn wire(&self) -> v1::LinkSettings {
        let filter = |names: &NameFilter| {
            Some(v1::LinkFilter { include: names.include.clone(), exclude: names.exclude.clone() })
        };
        let kind = match self.kind {
            LinkKind::Kafka => v1::LinkKind::Kafka,
            LinkKind::Strandline => v1::LinkKind::Strandline,
        };
        v1::LinkSettings {
            name: self.name.clone(),
            kind: kind.into(),
            bootstrap: self.bootstrap.clone(),
            login: Some(self.login.clone().wire()),
            topics: filter(&self.topics),
            groups: filter(&self.groups),
            bytes_per_second: self.bytes_per_second,
            since_ms: self.since_ms,
            follow_deletes: self.follow_deletes,
            hold_deletes: self.hold_deletes,
        }
    }

    pub(super) fn parse(wire: v1::LinkSettings) -> Self {
        let filter = |names: Option<v1::LinkFilter>| {
            let v1::LinkFilter { include, exclude } = names.unwrap_or_default();
            NameFilter { include, exclude }
        };
        LinkSettings {
            kind: match wire.kind() {
                v1::LinkKind::Kafka => LinkKind::Kafka,
                v1::LinkKind::Strandline => LinkKind::Strandline,
            },
            name: wire.name,
            bootstrap: wire.bootstrap,
            login: LinkLogin::default(),
            topics: filter(wire.topics),
            groups: filter(wire.groups),
            bytes_per_second: wire.bytes_per_second,
            since_ms: wire.since_ms,
            follow_deletes: wire.follow_deletes,
            hold_deletes: wire.hold_deletes,
        }
    }
}

/// Selects names by patterns, in which `*` stands for any text. The default selects all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct NameFilter {
    /// A name must match one of these, unless there is none.
    pub include: Vec<String>,
    /// A name must match none of these.
    pub exclude: Vec<String>,
}

/// The login of the nodes at the other cluster. The default has neither TLS nor SASL.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LinkLogin {
    /// Path of a Kafka properties file that each node has, so that the cluster stores no secret. Excludes the other
    /// fields.
    pub file: Option<String>,
    /// Encryption and the client certificate.
    pub tls: Option<LinkTls>,
    /// The SASL login.
    pub sasl: Option<LinkSasl>,
}

impl LinkLogin {
    fn wire(self) -> v1::LinkLogin {
        let tls = self.tls.map(|tls| v1::LinkTls {
            ca_pem: tls.ca_pem.unwrap_or_default(),
            certificate_pem: tls.certificate_pem.unwrap_or_default(),
            key_pem: tls.key_pem.unwrap_or_default(),
            any_host_name: tls.any_host_name,
        });
        let LinkSasl { mechanism, user, secret: password, token_url, scope } = self.sasl.unwrap_or_default();
        let file = self.file.unwrap_or_default();
        v1::LinkLogin { file, tls, mechanism, user, password, token_url, scope }
    }
}

/// TLS towards the other cluster.
#[derive(Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LinkTls {
    /// Authorities to trust; `None` for those of each node's system.
    pub ca_pem: Option<String>,
    /// Client certificate with its chain.
    pub certificate_pem: Option<String>,
    /// Key of the client certificate, not encrypted.
    pub key_pem: Option<String>,
    /// Whether a broker's certificate may be for another host name.
    pub any_host_name: bool,
}

/// Shows no key.
impl fmt::Debug for LinkTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LinkTls").field("any_host_name", &self.any_host_name).finish_non_exhaustive()
    }
}

/// A SASL login at the other cluster.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct LinkSasl {
    mechanism: String,
    user: String,
    secret: String,
    token_url: String,
    scope: String,
}

impl LinkSasl {
    /// Logs in with `PLAIN`, `SCRAM-SHA-256` or `SCRAM-SHA-512`.
    pub fn password(mechanism: &str, user: &str, password: &str) -> Self {
        LinkSasl {
            mechanism: mechanism.into(),
            user: user.into(),
            secret: password.into(),
            ..Self::default()
        }
    }

    /// Logs in with `OAUTHBEARER` and this token.
    pub fn token(token: &str) -> Self {
        Self::password("OAUTHBEARER", "", token)
    }

    /// Logs in with `OAUTHBEARER` and tokens that each node gets from `token_url`.
    pub fn client_credentials(token_url: &str, client_id: &str, secret: &str, scope: Option<&str>) -> Self {
        let token_url = token_url.into();
        let scope = scope.unwrap_or_default().into();
        LinkSasl { token_url, scope, ..Self::password("OAUTHBEARER", client_id, secret) }
    }
}

/// Shows no secret.
impl fmt::Debug for LinkSasl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LinkSasl").field("mechanism", &self.mechanism).finish_non_exhaustive()
    }
}

/// Options of [`Links::cutover`](super::Links::cutover).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Cutover {
    /// Topics to move; empty for all of the link.
    pub topics: Vec<String>,
    /// Time without writes there after which a topic opens here; `None` keeps the link's, at first 8 seconds.
    pub quiet: Option<Duration>,
    /// Whether an access rule there denies writes to everybody but super users. Once a topic has opened with it, it holds
    /// for all topics of the link.
    pub fence: bool,
    /// Whether nothing of these topics is copied back. That cannot be undone once they are open.
    pub no_way_back: bool,
    /// Whether the rules of an earlier `fence` are removed, for all topics of the link.
    pub no_fence: bool,
}

impl Cutover {
    pub(super) fn wire(&self, link: &str) -> v1::CutoverRequest {
        v1::CutoverRequest {
            link: link.to_owned(),
            topics: self.topics.clone(),
            quiet_ms: self.quiet.map(|quiet| millis(quiet).into()),
            fence: self.fence,
            no_way_back: self.no_way_back,
            no_fence: self.no_fence,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debug_output_shows_no_secret() {
        let mut settings = LinkSettings::new("old", ["kafka-1:9092"]);
        settings.login.sasl = Some(LinkSasl::password("PLAIN", "ann", "hidden-password"));
        settings.login.tls = Some(LinkTls { key_pem: Some("hidden-key".into()), ..LinkTls::default() });
        let shown = format!("{settings:?} {:?}", settings.wire());
        assert!(shown.contains("PLAIN") && !shown.contains("hidden"), "{shown}");
    }
}
