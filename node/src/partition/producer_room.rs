//! Shares a partition's table of producers among its clients. The log counts the producers of each owner. This module
//! says which clients are one owner, and reports refusals.

use super::Partition;
use crate::access::ANONYMOUS;
use crate::error::ServeError;
use strandline_limits::{Affected, Bottleneck, ClientName, Limit, Owner};
use strandline_storage::{AppendError, ProducerOwner};

/// Most characters of a client id that tell applications apart.
const CLIENT_ID_CHARS: usize = 64;

/// Returns the owner of a client's producers: its user, or without authentication, its application on its machine.
pub(super) fn owner_of(client: &ClientName) -> ProducerOwner {
    let user = client.user.clone();
    if *user != *ANONYMOUS {
        return ProducerOwner { user, ..ProducerOwner::default() };
    }
    let client_id = application_of(&client.client_id).into();
    ProducerOwner { user, client_id, address: client.address.clone() }
}

/// Returns the words of a client id before the first one with a digit. Java numbers its producers by default
/// (`producer-1`), and applications often append a UUID.
fn application_of(client_id: &str) -> String {
    let start: String = client_id.chars().take(CLIENT_ID_CHARS).collect();
    let Some(digit_at) = start.find(|c: char| c.is_ascii_digit()) else { return start };
    let whole_words = start[..digit_at].trim_end_matches(char::is_alphabetic);
    whole_words.trim_end_matches(|c: char| !c.is_alphabetic()).to_owned()
}

impl Partition {
    /// Reports that a new producer was refused, with the owner that has filled the table. Returns the error for the
    /// client, which does not name that owner.
    pub(super) fn refuse_producer(&self, error: &AppendError) -> ServeError {
        let owner = match self.log.largest_producer_owner() {
            Some(ProducerOwner { user, client_id, address }) => {
                Owner::Client(ClientName { user, client_id, address })
            }
            None => Owner::Unknown,
        };
        let affected = Affected::Partition(self.topic.clone(), self.tp.partition.0);
        self.context.bottlenecks.refused(Bottleneck { limit: Limit::Producers, owner, affected });
        self.context.meters.refused_producers.inc();
        ServeError::TooManyProducers(error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn owner(user: &str, client_id: &str, address: &str) -> ProducerOwner {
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
