//! DescribeAcls, CreateAcls, DeleteAcls. While `authorizer.enable` is false, the responses are those of a Kafka
//! broker without an authorizer, because some tools send these requests along with others (MirrorMaker 2 does
//! every ten minutes).

use super::cluster::refused;
use super::{Code, NONE, text};
use crate::access::{CLUSTER_NAME, Resource};
use crate::error::ServeError;
use crate::front::kafka::call::Call;
use crate::link::catalog::tags;
use crate::service::cluster::{ALTER_ACCESS, READ_ACCESS};
use crate::service::roles::check_role_of_rule;
use kafka_protocol::error::ResponseError::{InvalidRequest, SecurityDisabled, UnsupportedVersion};
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::create_acls_response::AclCreationResult;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::delete_acls_response::{DeleteAclsFilterResult, DeleteAclsMatchingAcl};
use kafka_protocol::messages::describe_acls_response::{AclDescription, DescribeAclsResource};
use kafka_protocol::messages::{
    CreateAclsRequest, CreateAclsResponse, DeleteAclsRequest, DeleteAclsResponse, DescribeAclsRequest,
    DescribeAclsResponse,
};
use kafka_protocol::protocol::StrBytes;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use strandline_core::access::authorize::wire_number;
use strandline_core::access::filter::{AclFilter, PatternFilter};
use strandline_core::access::numbers::{
    kind, operation, pattern, permission, wire_kind, wire_pattern, wire_permission,
};
use strandline_metadata::access::check_reach;
use strandline_metadata::{Acl, AclOperation, Command, Image, Rejection, ResourceType};

/// In filters: everything fits.
const ANY: i8 = 1;
/// In filters: every pattern that applies to the named resource.
const MATCH: i8 = 2;

/// Most rules that a response to DeleteAcls lists again, because an earlier filter has matched them too.
const MAX_REPEATED_RULES: usize = 10_000;

type Failure = (Code, Option<StrBytes>);

/// Reads the filter of a request. The numbers are resource type, pattern type, operation and permission.
fn filter<'a>(
    [of_kind, of_pattern, of_operation, of_permission]: [i8; 4],
    name: &'a Option<StrBytes>,
    principal: &'a Option<StrBytes>,
    host: &'a Option<StrBytes>,
) -> Result<AclFilter<'a>, Failure> {
    fn one<T>(what: &str, wire: i8, known: Option<T>) -> Result<Option<T>, Failure> {
        match (wire, known) {
            (ANY, _) => Ok(None),
            (_, Some(known)) => Ok(Some(known)),
            (wire, None) => {
                Err((InvalidRequest.code(), Some(text(&format!("{what} {wire} does not exist")))))
            }
        }
    }
    Ok(AclFilter {
        resource: one("resource type", of_kind, kind(of_kind))?,
        name: name.as_deref(),
        pattern: match of_pattern {
            MATCH => PatternFilter::Applies,
            other => {
                one("pattern type", other, pattern(other))?.map_or(PatternFilter::Any, PatternFilter::Exact)
            }
        },
        principal: principal.as_deref(),
        host: host.as_deref(),
        operation: one("operation", of_operation, operation(of_operation))?,
        permission: one("permission", of_permission, permission(of_permission))?,
    })
}

/// Checks that rules can be used here, and the permission of the client.
fn may(call: &Call, operation: AclOperation) -> Result<(), Failure> {
    if !call.context().access.rules_apply() {
        let why = "this cluster does not enforce access control lists; set authorizer.enable on every node";
        return Err((SecurityDisabled.code(), Some(text(why))));
    }
    call.may(operation, Resource::Cluster).map_err(|error| refused(&error))
}

/// Returns the newest metadata, if it can have users and rules.
pub async fn writable(call: &Call) -> Result<Arc<Image>, Failure> {
    call.access_image().await.map_err(|error| match error {
        ServeError::Rejected(_) => {
            let why = "users and ACLs need a newer metadata version; when all nodes run this release, run \
                       `strandline cluster upgrade`";
            (UnsupportedVersion.code(), Some(text(why)))
        }
        error => refused(&error),
    })
}

pub fn describe(call: &Call, request: &DescribeAclsRequest) -> DescribeAclsResponse {
    let filter = may(call, READ_ACCESS).and_then(|()| {
        let DescribeAclsRequest {
            resource_type_filter, pattern_type_filter, operation, permission_type, ..
        } = request;
        let numbers = [*resource_type_filter, *pattern_type_filter, *operation, *permission_type];
        filter(numbers, &request.resource_name_filter, &request.principal_filter, &request.host_filter)
    });
    let filter = match filter {
        Ok(filter) => filter,
        Err((code, why)) => {
            return DescribeAclsResponse::default().with_error_code(code).with_error_message(why);
        }
    };
    let image = call.context().image();
    let mut resources: BTreeMap<_, Vec<AclDescription>> = BTreeMap::new();
    // Kafka's protocol has no number for subjects, so only a link gets their rules.
    let is_link = request.unknown_tagged_fields.contains_key(&tags::TAG);
    let is_wanted = |acl: &&Acl| filter.matches(acl) || is_link && acl.resource == ResourceType::Subject;
    for acl in image.acls.iter().filter(is_wanted) {
        resources.entry((acl.resource, acl.pattern, acl.name.clone())).or_default().push(
            AclDescription::default()
                .with_principal(text(&acl.principal))
                .with_host(text(&acl.host))
                .with_operation(wire_number(acl.operation))
                .with_permission_type(wire_permission(acl.permission)),
        );
    }
    let resources = resources.into_iter().map(|((kind, pattern, name), acls)| {
        let subject = (kind == ResourceType::Subject).then(|| (tags::TAG, bytes::Bytes::new()));
        DescribeAclsResource::default()
            .with_unknown_tagged_fields(subject.into_iter().collect())
            .with_resource_type(wire_kind(kind))
            .with_pattern_type(wire_pattern(pattern))
            .with_resource_name(text(&name))
            .with_acls(acls)
    });
    DescribeAclsResponse::default().with_error_message(None).with_resources(resources.collect())
}

fn read(image: &Image, creation: &AclCreation) -> Result<Acl, Failure> {
    let invalid = |why: String| (InvalidRequest.code(), Some(text(&why)));
    let missing = |what: &str, wire: i8| invalid(format!("a rule cannot have the {what} {wire}"));
    let AclCreation { resource_type, resource_pattern_type, .. } = creation;
    let acl = Acl {
        resource: kind(*resource_type).ok_or_else(|| missing("resource type", *resource_type))?,
        pattern: pattern(*resource_pattern_type)
            .ok_or_else(|| missing("pattern type", *resource_pattern_type))?,
        name: Arc::from(&*creation.resource_name),
        principal: Arc::from(&*creation.principal),
        host: Arc::from(&*creation.host),
        operation: operation(creation.operation).ok_or_else(|| missing("operation", creation.operation))?,
        permission: permission(creation.permission_type)
            .ok_or_else(|| missing("permission", creation.permission_type))?,
    };
    if acl.resource == ResourceType::Cluster && *acl.name != *CLUSTER_NAME {
        return Err(invalid(format!("the only cluster is called {CLUSTER_NAME}")));
    }
    acl.check().and_then(|()| check_reach(&acl)).map_err(|why| match why {
        Rejection::Invalid(why) => invalid(why),
        why => invalid(why.to_string()),
    })?;
    check_role_of_rule(image, &acl).map_err(|error| match error {
        ServeError::Rejected(Rejection::Invalid(why)) => invalid(why),
        error => refused(&error),
    })?;
    Ok(acl)
}

pub async fn create(call: &Call, request: &CreateAclsRequest) -> CreateAclsResponse {
    let allowed = match may(call, ALTER_ACCESS) {
        Ok(()) => writable(call).await,
        Err(failure) => Err(failure),
    };
    let read: Vec<Result<Acl, Failure>> = request
        .creations
        .iter()
        .map(|creation| allowed.clone().and_then(|image| read(&image, creation)))
        .collect();
    let add: Vec<Acl> = read.iter().filter_map(|acl| acl.as_ref().ok().cloned()).collect();
    let added = match add.is_empty() {
        true => Ok(()),
        false => call.alter_access(Command::AlterAcls { add, remove: Vec::new() }).await,
    };
    let results = read.into_iter().map(|acl| {
        let failed = acl.err().or_else(|| added.as_ref().err().map(refused));
        let (code, why) = failed.unwrap_or((NONE, None));
        AclCreationResult::default().with_error_code(code).with_error_message(why)
    });
    CreateAclsResponse::default().with_results(results.collect())
}

fn removed(acl: &Acl) -> DeleteAclsMatchingAcl {
    DeleteAclsMatchingAcl::default()
        .with_error_message(None)
        .with_resource_type(wire_kind(acl.resource))
        .with_pattern_type(wire_pattern(acl.pattern))
        .with_resource_name(text(&acl.name))
        .with_principal(text(&acl.principal))
        .with_host(text(&acl.host))
        .with_operation(wire_number(acl.operation))
        .with_permission_type(wire_permission(acl.permission))
}

pub async fn delete(call: &Call, request: &DeleteAclsRequest) -> DeleteAclsResponse {
    let newest = match may(call, ALTER_ACCESS) {
        Ok(()) => writable(call).await,
        Err(failure) => Err(failure),
    };
    let mut all = BTreeSet::new();
    let mut repeated = 0;
    let matching = |filter: &DeleteAclsFilter| -> Result<Vec<Acl>, Failure> {
        let image = newest.as_ref().map_err(Clone::clone)?;
        let DeleteAclsFilter {
            resource_type_filter, pattern_type_filter, operation, permission_type, ..
        } = filter;
        let numbers = [*resource_type_filter, *pattern_type_filter, *operation, *permission_type];
        let filter = self::filter(
            numbers,
            &filter.resource_name_filter,
            &filter.principal_filter,
            &filter.host_filter,
        )?;
        let is_listed = |acl: &&Acl| {
            let is_new = all.insert(Acl::clone(acl));
            repeated += usize::from(!is_new);
            is_new || repeated <= MAX_REPEATED_RULES
        };
        Ok(image.acls.iter().filter(|acl| filter.matches(acl)).filter(is_listed).cloned().collect())
    };
    let found: Vec<_> = request.filters.iter().map(matching).collect();
    let deleted = call.remove_rules(&Vec::from_iter(all)).await;
    let results = found.into_iter().map(|found| {
        let result = DeleteAclsFilterResult::default().with_error_message(None);
        match (found, &deleted) {
            (Ok(acls), Ok(())) => result.with_matching_acls(acls.iter().map(removed).collect()),
            (Ok(_), Err(error)) => {
                let (code, why) = refused(error);
                result.with_error_code(code).with_error_message(why)
            }
            (Err((code, why)), _) => result.with_error_code(code).with_error_message(why),
        }
    });
    DeleteAclsResponse::default().with_filter_results(results.collect())
}
