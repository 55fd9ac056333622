//! `strandline config check`: prepares everything as `serve` does, without changing anything, and shows the values.

use crate::commands::serve::runtime;
use crate::exit::Failure;
use crate::gateway_host::{client_with, extensions, gateway_config};
use crate::limits::Budgets;
use crate::node_flags::NodeConfigArgs;
use crate::otlp::Traces;
use crate::output::Output;
use crate::pipeline::{archive_depends_on_caller, check_store, ingest_config};
use crate::table::table;
use crate::{https, logging};
use rustix::fs::{Access, access};
use serde_json::json;
use std::fs::File;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;
use strandline_node::config::{KEYS, Key, NodeConfig, without_secrets};
use strandline_node::env::{Env, RealEnv};
use strandline_node::public_authorities;

pub fn run(args: &NodeConfigArgs, out: Output) -> Result<(), Failure> {
    let mut loaded = args.load()?;
    let budgets = Budgets::fit_node(&mut loaded)?;
    let runtime = runtime(1)?;
    let warnings = runtime.block_on(rehearse_start(loaded.config.clone()));
    // A name lookup may outlast its deadline.
    runtime.shutdown_background();
    for warning in budgets.warnings.iter().chain(&warnings?) {
        logging::writer::write_error(&format!("warning: {warning}\n"));
    }
    let value = |key: &Key| without_secrets(key.name, &key.get(&loaded.config));
    let from = |key: &Key| budgets.origin(key.name).unwrap_or_else(|| loaded.origin(key.name).to_string());
    let document = |key: &Key| json!({ "name": key.name, "value": value(key), "from": from(key) });
    let documents: Vec<_> = KEYS.iter().map(document).collect();
    out.show(&documents, || {
        let rows = KEYS.iter().map(|key| {
            let value = value(key);
            let value = if value.is_empty() { "-".to_owned() } else { value };
            [key.name.to_owned(), value, from(key)]
        });
        table(["key", "value", "from"], rows)
    })
}

/// Builds the parts of a node's process, and runs none of them. Returns the warnings. A step that fails for lack of a
/// variable, a permission or a CA is a warning, because the node's service may have it.
async fn rehearse_start(config: NodeConfig) -> Result<Vec<String>, Failure> {
    let env: Arc<dyn Env> = Arc::new(RealEnv::new());
    let mut config = config.with_host_name(&env.host());
    let mut warnings = Vec::new();
    if config.otlp_endpoint.starts_with("https://")
        && let Err(why) = public_authorities(&*env, config.tls_ca_file.as_deref())
    {
        warnings.push(format!("otlp.endpoint could not be checked: {why}"));
    } else {
        Traces::start(&config, String::new())?;
    }
    logging::filter("log.level", &config.log_level)?;
    if config.ingest_config != "none"
        && let Err(error) = File::open(&config.ingest_config)
        && error.kind() == ErrorKind::PermissionDenied
    {
        warnings.push(format!("ingest.config {} could not be checked: {error}", config.ingest_config));
        config.ingest_config = "none".to_owned();
    }
    let ingest = ingest_config(&config, &config.data_dir)?;
    warnings.extend(strandline_node::check(&config, &env).await?);
    warnings.extend(unwritable(&config.data_dir));
    warnings.extend(check_store(&ingest).await?);
    if config.advertised_http().is_some() {
        let gateway = gateway_config(&config);
        let client = client_with(&gateway, https::client_of_own_node(&config, &Arc::default()))?;
        let depends_on_caller = archive_depends_on_caller(&ingest);
        match extensions(&config, &gateway, ingest, &client, |_| false) {
            Ok(_) => {}
            Err(failure) if depends_on_caller => warnings.push(failure.message),
            Err(failure) => return Err(failure),
        }
    }
    Ok(warnings)
}

/// Returns a warning if this user can neither write to the data directory nor create it.
fn unwritable(directory: &Path) -> Option<String> {
    let directory = std::path::absolute(directory).ok()?;
    let nearest = directory.ancestors().find(|path| path.exists())?;
    let error = access(nearest, Access::WRITE_OK).err()?;
    Some(format!("data.dir: this user cannot write to {}: {error}", nearest.display()))
}
