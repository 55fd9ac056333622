//! Every operation through every listener with every single permission: what the permission allows is served,
//! everything else is refused, and the listeners agree.

use super::protocols::{self, GROUP, Outcome, TOPIC};
use super::{ADMIN_PASSWORD, SecuredNode};
use strandline_client::AclOperation::{self, *};
use strandline_client::{AclResource, AclRule};

/// An operation that clients ask for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    Produce,
    Fetch,
    ListOffsets,
    DeleteRecords,
    DescribeTopic,
    CreateTopic,
    DeleteTopic,
    AddPartitions,
    AlterTopicConfigs,
    DescribeTopicConfigs,
    DescribeGroup,
    DeleteGroup,
    CommitOffsets,
    ElectLeader,
    Reassign,
    DescribeQuotas,
    AlterQuotas,
    ListUsers,
    AlterUsers,
    ListAcls,
    AlterAcls,
    NodeFigures,
    ListLinks,
}

/// Operations and the permission that each needs, on its topic, its group or the cluster. Kafka's documentation has
/// the same table.
const NEEDS: [(Operation, AclOperation); 23] = [
    (Operation::Produce, Write),
    (Operation::Fetch, Read),
    (Operation::ListOffsets, Describe),
    (Operation::DeleteRecords, Delete),
    (Operation::DescribeTopic, Describe),
    (Operation::CreateTopic, Create),
    (Operation::DeleteTopic, Delete),
    (Operation::AddPartitions, Alter),
    (Operation::AlterTopicConfigs, AlterConfigs),
    (Operation::DescribeTopicConfigs, DescribeConfigs),
    (Operation::DescribeGroup, Describe),
    (Operation::DeleteGroup, Delete),
    (Operation::CommitOffsets, Read),
    (Operation::ElectLeader, Alter),
    (Operation::Reassign, Alter),
    (Operation::DescribeQuotas, DescribeConfigs),
    (Operation::AlterQuotas, AlterConfigs),
    (Operation::ListUsers, Describe),
    (Operation::AlterUsers, Alter),
    (Operation::ListAcls, Describe),
    (Operation::AlterAcls, Alter),
    (Operation::NodeFigures, Describe),
    (Operation::ListLinks, Describe),
];

/// Whether the permission `needed` on the cluster is enough, without one on a topic or group.
fn is_on_cluster(operation: Operation) -> bool {
    use Operation::*;
    matches!(
        operation,
        CreateTopic
            | ElectLeader
            | Reassign
            | DescribeQuotas
            | AlterQuotas
            | ListUsers
            | AlterUsers
            | ListAcls
            | AlterAcls
            | NodeFigures
            | ListLinks
    )
}

/// Whether the permission `has` includes the permission `needed`.
fn includes(has: AclOperation, needed: AclOperation) -> bool {
    has == All
        || has == needed
        || needed == Describe && matches!(has, Read | Write | Delete | Alter)
        || needed == DescribeConfigs && has == AlterConfigs
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_permission_allows_the_same_through_every_listener() {
    let cluster = SecuredNode::start();
    cluster.admin(&["topic", "create", TOPIC]);
    cluster.admin(&["group", "reset", GROUP, "--topic", TOPIC, "--to", "earliest", "--create"]);
    let admin =
        cluster.client("admin", ADMIN_PASSWORD).connect().await.expect("the password is right").admin();
    let alone = cluster.gateway();
    let mut wrong = Vec::new();
    let mut cells = 0;
    let permissions =
        AclOperation::ALL.iter().flat_map(|permission| [(*permission, true), (*permission, false)]);
    for (permission, on_everything) in permissions {
        // A user with this permission on everything or on the cluster alone, and no other.
        let user = format!("only-{permission}{}", if on_everything { "" } else { "-on-cluster" });
        admin.add_user(&user, "x").await.expect("it is new");
        let mut rules = vec![AclRule::allow_cluster(&user, permission)];
        if on_everything {
            let kinds = [AclResource::Topic, AclResource::Group];
            rules.extend(kinds.map(|kind| AclRule::allow(&user, permission, kind, "*")));
        }
        admin.add_acls(&rules).await.expect("they are valid");

        let client = cluster.client(&user, "x").connect().await.expect("the password is right");
        let wire = protocols::kafka_login(&cluster, &user, "x").await;
        for (operation, needed) in NEEDS {
            let is_allowed = includes(permission, needed) && (on_everything || is_on_cluster(operation));
            let http = |gateway: &str| {
                tokio::task::block_in_place(|| protocols::http(gateway, &user, "x", operation))
            };
            for (protocol, outcome) in [
                ("gRPC", protocols::grpc(&client, operation).await),
                ("Kafka", protocols::kafka(&wire, operation).await),
                ("HTTP", http(&cluster.http())),
                ("a separate gateway", http(&alone.address)),
            ] {
                cells += usize::from(outcome != Outcome::Absent);
                // These requests name the topic by its id, which only a permission on the topic reveals.
                let hidden = !on_everything
                    && protocol == "gRPC"
                    && matches!(operation, Operation::ElectLeader | Operation::Reassign);
                let expected = if is_allowed && !hidden { Outcome::Served } else { Outcome::Denied };
                if outcome != expected && outcome != Outcome::Absent {
                    wrong.push(format!("{operation:?} over {protocol} as {user}: {outcome:?}"));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{} of {cells} cells are wrong:\n{}", wrong.len(), wrong.join("\n"));
    assert!(cells > 1000, "{cells} cells");
}
