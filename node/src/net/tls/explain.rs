//! Failed TLS handshakes in words that name the cause and what to do about it.

use rustls::{AlertDescription, CertificateError, Error, PeerIncompatible};
use std::io;
use std::time::Duration;

/// Reason for a failed handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cause {
    /// A word for each kind of cause; messages of one kind are not repeated soon.
    pub kind: &'static str,
    pub text: String,
}

impl Cause {
    pub fn new(kind: &'static str, text: impl Into<String>) -> Self {
        Cause { kind, text: text.into() }
    }
}

/// The kind of peer at the other end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerKind {
    /// A client of a listener for clients.
    Client,
    /// Another node, whichever of the two has opened the connection.
    Node,
}

impl PeerKind {
    fn the(self) -> &'static str {
        match self {
            PeerKind::Client => "the client",
            PeerKind::Node => "the other node",
        }
    }
}

/// Explains a failed handshake. `None` if the other end simply went away, as port scans and health checks do.
pub fn explain(error: &io::Error, other: PeerKind) -> Option<Cause> {
    let the = other.the();
    let tls = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>())?;
    Some(match tls {
        Error::InvalidCertificate(why) => certificate(why, other),
        Error::AlertReceived(alert) => refused(*alert, other),
        Error::NoCertificatesPresented => {
            let what = match other {
                PeerKind::Client => {
                    "tls.client.auth is required: give the client a certificate, or set it to requested"
                }
                PeerKind::Node => "a node must have one: set tls.certificate.file and tls.key.file there",
            };
            Cause::new("no certificate", format!("{the} has shown no certificate, and {what}"))
        }
        Error::InvalidMessage(_) => Cause::new("plain", format!("{the} does not use TLS here")),
        Error::PeerIncompatible(
            PeerIncompatible::Tls12NotOffered
            | PeerIncompatible::Tls12NotOfferedOrEnabled
            | PeerIncompatible::ServerDoesNotSupportTls12Or13
            | PeerIncompatible::SupportedVersionsExtensionRequired
            | PeerIncompatible::SignatureAlgorithmsExtensionRequired
            | PeerIncompatible::ExtendedMasterSecretExtensionRequired,
        ) => Cause::new("version", format!("{the} supports neither TLS 1.2 nor 1.3; upgrade it")),
        Error::PeerIncompatible(why) => Cause::new(
            "incompatible",
            format!("{the} and this node have no TLS settings in common ({why:?})"),
        ),
        Error::NoApplicationProtocol => Cause::new(
            "protocol",
            format!("{the} speaks another protocol than this listener; it may have the port of another one"),
        ),
        Error::FailedToGetCurrentTime => Cause::new("clock", "this node has no valid time; set its clock"),
        error => Cause::new("other", error.to_string()),
    })
}

fn certificate(why: &CertificateError, other: PeerKind) -> Cause {
    let the = other.the();
    let apart = |a: Duration, b: Duration| duration(a.saturating_sub(b));
    match why {
        CertificateError::ExpiredContext { time, not_after } => Cause::new(
            "expired",
            format!(
                "the certificate of {the} expired {} ago; renew it, or set the clock of this node if it is wrong",
                apart(Duration::from_secs(time.as_secs()), Duration::from_secs(not_after.as_secs()))
            ),
        ),
        CertificateError::NotValidYetContext { time, not_before } => Cause::new(
            "clock",
            format!(
                "the certificate of {the} becomes valid only in {}; the clock of this node, or of the machine that \
                 issued the certificate, is wrong",
                apart(Duration::from_secs(not_before.as_secs()), Duration::from_secs(time.as_secs()))
            ),
        ),
        // A bad signature: the known authority of that name has another key.
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            let key = match other {
                PeerKind::Client => "tls.ca.file",
                PeerKind::Node => "tls.ca.file (or tls.peer.ca.file)",
            };
            Cause::new(
                "authority",
                format!("the certificate of {the} is from a CA that is not in this node's {key}"),
            )
        }
        CertificateError::NotValidForNameContext { presented, .. } => {
            let names = match presented.is_empty() {
                true => "no DNS name".to_owned(),
                false => format!("only the names {}", presented.join(", ")),
            };
            Cause::new(
                "name",
                format!(
                    "the certificate of {the} is not that of a node: it has {names}, and none of tls.peer.names; \
                     `strandline cert node` issues certificates for nodes"
                ),
            )
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            let purpose = match other {
                PeerKind::Client => "clients (extended key usage clientAuth)",
                PeerKind::Node => "servers (extended key usage serverAuth)",
            };
            Cause::new("purpose", format!("the certificate of {the} is not for {purpose}"))
        }
        other => Cause::new("certificate", format!("the certificate of {the} is not valid: {other}")),
    }
}

/// The other end has refused this node.
fn refused(alert: AlertDescription, other: PeerKind) -> Cause {
    let the = other.the();
    let text = match alert {
        AlertDescription::UnknownCA => format!(
            "{the} does not trust the CA of this node's certificate; give it the content of tls.ca.file"
        ),
        AlertDescription::CertificateExpired => format!(
            "{the} finds this node's certificate expired or not valid yet; renew it, or set the clock there"
        ),
        AlertDescription::BadCertificate | AlertDescription::CertificateUnknown => format!(
            "{the} does not accept this node's certificate; it may lack the name or address by which {the} reaches \
             this node, or come from an unknown CA"
        ),
        AlertDescription::UnsupportedCertificate => {
            format!("{the} finds that this node's certificate is for another purpose")
        }
        AlertDescription::CertificateRequired => {
            format!("{the} requires a certificate, and this node has shown none")
        }
        alert => format!("{the} ended the handshake: {alert:?}"),
    };
    Cause::new("refused", text)
}

/// Writes a duration in its largest unit: `3 days`.
pub fn duration(time: Duration) -> String {
    let seconds = time.as_secs();
    let (count, unit) = match seconds {
        0..120 => (seconds, "second"),
        120..7200 => (seconds / 60, "minute"),
        7200..172_800 => (seconds / 3600, "hour"),
        _ => (seconds / 86_400, "day"),
    };
    format!("{count} {unit}{}", if count == 1 { "" } else { "s" })
}
