//! Decides which clients count as one owner in a table that all clients share.

use super::ANONYMOUS;
use strandline_limits::ClientName;

/// Most characters of a client id that tell applications apart.
const CLIENT_ID_CHARS: usize = 64;

/// Returns the owner of a client's entries: its user, or without authentication, its application on its machine. The
/// parts of the name that do not tell owners apart are empty.
pub fn owner_of(client: &ClientName) -> ClientName {
    let user = client.user.clone();
    if *user != *ANONYMOUS {
        return ClientName { user, ..ClientName::default() };
    }
    let client_id = application_of(&client.client_id).into();
    ClientName { user, client_id, address: client.address.clone() }
}

/// Returns the words of a client id before the first one with a digit. Java numbers its producers by default
/// (`producer-1`), and applications often append a UUID.
fn application_of(client_id: &str) -> String {
    let start: String = client_id.chars().take(CLIENT_ID_CHARS).collect();
    let Some(digit_at) = start.find(|c: char| c.is_ascii_digit()) else { return start };
    let whole_words = start[..digit_at].trim_end_matches(char::is_alphabetic);
    whole_words.trim_end_matches(|c: char| !c.is_alphabetic()).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn owner(user: &str, client_id: &str, address: &str) -> ClientName {
        owner_of(&ClientName { user: user.into(), client_id: client_id.into(), address: address.into() })
    }

    #[test]
    fn a_user_is_one_owner_whatever_its_clients_are_called() {
        assert_eq!(owner("User:a", "one", "10.0.0.1"), owner("User:a", "other", "10.0.0.2"));
        assert_ne!(owner("User:a", "one", "10.0.0.1"), owner("User:b", "one", "10.0.0.1"));
    }

    #[test]
    fn anonymous_clients_differ_by_address_and_by_client_id_without_its_number() {
        let java = owner(ANONYMOUS, "producer-1", "10.0.0.1");
        assert_eq!(java, owner(ANONYMOUS, "producer-2", "10.0.0.1"));
        assert_ne!(java, owner(ANONYMOUS, "producer-1", "10.0.0.2"));
        assert_ne!(java, owner(ANONYMOUS, "rdkafka", "10.0.0.1"));
        for (client_id, application) in
            [("web-shop-fe3a51c2-77d0", "web-shop"), ("größe.7", "größe"), ("17", ""), ("", "")]
        {
            assert_eq!(application_of(client_id), application);
        }
        assert_eq!(application_of(&"é".repeat(10_000)).chars().count(), CLIENT_ID_CHARS);
    }
}
