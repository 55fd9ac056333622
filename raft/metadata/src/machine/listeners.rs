//! Finds the brokers that some clients cannot reach, because they lack a listener of the others
//! ([`Image::lacking_listener`]).
//!
//! At least half of the working brokers keep their work. Otherwise the first broker of a rolling restart that adds a
//! listener would lead all partitions.

use crate::command::Command;
use crate::image::{Broker, Delta, Image, ListenerProtocol};
use crate::version::LACKING_LISTENERS_SINCE;
use std::collections::{BTreeMap, BTreeSet};
use strandline_record::BrokerId;

/// Updates [`Image::lacking_listener`] after a command.
pub(super) fn update(image: &mut Image, command: &Command, delta: &mut Delta) {
    if let Command::Ordered { command, .. } = command {
        return update(image, command, delta);
    }
    let may_change = matches!(
        command,
        Command::RegisterBroker { .. }
            | Command::UnregisterBroker { .. }
            | Command::SetListeners { .. }
            | Command::SetDraining { .. }
            | Command::SetBrokerState { .. }
            | Command::UnfenceBroker { .. }
            | Command::SetMetadataVersion { .. }
    );
    if !may_change || image.metadata_version < LACKING_LISTENERS_SINCE {
        return;
    }
    // A broker that is down counts until it is replaced, so that a restart changes nothing.
    let mut working: Vec<&Broker> = image.counted_brokers().collect();
    working.retain(|broker| !broker.draining);
    // HTTP is missing here because any gateway serves any request.
    let mut lacking = find_lacking(image, &working, ListenerProtocol::Grpc);
    lacking.extend(find_lacking(image, &working, ListenerProtocol::Kafka));
    if working.iter().filter(|broker| lacking.contains(&broker.id)).count() * 2 > working.len() {
        lacking.clear();
    }
    delta.brokers.extend(lacking.symmetric_difference(&image.lacking_listener));
    image.lacking_listener = lacking;
}

/// Returns the brokers that lack a listener of this protocol which at least half of `working` have.
fn find_lacking(image: &Image, working: &[&Broker], protocol: ListenerProtocol) -> BTreeSet<BrokerId> {
    let mut names = BTreeMap::new();
    for broker in image.counted_brokers() {
        names.insert(broker.id, listener_names(image, broker, protocol));
    }
    // Single listeners match whatever their names are, so that a rolling restart can rename them.
    if names.values().all(|own| own.len() <= 1) {
        names.values_mut().for_each(|own| own.fill(protocol.default_listener()));
    }
    let mut usual: BTreeMap<&str, usize> = BTreeMap::new();
    for name in working.iter().flat_map(|broker| &names[&broker.id]) {
        *usual.entry(*name).or_default() += 1;
    }
    usual.retain(|_, brokers| *brokers * 2 >= working.len());
    names.retain(|_, own| usual.keys().any(|name| !own.contains(name)));
    names.into_keys().collect()
}

fn listener_names<'a>(image: &'a Image, broker: &Broker, protocol: ListenerProtocol) -> Vec<&'a str> {
    // The published listeners may still be those of the broker's previous process.
    if broker.endpoints.of(protocol).is_none() {
        return Vec::new();
    }
    let Some(published) = image.listeners.get(&broker.id) else { return vec![protocol.default_listener()] };
    let of_protocol = published.iter().filter(|listener| listener.protocol == protocol);
    of_protocol.map(|listener| &*listener.name).collect()
}
