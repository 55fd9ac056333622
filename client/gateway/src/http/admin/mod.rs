//! Administration over HTTP, for the dashboard and for scripts: settings, partitions and purges of topics, resets of
//! groups, users, roles, access rules and quotas, and the status of nodes, transactions and links.

mod acls;
mod links;
mod me;
mod node_config;
mod purge;
mod quotas;
mod reset;
mod roles;
mod topics;
mod transactions;
mod usage;
mod users;

use super::declaration::{Route, Rule, Usage};
use crate::route;
use strandline_client::AclOperation::{Alter, AlterConfigs, Delete, Describe, DescribeConfigs, Read};

pub(super) fn routes() -> Vec<Route> {
    vec![
        route!(me::show, Rule::LoggedIn, Usage::Administration),
        route!(topics::configs, Rule::Topics(DescribeConfigs), Usage::Administration),
        route!(topics::alter, Rule::Topics(AlterConfigs), Usage::Administration),
        route!(topics::add_partitions, Rule::Topics(Alter), Usage::Administration),
        route!(usage::show, Rule::Topics(Describe), Usage::Administration),
        route!(purge::purge, Rule::Topics(Delete), Usage::Administration),
        route!(reset::reset, Rule::Group(Read, Read), Usage::Administration),
        route!(users::list, Rule::Cluster(Describe), Usage::Access),
        route!(users::add, Rule::Cluster(Alter), Usage::Access),
        route!(users::set_password, Rule::Cluster(Alter), Usage::Access),
        route!(users::remove, Rule::Cluster(Alter), Usage::Access),
        route!(roles::list, Rule::Cluster(Describe), Usage::Access),
        route!(roles::show, Rule::Cluster(Describe), Usage::Access),
        route!(roles::put, Rule::Cluster(Alter), Usage::Access),
        route!(roles::remove, Rule::Cluster(Alter), Usage::Access),
        route!(acls::list, Rule::Cluster(Describe), Usage::Access),
        route!(acls::add, Rule::Cluster(Alter), Usage::Access),
        route!(acls::remove, Rule::Cluster(Alter), Usage::Access),
        route!(quotas::list, Rule::Cluster(DescribeConfigs), Usage::Administration),
        route!(quotas::set, Rule::Cluster(AlterConfigs), Usage::Administration),
        route!(quotas::remove, Rule::Cluster(AlterConfigs), Usage::Administration),
        route!(links::list, Rule::Cluster(Describe), Usage::Administration),
        route!(node_config::show, Rule::Cluster(DescribeConfigs), Usage::Administration),
        route!(transactions::list, Rule::Cluster(Describe), Usage::Administration),
    ]
}
