//! Tries the steps of a node's start that change nothing, for `strandline config check`.
//!
//! The caller may lack the variables and permissions of the node's service. So only the content of the configuration, and
//! of the files that it names, can fail the check.

use super::{cannot_listen, check_has_cluster};
use crate::access;
use crate::config::NodeConfig;
use crate::env::Env;
use crate::error::RunError;
use crate::net::tls::NodeTls;
use futures::future::BoxFuture;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;
use strandline_bucket::Credentials;
use strandline_storage::Meta;
use strandline_storage::OpenError;
use strandline_storage::disk::OpenMode;

/// Fails if no node can start with this configuration. Returns warnings about obstacles that may be gone by the start,
/// such as a port in use, and about failures with which a node runs. Blocks while it reads files.
pub fn check<'a>(
    config: &'a NodeConfig,
    env: &'a Arc<dyn Env>,
) -> BoxFuture<'a, Result<Vec<String>, RunError>> {
    Box::pin(async move {
        let mut warnings = Vec::new();
        warnings.extend(check_bucket(config, &**env)?);
        warnings.extend(check_tls(config, env)?);
        warnings.extend(check_data_dir(config, &**env)?);
        if let Err(error) = check_has_cluster(config, &**env) {
            warnings.push(error.to_string());
        }
        let mut addresses = vec![config.bound_peer().to_string()];
        addresses.extend(config.client_listeners().iter().map(|listener| listener.bound.to_string()));
        for address in addresses {
            if let Err(error) = env.reserve(&address).await {
                warnings.push(cannot_listen(&address)(error).to_string());
            }
        }
        warnings.extend(config.bucket().and_then(|bucket| bucket.warning()));
        if let Some(path) = &config.super_user_password_file {
            warnings.extend(access::read_password_file(&*env.disk(), path).err());
        }
        warnings.extend(access::check_keys(config, &**env).await.err());
        warnings.extend(access::check_provider(config, &**env).await);
        Ok(warnings)
    })
}

/// Refuses a bucket that cannot be used. Only warns if the caller's process must supply credentials or lacks CAs.
fn check_bucket(config: &NodeConfig, env: &dyn Env) -> Result<Option<String>, RunError> {
    let Some(bucket) = config.bucket() else { return Ok(None) };
    let Err(why) = env.bucket(config) else { return Ok(None) };
    let depends_on_caller = bucket.credentials != Credentials::Keys || env.system_authorities().is_empty();
    if depends_on_caller && bucket.check().is_ok() { Ok(Some(why)) } else { Err(RunError::Config(why)) }
}

/// Refuses certificates and keys that cannot be used. Only warns if the caller may not read one of them.
fn check_tls(config: &NodeConfig, env: &Arc<dyn Env>) -> Result<Option<String>, RunError> {
    let Err(why) = NodeTls::open(config, env) else { return Ok(None) };
    let mut files = vec![config.peer_certificate_file(), config.peer_key_file(), config.peer_ca_file()];
    for tls in config.client_listeners().into_iter().filter_map(|listener| listener.tls) {
        files.extend([tls.certificate_file, tls.key_file, tls.ca_file]);
    }
    let is_denied = files.iter().flatten().any(|file| {
        let opened = env.disk().open(Path::new(file), OpenMode::Read);
        opened.is_err_and(|error| error.kind() == ErrorKind::PermissionDenied)
    });
    if is_denied { Ok(Some(why)) } else { Err(RunError::Config(why)) }
}

/// Refuses a path that is not this node's directory. Only warns if it is unreadable: the node may run as another user.
fn check_data_dir(config: &NodeConfig, env: &dyn Env) -> Result<Option<String>, RunError> {
    let path = &config.data_dir;
    match Meta::read(&*env.disk(), path) {
        Ok(Some(meta)) if meta.node != config.node_id => {
            let error =
                OpenError::OtherNode { path: path.clone(), found: meta.node, expected: config.node_id };
            Err(RunError::Storage(error.to_string()))
        }
        Ok(_) => Ok(None),
        Err(error) if error.kind() == ErrorKind::NotADirectory => {
            Err(RunError::Config(format!("data.dir {} is not a directory", path.display())))
        }
        Err(error) => Ok(Some(format!("cannot read data.dir {}: {error}", path.display()))),
    }
}
