//! Compares the registration in the metadata with this process. [`crate::context::identity`] explains the runs.

use crate::context::Context;
use crate::context::identity::ProcessIdentity;
use crate::error::ProcessLocation;
use std::sync::Arc;
use strandline_metadata::Image;
use strandline_record::{BrokerEpoch, BrokerId};
use uuid::Uuid;

/// State of this node's registration, according to the metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RegistrationState {
    /// The metadata does not conflict with this process.
    Current,
    /// The registration of this process was applied again, under a later epoch.
    Repeated(BrokerEpoch),
    /// A late copy of an earlier registration was applied, or the metadata is from before the registration
    /// because it was recovered from an older copy: the process must register again.
    Lost,
    /// Another process is registered as this node. `served`: it has been unfenced, so it may have
    /// acknowledged records.
    Taken { by: ProcessLocation, served: bool },
}

/// Compares the metadata with what this process knows about itself. `epoch` is that of its registration, if
/// it has registered already.
pub fn registration_state(
    id: BrokerId,
    directory: Uuid,
    address: &str,
    epoch: Option<BrokerEpoch>,
    identity: &ProcessIdentity,
    image: &Image,
) -> RegistrationState {
    let Some(broker) = image.broker(id).filter(|broker| broker.directory == directory) else {
        // Not registered yet, or removed.
        return RegistrationState::Current;
    };
    if epoch == Some(broker.epoch) {
        return RegistrationState::Current;
    }
    let process = image.processes.get(&id);
    let taken = || RegistrationState::Taken {
        by: ProcessLocation {
            host: process.map(|process| process.host.to_string()).unwrap_or_default(),
            address: broker.endpoints.peer.to_string(),
        },
        served: !broker.fenced || image.fenced_at.contains_key(&id),
    };
    match (epoch, process) {
        (None, Some(process)) if !identity.is_own(process.run) => taken(),
        (None, _) => RegistrationState::Current,
        (Some(own), Some(process)) if process.run == identity.process.run && broker.epoch > own => {
            RegistrationState::Repeated(broker.epoch)
        }
        (Some(_), Some(process)) if identity.is_own(process.run) => RegistrationState::Lost,
        (Some(own), _) if broker.epoch < own => RegistrationState::Lost,
        (Some(_), Some(_)) => taken(),
        // Without runs, two processes with one address cannot be told apart.
        (Some(_), None) if *broker.endpoints.peer == *address => RegistrationState::Repeated(broker.epoch),
        (Some(_), None) => taken(),
    }
}

/// [`registration_state`] of this process.
pub fn own_registration_state(context: &Arc<Context>, image: &Image) -> RegistrationState {
    let directory = context.store.directory_id();
    let address = context.advertised_peer();
    registration_state(context.id, directory, &address, context.broker_epoch(), &context.identity, image)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;
    use strandline_metadata::{Broker, BrokerEndpoints, BrokerProcess};
    use strandline_storage::disk::{Disk, SimDisk};

    const ID: BrokerId = BrokerId(2);
    const DIRECTORY: Uuid = Uuid::from_u128(9);

    fn run(number: u128) -> Uuid {
        Uuid::from_u128(number)
    }

    /// A process whose directory has seen the runs 1 and 2 before it.
    fn third_run() -> ProcessIdentity {
        let disk = SimDisk::new(1);
        disk.create_dir_all(Path::new("/data")).unwrap();
        let runs = [1, 2, 3].map(|number| ProcessIdentity::new(run(number), "alpha"));
        runs.iter().for_each(|identity| identity.add_run(&disk, Path::new("/data"), None).unwrap());
        let [.., third] = runs;
        third
    }

    fn image(epoch: u64, process: Option<u128>, address: &str, fenced: bool) -> Image {
        let mut image = Image { index: 1000, ..Image::default() };
        let broker = Broker {
            id: ID,
            directory: DIRECTORY,
            endpoints: BrokerEndpoints { peer: address.into(), ..BrokerEndpoints::default() },
            rack: None,
            epoch: BrokerEpoch(epoch),
            fenced,
            draining: false,
        };
        image.brokers.insert_mut(ID, Arc::new(broker));
        if let Some(number) = process {
            image.processes.insert(ID, BrokerProcess { run: run(number), host: "beta".into() });
        }
        image
    }

    #[test]
    fn only_a_run_of_another_copy_takes_the_place_of_a_process() {
        let identity = third_run();
        let state_of = |epoch: Option<u64>, image: &Image| {
            registration_state(ID, DIRECTORY, "a:1", epoch.map(BrokerEpoch), &identity, image)
        };
        let taken = |host: &str, served| RegistrationState::Taken {
            by: ProcessLocation { host: host.to_owned(), address: "b:1".to_owned() },
            served,
        };
        let unread = ProcessIdentity::new(run(3), "alpha");
        let known = image(50, Some(2), "a:1", false);
        assert_eq!(
            super::registration_state(ID, DIRECTORY, "a:1", None, &unread, &known),
            RegistrationState::Current
        );
        // Before it registers: a fast restart, a moved node, and an older copy.
        assert_eq!(state_of(None, &Image::default()), RegistrationState::Current);
        assert_eq!(state_of(None, &image(50, Some(2), "a:1", false)), RegistrationState::Current);
        assert_eq!(state_of(None, &image(50, Some(2), "b:1", false)), RegistrationState::Current);
        assert_eq!(state_of(None, &image(50, Some(7), "b:1", false)), taken("beta", true));
        assert_eq!(state_of(None, &image(50, Some(7), "b:1", true)), taken("beta", false));
        // Registered with epoch 60.
        assert_eq!(state_of(Some(60), &image(60, Some(3), "a:1", false)), RegistrationState::Current);
        assert_eq!(
            state_of(Some(60), &image(70, Some(3), "a:1", true)),
            RegistrationState::Repeated(BrokerEpoch(70))
        );
        assert_eq!(
            state_of(Some(60), &image(70, Some(2), "a:1", true)),
            RegistrationState::Lost,
            "a late copy"
        );
        assert_eq!(
            state_of(Some(60), &image(50, Some(2), "a:1", true)),
            RegistrationState::Lost,
            "older metadata"
        );
        assert_eq!(
            state_of(Some(60), &image(50, Some(3), "a:1", true)),
            RegistrationState::Lost,
            "older metadata"
        );
        assert_eq!(state_of(Some(60), &image(70, Some(7), "b:1", false)), taken("beta", true));
        // Metadata version 2.
        assert_eq!(state_of(None, &image(50, None, "b:1", false)), RegistrationState::Current);
        assert_eq!(
            state_of(Some(60), &image(70, None, "a:1", true)),
            RegistrationState::Repeated(BrokerEpoch(70))
        );
        assert_eq!(state_of(Some(60), &image(70, None, "b:1", false)), taken("", true));
        assert_eq!(state_of(Some(60), &image(50, None, "a:1", true)), RegistrationState::Lost);
    }

    #[test]
    fn a_process_that_was_fenced_after_it_served_may_have_acknowledged_records() {
        let identity = third_run();
        let mut fenced = image(70, Some(7), "b:1", true);
        fenced.fenced_at.insert(ID, 90);
        let found = registration_state(ID, DIRECTORY, "a:1", Some(BrokerEpoch(60)), &identity, &fenced);
        assert!(matches!(found, RegistrationState::Taken { served: true, .. }), "{found:?}");
    }
}
