//! Clients of the clusters at the other ends of links. All tasks of a link share one [`Remote`].
//!
//! * `dial`: opens connections through the environment, within `link.hosts`, and checks the cluster's id
//! * `token`: fetches OAuth tokens
//!
//! A file of credentials is read for each connection, so a new password needs no restart. A response has at most
//! 128 MiB and four million fields, which is the metadata of about 250 000 partitions. A hostile broker can still make
//! each response take some hundred megabytes.

mod dial;
mod token;

pub use strandline_kafka::remote::{
    CALL_TIMEOUT, EARLIEST, Isolation, LATEST, Metadata, Remote, RemoteError, Session, Target, Topic,
};

use crate::context::Context;
use dial::Dialer;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use strandline_metadata::links::Link;

/// The clients of this node, by the name of their link.
pub struct Remotes {
    context: Arc<Context>,
    clients: Mutex<BTreeMap<Arc<str>, Client>>,
}

struct Client {
    /// The settings with which it was made.
    link: Link,
    remote: Arc<Remote>,
}

impl Client {
    fn serves(&self, link: &Link) -> bool {
        let own = &self.link;
        own.cluster_id == link.cluster_id && own.bootstrap == link.bootstrap && own.login == link.login
    }
}

impl Remotes {
    pub fn new(context: Arc<Context>) -> Self {
        Remotes { context, clients: Mutex::default() }
    }

    /// Returns the client of a link, and a new one after its addresses or its login have changed. Opens no
    /// connection yet. The client refuses brokers of any cluster but the link's.
    pub fn get(&self, link: &Link) -> Arc<Remote> {
        let mut clients = self.clients.lock();
        let known = clients.get(&link.name);
        if let Some(client) = known.filter(|client| client.serves(link)) {
            return client.remote.clone();
        }
        let remote = Arc::new(self.unshared(link));
        // A task with an older image must not replace the client of newer settings.
        if known.is_none_or(|client| client.link.changed <= link.changed) {
            let image = self.context.image();
            clients.retain(|name, _| image.links.get(name).is_some());
            clients.insert(link.name.clone(), Client { link: link.clone(), remote: remote.clone() });
        }
        remote
    }

    /// Returns a client for settings that are not agreed yet. If `link.cluster_id` is empty, it accepts the first
    /// cluster that it reaches, unless that is this cluster.
    pub fn unshared(&self, link: &Link) -> Remote {
        let bootstrap = link.bootstrap.iter().map(|address| address.to_string()).collect();
        Remote::new(bootstrap, &link.client_id(), Arc::new(Dialer::new(self.context.clone(), link)))
    }

    /// Drops the clients of deleted links. Their connections close when the last task lets go of them.
    pub fn prune(&self) {
        let image = self.context.image();
        self.clients.lock().retain(|name, _| image.links.get(name).is_some());
    }
}
