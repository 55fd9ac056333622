use super::*;
use crate::inner::Task;
use crate::mock::fixtures::serve;
use strandline_wire::v1::access_server::{Access, AccessServer};
use tonic::transport::Server;
use tonic::{Request, Response, Status};

type Reply<T> = std::result::Result<Response<T>, Status>;

/// A node without any rule: it allows nothing if rules apply, and otherwise everything.
#[derive(Clone, Copy)]
struct Node {
    rules_apply: bool,
    /// Its release does not compare its demands with those of the request.
    is_old: bool,
}

fn unused<T>() -> Reply<T> {
    Err(Status::unimplemented("the tests do not call this"))
}

impl Access for Node {
    async fn who_am_i(&self, _: Request<v1::WhoAmIRequest>) -> Reply<v1::WhoAmIResponse> {
        Ok(Response::new(v1::WhoAmIResponse { rules_apply: self.rules_apply, ..Default::default() }))
    }

    async fn check_access(&self, request: Request<v1::CheckAccessRequest>) -> Reply<v1::CheckAccessResponse> {
        let undecided = (!self.is_old).then_some(request.get_ref().rules_apply && !self.rules_apply);
        let allowed = if undecided == Some(true) { Vec::new() } else { vec![!self.rules_apply] };
        Ok(Response::new(v1::CheckAccessResponse { allowed, undecided, ..Default::default() }))
    }

    async fn list_users(&self, _: Request<v1::ListUsersRequest>) -> Reply<v1::ListUsersResponse> {
        unused()
    }

    async fn export_users(&self, _: Request<v1::ExportUsersRequest>) -> Reply<v1::ExportUsersResponse> {
        unused()
    }

    async fn put_user(&self, _: Request<v1::PutUserRequest>) -> Reply<v1::AdminResponse> {
        unused()
    }

    async fn delete_user(&self, _: Request<v1::DeleteUserRequest>) -> Reply<v1::DeleteUserResponse> {
        unused()
    }

    async fn list_roles(&self, _: Request<v1::ListRolesRequest>) -> Reply<v1::ListRolesResponse> {
        unused()
    }

    async fn alter_role(&self, _: Request<v1::AlterRoleRequest>) -> Reply<v1::AdminResponse> {
        unused()
    }

    async fn delete_role(&self, _: Request<v1::DeleteRoleRequest>) -> Reply<v1::DeleteRoleResponse> {
        unused()
    }

    async fn begin_login(&self, _: Request<v1::BeginLoginRequest>) -> Reply<v1::BeginLoginResponse> {
        unused()
    }

    async fn finish_login(&self, _: Request<v1::FinishLoginRequest>) -> Reply<v1::FinishLoginResponse> {
        unused()
    }

    async fn end_login(&self, _: Request<v1::EndLoginRequest>) -> Reply<v1::AdminResponse> {
        unused()
    }

    async fn end_user_logins(
        &self,
        _: Request<v1::EndUserLoginsRequest>,
    ) -> Reply<v1::EndUserLoginsResponse> {
        unused()
    }

    async fn list_acls(&self, _: Request<v1::ListAclsRequest>) -> Reply<v1::ListAclsResponse> {
        unused()
    }

    async fn add_acls(&self, _: Request<v1::AddAclsRequest>) -> Reply<v1::AdminResponse> {
        unused()
    }

    async fn remove_acls(&self, _: Request<v1::RemoveAclsRequest>) -> Reply<v1::RemoveAclsResponse> {
        unused()
    }

    async fn count_traffic(&self, _: Request<v1::CountTrafficRequest>) -> Reply<v1::CountTrafficResponse> {
        unused()
    }
}

fn start(nodes: &[Node]) -> (Admin, Vec<Task>) {
    let (client, servers) =
        serve(nodes.iter().map(|node| Server::builder().add_service(AccessServer::new(*node))));
    (client.admin(), servers)
}

async fn may_delete(admin: &Admin) -> AccessAnswer {
    let question =
        AccessQuestion { operation: AclOperation::Delete, resource: AclResource::Topic, name: "t".into() };
    admin.check_caller("", "10.0.0.7").demanding(false, true).ask(&[question]).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn only_a_node_that_demands_as_much_as_the_cluster_decides_whatever_its_release() {
    let open = [false, true, false, true].map(|is_old| Node { rules_apply: false, is_old });
    for is_old in [false, true] {
        let (admin, _servers) = start(&[&open[..], &[Node { rules_apply: true, is_old }]].concat());
        let responses = admin.who_am_i_at_each_node().await;
        let rules_apply: Vec<bool> = responses.into_iter().map(|me| me.unwrap().rules_apply).collect();
        assert_eq!(rules_apply, [false, false, false, false, true]);
        // The order of the nodes is random.
        for _ in 0..20 {
            let response = may_delete(&admin).await;
            assert_eq!((response.undecided, response.allowed), (false, vec![false]));
        }
    }
    let (admin, _servers) = start(&open);
    for _ in 0..20 {
        let response = may_delete(&admin).await;
        assert!(response.undecided && response.allowed.is_empty(), "{response:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_of_a_release_without_roles_lists_none_and_refuses_to_add_one() {
    let (admin, _servers) = start(&[Node { rules_apply: true, is_old: true }]);
    assert_eq!(admin.list_roles().await.unwrap(), []);
    let refused = admin.put_role(&crate::Role::new("readers")).await.unwrap_err();
    assert_eq!(refused.reason(), Some(crate::Reason::Unsupported));
}
