//! Tagged fields (KIP-482) that Strandline clusters add to Kafka's messages. Other brokers and clients ignore them.
//!
//! | Message | In the request | In each result |
//! |---|---|---|
//! | AlterShareGroupOffsets | nothing; asks the leader to raise the start offsets without a reset | no field |
//! | DescribeConfigs | the asking cluster's id | the topic's place in the link to that cluster |
//! | DescribeAcls | nothing; asks for all rules of subjects too | nothing; marks a subject |
//! | DescribeUserScramCredentials | nothing | the keys of the credential; needs Alter on the cluster |
//! | Fetch | nothing | in the response, under [`STATE_TAG`]: a mark that changes with each new schema |
//!
//! A topic's place says whether it is open, so that a primary never restores a deleted topic from its own mirror.

use bytes::Bytes;
use strandline_core::link::catalog::RemoteLinkState;
use strandline_metadata::links::LinkState;
use strandline_metadata::{Image, ScramCredential};

/// The number of all these fields. Kafka counts its own from 0.
pub const TAG: i32 = 21_332;

/// The number of the registry's mark, and of the requests and responses of [`peer`](super::peer).
pub const STATE_TAG: i32 = 21_340;

/// Returns the registry's mark, unless it has no schemas. A new id raises the sum, and an imported one the count.
pub fn registry_mark(image: &Image) -> Option<[u8; 16]> {
    let ids: u128 = image.registry.contexts().values().map(|context| u128::from(context.max_id)).sum();
    let count = image.registry.schemas().size() as u128;
    (count > 0).then_some(((ids << 64) | count).to_be_bytes())
}

/// Encodes the place of a topic in this cluster's link to the cluster with the id `asker`.
pub fn encode_place(image: &Image, asker: &[u8], topic: &str) -> Bytes {
    let linked = image.topic_by_name(topic).and_then(|topic| image.links.of_topic(topic.id));
    let state =
        linked.filter(|(link, _)| link.cluster_id.as_bytes() == asker).map(|(_, linked)| linked.state);
    Bytes::from_static(match state {
        Some(LinkState::Open) => &[1],
        Some(LinkState::Returning) => &[2],
        _ => &[0],
    })
}

pub fn decode_place(bytes: &[u8]) -> RemoteLinkState {
    match bytes.first() {
        Some(1) => RemoteLinkState::Open,
        Some(2) => RemoteLinkState::Returning,
        _ => RemoteLinkState::NoOrigin,
    }
}

/// Encodes the stored key, the server key and the salt. The keys have the length of the mechanism's hash.
pub fn encode_keys(credential: &ScramCredential) -> Bytes {
    [&*credential.stored_key, &credential.server_key, &credential.salt].concat().into()
}

pub fn decode_keys(bytes: &[u8], key_bytes: usize, iterations: u32) -> Option<ScramCredential> {
    let (stored_key, rest) = bytes.split_at_checked(key_bytes)?;
    let (server_key, salt) = rest.split_at_checked(key_bytes)?;
    Some(ScramCredential {
        salt: salt.into(),
        iterations,
        stored_key: stored_key.into(),
        server_key: server_key.into(),
    })
}
