//! The keys that configure the bucket of tiered storage.

use super::keys::NodeConfig;
use super::value::{ConfigValue, Unit, words};
use strandline_bucket::{BucketConfig, Credentials};

words! {
    Credentials, "keys, environment or instance" {
        "keys" => Keys, "environment" => Environment, "instance" => Instance
    };
}

impl NodeConfig {
    /// The bucket's configuration; `None` if none of its keys is set.
    pub fn bucket(&self) -> Option<BucketConfig> {
        let bucket = BucketConfig {
            location: self.remote_log_location.clone().unwrap_or_default(),
            endpoint: self.remote_log_endpoint.clone(),
            region: self.remote_log_region.clone(),
            credentials: self.remote_log_credentials,
            access_key_id: self.remote_log_access_key_id.clone(),
            secret_access_key: self.remote_log_secret_access_key.clone(),
        };
        (bucket != BucketConfig::default()).then_some(bucket)
    }
}

pub(super) fn check(config: &NodeConfig, mut refuse: impl FnMut(&'static str, String)) {
    let location = config.remote_log_location.as_deref().unwrap_or_default();
    if !location.contains("://") && location.split('/').next().is_some_and(|first| first.contains(':')) {
        return refuse("remote.log.location", "needs :// after its scheme, as in s3://BUCKET".to_owned());
    }
    let Some(Err(why)) = config.bucket().map(|bucket| bucket.check()) else { return };
    let as_key =
        |why: String, field: &str| why.replace(field, &format!("remote.log.{}", field.replace('_', ".")));
    let fields = ["endpoint", "credentials =", "access_key_id", "secret_access_key"];
    let message = match config.remote_log_location {
        Some(_) => format!("cannot be used: {}", fields.into_iter().fold(why.to_owned(), as_key)),
        None => "must be given with an endpoint, a region or credentials for the bucket".to_owned(),
    };
    refuse("remote.log.location", message);
}
