//! Tries the steps of a node's start that change nothing, for `strandline config check`.

use super::{cannot_listen, check_has_cluster, open_bucket_and_tls};
use crate::access;
use crate::config::NodeConfig;
use crate::env::Env;
use crate::error::RunError;
use futures::future::BoxFuture;
use std::io::ErrorKind;
use std::sync::Arc;
use strandline_storage::Meta;
use strandline_storage::OpenError;

/// Fails if no node can start with this configuration. Returns warnings about obstacles that may be gone by the start,
/// such as a port in use, and about failures with which a node runs. Blocks while it reads files.
pub fn check<'a>(
    config: &'a NodeConfig,
    env: &'a Arc<dyn Env>,
) -> BoxFuture<'a, Result<Vec<String>, RunError>> {
    Box::pin(async move {
        open_bucket_and_tls(config, env)?;
        let mut warnings = Vec::new();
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
        Ok(warnings)
    })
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
