//! Roles in the messages of the service `Access`.

use crate::error::ServeError;
use std::sync::Arc;
use strandline_metadata::Image;
use strandline_metadata::roles::{RoleChange, RoleEdit, RoleMembers};
use strandline_wire::v1::alter_role_request::Mode;
use strandline_wire::v1::{AlterRoleRequest, ListRolesResponse, Role};

/// A page of roles ends with the one that passes this size.
const PAGE_BYTES: usize = 1 << 20;

/// Returns the roles that follow the name `after`.
pub fn page(image: &Image, after: &str) -> ListRolesResponse {
    let mut response = ListRolesResponse::default();
    let mut bytes = 0;
    for (name, members) in image.roles.iter().filter(|(name, _)| name[..] > *after) {
        let role = Role {
            name: name.to_string(),
            users: members.users.iter().map(ToString::to_string).collect(),
            provider_groups: members.provider_groups.iter().map(ToString::to_string).collect(),
        };
        bytes += prost::Message::encoded_len(&role);
        response.roles.push(role);
        if bytes >= PAGE_BYTES {
            break;
        }
    }
    response
}

/// Reads a change. A mode of a newer release is refused, since the default one would add members.
pub fn change(request: AlterRoleRequest) -> Result<RoleChange, ServeError> {
    let Ok(mode) = Mode::try_from(request.mode) else {
        let why = format!("this node does not know the mode {} for a role; upgrade the node", request.mode);
        return Err(ServeError::InvalidRequest(why));
    };
    let role = request.role.unwrap_or_default();
    let members = RoleMembers {
        users: role.users.into_iter().map(Arc::from).collect(),
        provider_groups: role.provider_groups.into_iter().map(Arc::from).collect(),
    };
    let edit = match mode {
        Mode::Add => RoleEdit::Add(members),
        Mode::Remove => RoleEdit::Remove(members),
        Mode::Replace => RoleEdit::Replace(members),
    };
    Ok(RoleChange { role: role.name.into(), edit })
}
