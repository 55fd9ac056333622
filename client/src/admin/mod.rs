//! Administration. The methods of [`Admin`] are divided by subject into [`topics`], [`replicas`], [`groups`],
//! [`cluster`], [`nodes`], [`node_settings`], [`stop`], [`observe`], [`transactions`], [`users`], [`access`],
//! [`queues`], [`tiers`], [`damage`], [`preview`], [`backlog`], [`bottlenecks`] and [`backup`].

pub mod access;
pub mod backlog;
pub mod backup;
pub mod bottlenecks;
pub mod cluster;
pub mod damage;
pub mod groups;
pub mod node_settings;
pub mod nodes;
pub mod observe;
mod operate;
pub mod preview;
pub mod queues;
pub mod replicas;
pub mod stop;
pub mod tiers;
pub mod topics;
pub mod transactions;
pub mod users;

use crate::client::Client;

impl Client {
    /// Returns the administration interface for topics, groups and the cluster.
    pub fn admin(&self) -> Admin {
        Admin { client: self.clone() }
    }
}

/// Manages topics, groups and the cluster. Created by [`Client::admin`]; cheap to clone.
///
/// Calls that only read are retried until the client's [operation
/// time-out](crate::ClientBuilder::operation_timeout). A change is not repeated if its response was lost,
/// unless repeating it is harmless. The error then says that it [may have
/// happened](crate::Error::may_have_happened); look at the cluster before you try again. Each method lists
/// the error codes that are specific to it.
///
/// ```no_run
/// use strandline_client::{Client, NewTopic};
/// # async fn run() -> strandline_client::Result<()> {
/// let admin = Client::builder().bootstrap("127.0.0.1:7070").connect().await?.admin();
/// admin.create_topic(NewTopic::new("orders").partitions(12).replication_factor(3)).await?;
/// for topic in admin.list_topics().await? {
///     println!("{}: {} partitions", topic.name, topic.partitions.len());
/// }
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct Admin {
    pub(crate) client: Client,
}
