//! Converts the settings of a link between the SDK's protocol and the metadata. No secret is converted back.

use crate::error::ServeError;
use std::sync::Arc;
use strandline_metadata::access::ScramMechanism;
use strandline_metadata::links::{
    Link, LinkKind, LinkLogin, LinkSasl, LinkState, LinkTls, NameFilter, Secret,
};
use strandline_wire::v1;

/// Most addresses, and most patterns of a filter.
const LISTED_MAX: usize = 10_000;

/// Returns the link that a request describes. Its cluster id is empty.
pub fn parse(settings: Option<v1::LinkSettings>) -> Result<Link, ServeError> {
    let settings = settings.ok_or_else(|| invalid("the request has no settings"))?;
    let kind = match v1::LinkKind::try_from(settings.kind) {
        Ok(v1::LinkKind::Kafka) => LinkKind::Kafka,
        Ok(v1::LinkKind::Strandline) => LinkKind::Strandline,
        Err(_) => return Err(invalid("this release does not know the kind of the link")),
    };
    // The side that copies follows the other's log start.
    if kind == LinkKind::Strandline && settings.since_ms.is_some() {
        return Err(invalid(
            "a mirror cannot leave out older records, because a switch would delete them on the primary too; omit --since",
        ));
    }
    let is_address = |address: &&String| {
        address.rsplit_once(':').is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok())
    };
    if let Some(wrong) = settings.bootstrap.iter().find(|address| !is_address(address)) {
        return Err(invalid(format!("the address '{wrong}' is not HOST:PORT")));
    }
    let filter = |names: Option<v1::LinkFilter>| {
        let v1::LinkFilter { include, exclude } = names.unwrap_or_default();
        Ok::<_, ServeError>(NameFilter { include: shared(include)?, exclude: shared(exclude)? })
    };
    let link = Link {
        login: login(settings.login.unwrap_or_default())?,
        topics: filter(settings.topics)?,
        groups: filter(settings.groups)?,
        rate: rate(settings.bytes_per_second),
        since_ms: settings.since_ms.map(|since_ms| since_ms.max(0)),
        follow_deletes: settings.follow_deletes,
        hold_deletes: settings.hold_deletes,
        ..Link::new(&settings.name, kind, "unknown", shared(settings.bootstrap)?)
    };
    link.check().map_err(|rejection| invalid(rejection.to_string()))?;
    Ok(Link { cluster_id: "".into(), ..link })
}

/// Converts a rate, where 0 means none.
pub fn rate(bytes_per_second: u64) -> Option<u64> {
    Some(bytes_per_second).filter(|rate| *rate > 0)
}

fn login(wire: v1::LinkLogin) -> Result<LinkLogin, ServeError> {
    let v1::LinkLogin { file, tls, mechanism, user, password, token_url, scope } = wire;
    if !file.is_empty() {
        return match tls.is_none() && mechanism.is_empty() {
            true => Ok(LinkLogin::File(file.into())),
            false => Err(invalid("a login file excludes other settings for TLS and SASL")),
        };
    }
    let given = |text: String| Some(Arc::<str>::from(text)).filter(|text| !text.is_empty());
    let tls = tls.map(|tls| LinkTls {
        ca: given(tls.ca_pem),
        certificate: given(tls.certificate_pem),
        key: given(tls.key_pem).map(Secret::new),
        verify_host: !tls.any_host_name,
    });
    let scram = ScramMechanism::ALL.into_iter().find(|known| known.name() == mechanism);
    let user = Arc::from(user);
    let password = Secret::new(password);
    let sasl = match (&*mechanism, scram) {
        ("", _) => None,
        (_, Some(mechanism)) => Some(LinkSasl::Scram { mechanism, user, password }),
        ("PLAIN", _) => Some(LinkSasl::Plain { user, password }),
        ("OAUTHBEARER", _) if token_url.is_empty() => Some(LinkSasl::Token { token: password }),
        ("OAUTHBEARER", _) => Some(LinkSasl::ClientCredentials {
            token_url: token_url.into(),
            client_id: user,
            client_secret: password,
            scope: given(scope),
        }),
        _ => {
            return Err(invalid(format!(
                "links do not have the SASL mechanism '{mechanism}'; use PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 or \
                 OAUTHBEARER"
            )));
        }
    };
    Ok(LinkLogin::Stored { tls, sasl })
}

/// Returns a link without progress.
pub fn describe(link: &Link) -> v1::LinkInfo {
    let owned = |texts: &[Arc<str>]| texts.iter().map(ToString::to_string).collect();
    let filter = |names: &NameFilter| {
        Some(v1::LinkFilter { include: owned(&names.include), exclude: owned(&names.exclude) })
    };
    let kind = match link.kind {
        LinkKind::Kafka => v1::LinkKind::Kafka,
        LinkKind::Strandline => v1::LinkKind::Strandline,
    };
    let settings = v1::LinkSettings {
        name: link.name.to_string(),
        kind: kind.into(),
        bootstrap: owned(&link.bootstrap),
        login: None,
        topics: filter(&link.topics),
        groups: filter(&link.groups),
        bytes_per_second: link.rate.unwrap_or(0),
        since_ms: link.since_ms,
        follow_deletes: link.follow_deletes,
        hold_deletes: link.hold_deletes,
    };
    v1::LinkInfo {
        settings: Some(settings),
        cluster_id_there: link.cluster_id.to_string(),
        login: describe_login(&link.login),
        paused: link.paused,
        listing: !link.is_listed,
        quiet_ms: link.quiet_ms,
        fence: link.fence,
        way_back: link.way_back,
        ..Default::default()
    }
}

fn describe_login(login: &LinkLogin) -> String {
    let (tls, sasl) = match login {
        LinkLogin::File(path) => return format!("file {path}"),
        LinkLogin::Stored { tls, sasl } => (tls, sasl),
    };
    let transport = match tls {
        None => "no TLS",
        Some(LinkTls { key: None, .. }) => "TLS",
        Some(_) => "TLS with a client certificate",
    };
    match sasl {
        None => transport.to_owned(),
        Some(LinkSasl::Plain { user, .. }) => format!("{transport}, PLAIN as {user}"),
        Some(LinkSasl::Scram { mechanism, user, .. }) => {
            format!("{transport}, {} as {user}", mechanism.name())
        }
        Some(LinkSasl::Token { .. }) => format!("{transport}, OAUTHBEARER with a token"),
        Some(LinkSasl::ClientCredentials { client_id, .. }) => {
            format!("{transport}, OAUTHBEARER as {client_id}")
        }
    }
}

pub fn wire_state(state: LinkState) -> v1::LinkTopicState {
    match state {
        LinkState::Copying => v1::LinkTopicState::Copying,
        LinkState::Closing => v1::LinkTopicState::Closing,
        LinkState::Open => v1::LinkTopicState::Open,
        LinkState::Returning => v1::LinkTopicState::Returning,
    }
}

pub fn parse_state(wire: i32) -> Result<LinkState, ServeError> {
    let known = LinkState::ALL.into_iter().find(|state| i32::from(wire_state(*state)) == wire);
    known.ok_or_else(|| invalid(format!("this release does not know the state {wire}")))
}

fn shared(texts: Vec<String>) -> Result<Vec<Arc<str>>, ServeError> {
    if texts.len() > LISTED_MAX {
        return Err(invalid(format!("a link has at most {LISTED_MAX} addresses or patterns")));
    }
    Ok(texts.into_iter().map(Arc::from).collect())
}

fn invalid(why: impl Into<String>) -> ServeError {
    ServeError::InvalidRequest(why.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(address: &str, mechanism: &str) -> Option<v1::LinkSettings> {
        let user = "ann".to_owned();
        let password = "hidden".to_owned();
        let login = v1::LinkLogin { mechanism: mechanism.to_owned(), user, password, ..Default::default() };
        let name = "old".to_owned();
        let bootstrap = vec![address.to_owned()];
        Some(v1::LinkSettings { name, bootstrap, login: Some(login), ..Default::default() })
    }

    #[test]
    fn a_description_names_the_user_but_not_the_password() {
        let described = describe(&parse(settings("kafka-1:9092", "SCRAM-SHA-512")).unwrap());
        assert_eq!(described.login, "no TLS, SCRAM-SHA-512 as ann");
        assert!(!String::from_utf8_lossy(&prost::Message::encode_to_vec(&described)).contains("hidden"));
    }

    #[test]
    fn incomplete_addresses_and_unknown_mechanisms_are_refused() {
        for (address, mechanism) in [("kafka-1", ""), (":9092", ""), ("kafka-1:9092", "GSSAPI")] {
            assert!(matches!(parse(settings(address, mechanism)), Err(ServeError::InvalidRequest(_))));
        }
    }
}
