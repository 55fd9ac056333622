//! The parameter `state`, which the provider returns unchanged. It tells the callback who has begun the login.

/// Length of the id of an attempt, in characters of base64url.
const ID_LENGTH: usize = 22;

/// The program that has begun a login, and holds its verifier.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Initiator<'a> {
    /// `web.ID`: a browser, which has a cookie for this id.
    Dashboard { id: &'a str },
    /// `cli.PORT.ID`: `strandline login`, which listens at this port of the loopback address unless it is 0.
    Command { port: Option<u16> },
}

impl Initiator<'_> {
    pub fn of(state: &str) -> Option<Initiator<'_>> {
        let (kind, id) = state.rsplit_once('.')?;
        let is_base64url = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
        if id.len() != ID_LENGTH || !id.bytes().all(is_base64url) {
            return None;
        }
        if kind == "web" {
            return Some(Initiator::Dashboard { id });
        }
        let port: u16 = kind.strip_prefix("cli.")?.parse().ok()?;
        Some(Initiator::Command { port: (port != 0).then_some(port) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_names_a_browser_or_a_port_and_nothing_else() {
        let id = "AAAAAAAAAAAAAAAAAAAA-_";
        assert_eq!(Initiator::of(&format!("web.{id}")), Some(Initiator::Dashboard { id }));
        assert_eq!(Initiator::of(&format!("cli.4711.{id}")), Some(Initiator::Command { port: Some(4711) }));
        assert_eq!(Initiator::of(&format!("cli.0.{id}")), Some(Initiator::Command { port: None }));
        for kind in ["", "cli", "cli.", "cli.65536", "cli.80@other.example", "web.1"] {
            assert_eq!(Initiator::of(&format!("{kind}.{id}")), None, "{kind}");
        }
        for state in ["", "web.", "web.short", "web.AAAAAAAAAAAAAAAAAAAA;="] {
            assert_eq!(Initiator::of(state), None, "{state}");
        }
    }
}
