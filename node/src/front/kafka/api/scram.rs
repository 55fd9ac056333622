//! DescribeUserScramCredentials and AlterUserScramCredentials (KIP-554): the users of the cluster, for
//! `kafka-configs --entity-type users`. The tool sends salted passwords, never the passwords themselves.

use super::acls::writable;
use super::cluster::refused;
use super::{Code, NONE, text};
use crate::access::Resource;
use crate::error::ServeError;
use crate::front::kafka::call::Call;
use crate::link::catalog::tags;
use crate::service::cluster::{ALTER_ACCESS, READ_ACCESS};
use kafka_protocol::error::ResponseError::{
    DuplicateResource, ResourceNotFound, UnacceptableCredential, UnsupportedSaslMechanism,
};
use kafka_protocol::messages::alter_user_scram_credentials_request::{
    ScramCredentialDeletion, ScramCredentialUpsertion,
};
use kafka_protocol::messages::alter_user_scram_credentials_response::AlterUserScramCredentialsResult;
use kafka_protocol::messages::describe_user_scram_credentials_response::{
    CredentialInfo, DescribeUserScramCredentialsResult,
};
use kafka_protocol::messages::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse, DescribeUserScramCredentialsRequest,
    DescribeUserScramCredentialsResponse,
};
use kafka_protocol::protocol::StrBytes;
use std::collections::BTreeMap;
use std::sync::Arc;
use strandline_core::access::scram::credential_of_salted;
use strandline_metadata::access::{MAX_ACCESS_CHANGES, is_reserved};
use strandline_metadata::{Command, CredentialChange, Image, Rejection, ScramMechanism};

type Failure = (Code, Option<StrBytes>);

fn mechanism(wire: i8) -> Result<ScramMechanism, Failure> {
    match wire {
        1 => Ok(ScramMechanism::Sha256),
        2 => Ok(ScramMechanism::Sha512),
        _ => Err((
            UnsupportedSaslMechanism.code(),
            Some(text("the mechanisms are SCRAM-SHA-256 and SCRAM-SHA-512")),
        )),
    }
}

fn wire_mechanism(mechanism: ScramMechanism) -> i8 {
    match mechanism {
        ScramMechanism::Sha256 => 1,
        ScramMechanism::Sha512 => 2,
    }
}

pub fn describe(
    call: &Call,
    request: &DescribeUserScramCredentialsRequest,
) -> DescribeUserScramCredentialsResponse {
    let response = DescribeUserScramCredentialsResponse::default().with_error_message(None);
    // A mirror asks for the keys, with the permission that a backup needs for them.
    let with_keys = request.unknown_tagged_fields.contains_key(&tags::TAG);
    if let Err(error) = call.may(if with_keys { ALTER_ACCESS } else { READ_ACCESS }, Resource::Cluster) {
        let (code, why) = refused(&error);
        return response.with_error_code(code).with_error_message(why);
    }
    let image = call.context().image();
    let named = request.users.as_ref().filter(|users| !users.is_empty());
    let mut count: BTreeMap<String, usize> = BTreeMap::new();
    match named {
        Some(users) => users.iter().for_each(|user| *count.entry(user.name.to_string()).or_default() += 1),
        None => count
            .extend(image.users.keys().filter(|name| !is_reserved(name)).map(|name| (name.to_string(), 1))),
    }
    let results = count.into_iter().map(|(user, count)| described(&image, &user, count, with_keys));
    response.with_results(results.collect())
}

fn described(image: &Image, user: &str, count: usize, with_keys: bool) -> DescribeUserScramCredentialsResult {
    let result = DescribeUserScramCredentialsResult::default().with_user(text(user)).with_error_message(None);
    let failed =
        |code, why: String| result.clone().with_error_code(code).with_error_message(Some(text(&why)));
    match image.users.get(user).filter(|_| !is_reserved(user)) {
        _ if count > 1 => failed(DuplicateResource.code(), format!("the user {user} is named twice")),
        None => failed(ResourceNotFound.code(), format!("there is no user {user} with SCRAM credentials")),
        Some(credentials) => {
            let infos = credentials.iter().map(|(mechanism, credential)| {
                let iterations = i32::try_from(credential.iterations).unwrap_or(i32::MAX);
                let keys = with_keys.then(|| (tags::TAG, tags::encode_keys(credential)));
                CredentialInfo::default()
                    .with_unknown_tagged_fields(keys.into_iter().collect())
                    .with_mechanism(wire_mechanism(*mechanism))
                    .with_iterations(iterations)
            });
            result.with_credential_infos(infos.collect())
        }
    }
}

fn deletion(image: &Image, deletion: &ScramCredentialDeletion) -> Result<CredentialChange, Failure> {
    let mechanism = mechanism(deletion.mechanism)?;
    let user: &str = &deletion.name;
    let known = image.users.get(user).filter(|_| !is_reserved(user));
    if !known.is_some_and(|credentials| credentials.contains_key(&mechanism)) {
        let why = format!("the user {user} has no credential for {}", mechanism.name());
        return Err((ResourceNotFound.code(), Some(text(&why))));
    }
    Ok(CredentialChange { user: user.into(), mechanism, credential: None })
}

fn upsertion(upsertion: &ScramCredentialUpsertion) -> Result<CredentialChange, Failure> {
    let unacceptable = |why: String| (UnacceptableCredential.code(), Some(text(&why)));
    let mechanism = mechanism(upsertion.mechanism)?;
    let iterations = u32::try_from(upsertion.iterations).unwrap_or(0);
    if upsertion.salted_password.len() != mechanism.key_bytes() {
        let name = mechanism.name();
        let length = mechanism.key_bytes();
        return Err(unacceptable(format!("a salted password of {name} has {length} bytes")));
    }
    let credential = credential_of_salted(mechanism, &upsertion.salted_password, &upsertion.salt, iterations);
    let user: Arc<str> = Arc::from(&*upsertion.name);
    let change = CredentialChange { user, mechanism, credential: Some(credential) };
    if is_reserved(&change.user) {
        return Err(unacceptable(format!("the name {} is reserved", change.user)));
    }
    change.check().map_err(|why| unacceptable(why.to_string()))?;
    Ok(change)
}

/// Changes users. All changes of one user apply, or none.
pub async fn alter(
    call: &Call,
    request: &AlterUserScramCredentialsRequest,
) -> AlterUserScramCredentialsResponse {
    let newest = match call.may(ALTER_ACCESS, Resource::Cluster) {
        // The metadata would refuse them, but only after their keys are derived and logged.
        Ok(()) if request.deletions.len() + request.upsertions.len() > MAX_ACCESS_CHANGES => {
            let why = format!("at most {MAX_ACCESS_CHANGES} changes at once");
            Err(refused(&ServeError::Rejected(Rejection::Invalid(why))))
        }
        Ok(()) => writable(call).await,
        Err(error) => Err(refused(&error)),
    };
    let mut users: BTreeMap<String, Result<Vec<CredentialChange>, Failure>> = BTreeMap::new();
    let deletions = request
        .deletions
        .iter()
        .map(|one| (&one.name, newest.clone().and_then(|image| deletion(&image, one))));
    let upsertions =
        request.upsertions.iter().map(|one| (&one.name, newest.clone().and_then(|_| upsertion(one))));
    for (user, change) in deletions.chain(upsertions) {
        let changes = users
            .entry(user.to_string())
            .or_insert_with(|| newest.as_ref().map(|_| Vec::new()).map_err(Clone::clone));
        let twice = |changes: &Vec<CredentialChange>, change: &CredentialChange| {
            changes.iter().any(|known| known.mechanism == change.mechanism)
        };
        match (&mut *changes, change) {
            (Ok(known), Ok(change)) if twice(known, &change) => {
                let why = format!("a credential of the user {user} is changed twice");
                *changes = Err((DuplicateResource.code(), Some(text(&why))));
            }
            (Ok(known), Ok(change)) => known.push(change),
            (Ok(_), Err(failure)) => *changes = Err(failure),
            (Err(_), _) => {}
        }
    }
    let all: Vec<CredentialChange> = users.values().flatten().flatten().cloned().collect();
    let changed = match all.is_empty() {
        true => Ok(()),
        false => call.alter_access(Command::AlterCredentials { changes: all }).await,
    };
    let results = users.into_iter().map(|(user, changes)| {
        let failed = changes.err().or_else(|| changed.as_ref().err().map(refused));
        let (code, why) = failed.unwrap_or((NONE, None));
        AlterUserScramCredentialsResult::default()
            .with_user(text(&user))
            .with_error_code(code)
            .with_error_message(why)
    });
    AlterUserScramCredentialsResponse::default().with_results(results.collect())
}
