//! The location of a bucket, its credentials, and the construction of its client.

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{ClientOptions, ObjectStore, RetryConfig};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// Deadline of a call, with its retries.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(120);
/// Time after which a failed request is not repeated. The callers try again later.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
/// Settings of S3 that come from the environment also with keys from the configuration.
const REQUEST_SETTINGS: [&str; 5] = [
    "aws_checksum_algorithm",
    "aws_server_side_encryption",
    "aws_sse_bucket_key_enabled",
    "aws_sse_kms_key_id",
    "aws_virtual_hosted_style_request",
];

type BuildResult<T> = Result<T, Box<dyn std::error::Error>>;

/// Source of the credentials for a bucket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Credentials {
    /// The access key in the configuration.
    #[default]
    Keys,
    /// The access key in the cloud's usual environment variables.
    Environment,
    /// The role of the machine or container. Only this choice contacts the cloud's metadata service.
    Instance,
}

/// The location of a bucket, and the credentials for it.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct BucketConfig {
    /// A directory, or `s3://BUCKET`, `gs://BUCKET` or `az://CONTAINER` with an optional `/PREFIX`.
    pub location: String,
    /// URL of a service other than the cloud's own.
    pub endpoint: Option<String>,
    /// Region of an S3 bucket.
    pub region: Option<String>,
    /// Source of the credentials.
    pub credentials: Credentials,
    /// Id of the access key; for Azure, the name of the storage account.
    pub access_key_id: Option<String>,
    /// Secret of the access key; for Google, the JSON key of a service account.
    pub secret_access_key: Option<String>,
}

impl fmt::Debug for BucketConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BucketConfig").field("location", &self.location).finish_non_exhaustive()
    }
}

impl BucketConfig {
    /// Scheme, name of the bucket and prefix in it; `None` for a directory.
    pub(crate) fn parts(&self) -> Option<(&str, &str, &str)> {
        let (scheme, rest) = self.location.split_once("://")?;
        let (name, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        ["s3", "gs", "az"].contains(&scheme).then_some((scheme, name, prefix))
    }

    /// Checks that the fields fit together. Contacts nothing. The error names fields, never their values.
    pub fn check(&self) -> Result<(), &'static str> {
        let keys = [&self.access_key_id, &self.secret_access_key];
        let has_keys = self.credentials == Credentials::Keys;
        let Some((scheme, name, prefix)) = self.parts() else {
            let has_more = keys.iter().chain(&[&self.endpoint, &self.region]).any(|key| key.is_some());
            return if self.location.is_empty() || self.location.contains("://") {
                Err("location must be a directory, s3://BUCKET, gs://BUCKET or az://CONTAINER")
            } else if self.location.split('/').any(|part| part == "..") {
                Err("location must not contain ..; give the absolute path")
            } else if has_more || !has_keys {
                Err("endpoint, region and credentials are only for a location such as s3://BUCKET")
            } else {
                Ok(())
            };
        };
        let is_name = |text: &str| {
            !text.is_empty() && text.bytes().all(|b| b.is_ascii_alphanumeric() || b".-_".contains(&b))
        };
        let is_url = |text: &str| {
            url::Url::parse(text).is_ok_and(|url| ["http", "https"].contains(&url.scheme()))
                && text.bytes().all(|b| b.is_ascii_graphic() && !b"@?#".contains(&b))
        };
        if !is_name(name) || !self.region.as_deref().is_none_or(is_name) {
            Err("the names of bucket and region have only letters, digits, '.', '-' and '_'")
        } else if Path::parse(prefix).is_err() {
            Err("the prefix must not have an empty part, . or ..")
        } else if scheme != "s3" && self.region.is_some() {
            Err("region is only for a location s3://BUCKET")
        } else if !self.endpoint.as_deref().is_none_or(is_url) {
            Err("endpoint must be a URL such as https://s3.example.com, without user or query")
        } else if has_keys && scheme == "gs" && keys.map(Option::is_some) != [false, true] {
            Err("gs:// needs a service account's JSON key as secret_access_key and no access_key_id, or \
                 credentials = \"environment\" or \"instance\"")
        } else if has_keys
            && scheme != "gs"
            && !keys.into_iter().all(|key| key.as_deref().is_some_and(is_key))
        {
            Err("a bucket needs access_key_id and secret_access_key, or credentials = \"environment\" or \
                 \"instance\"")
        } else if !has_keys && keys.iter().any(|key| key.is_some()) {
            Err("access_key_id and secret_access_key are only for credentials = \"keys\"")
        } else {
            Ok(())
        }
    }

    /// Returns a warning if no request would name the bucket. The endpoint is not corrected, because that of an access
    /// point rightly has another name.
    pub fn warning(&self) -> Option<String> {
        use AmazonS3ConfigKey::{Endpoint, S3Endpoint, VirtualHostedStyleRequest};
        let ("s3", name, _) = self.parts()? else { return None };
        let builder = self.amazon(name).ok()?;
        let style = builder.get_config_value(&VirtualHostedStyleRequest)?.to_ascii_lowercase();
        let is_virtual_host = ["1", "true", "on", "yes", "y"].contains(&style.as_str());
        let endpoint = [S3Endpoint, Endpoint].iter().find_map(|key| builder.get_config_value(key))?;
        let names_bucket =
            endpoint.contains(&format!("//{name}.")) || endpoint.split(['/', ':']).any(|part| part == name);
        if !is_virtual_host || names_bucket {
            return None;
        }
        Some(format!(
            "with AWS_VIRTUAL_HOSTED_STYLE_REQUEST, the endpoint must name the bucket, as in \
             https://{name}.s3.example.com; add the name, or unset the variable"
        ))
    }

    /// Returns the client, and the location's path in it.
    ///
    /// Without a key, each client would ask its cloud's metadata service. So a missing key is an error
    /// unless the credentials are [`Credentials::Instance`].
    pub(crate) fn client(&self) -> BuildResult<(Arc<dyn ObjectStore>, Path)> {
        self.check()?;
        let Some((scheme, name, prefix)) = self.parts() else {
            // Syncs each file and the directories above it before a write returns.
            let files = LocalFileSystem::new().with_fsync(true);
            return Ok((Arc::new(files), Path::from_absolute_path(std::path::absolute(&self.location)?)?));
        };
        let http = |endpoint: Option<String>| {
            let is_plain = endpoint.is_some_and(|url| url.starts_with("http://"));
            // Tokens come from services with TLS.
            let needs_no_tls = is_plain && scheme != "gs" && self.credentials != Credentials::Instance;
            ClientOptions::new()
                .with_allow_http(is_plain)
                .with_no_system_certificates(needs_no_tls)
                .with_timeout(TIMEOUT)
        };
        let retry = RetryConfig { max_retries: 3, retry_timeout: RETRY_TIMEOUT, ..RetryConfig::default() };
        let client: Arc<dyn ObjectStore> = match scheme {
            "s3" => {
                let builder = self.amazon(name)?;
                let keys = [AmazonS3ConfigKey::S3Endpoint, AmazonS3ConfigKey::Endpoint];
                let http = http(keys.iter().find_map(|key| builder.get_config_value(key)));
                Arc::new(builder.with_client_options(http).with_retry(retry).build().map_err(explain)?)
            }
            "az" => {
                let builder = self.azure(name)?;
                let http = http(builder.get_config_value(&AzureConfigKey::Endpoint));
                Arc::new(builder.with_client_options(http).with_retry(retry).build().map_err(explain)?)
            }
            _ => {
                let builder = self.google(name)?.with_client_options(http(self.endpoint.clone()));
                // The parser of the key puts a text that it does not expect into quotes.
                let without_key = |why| explain(why).split('"').take(1).collect::<String>();
                Arc::new(builder.with_retry(retry).build().map_err(without_key)?)
            }
        };
        Ok((client, Path::parse(prefix)?))
    }

    /// Returns id and secret of the key, from the fields or from the values of these variables.
    fn key(&self, variables: &str, values: [Option<String>; 2]) -> BuildResult<[String; 2]> {
        let own = [self.access_key_id.clone(), self.secret_access_key.clone()];
        match if self.credentials == Credentials::Keys { own } else { values } {
            [Some(id), Some(secret)] if is_key(&id) && is_key(&secret) => Ok([id, secret]),
            _ => Err(format!("{variables} must both be set, without spaces or line ends").into()),
        }
    }

    fn amazon(&self, name: &str) -> BuildResult<AmazonS3Builder> {
        use AmazonS3ConfigKey::{AccessKeyId, Region, S3Endpoint, SecretAccessKey};
        let mut builder = AmazonS3Builder::from_env();
        let mut settings = vec![(Region, self.region.clone()), (S3Endpoint, self.endpoint.clone())];
        if self.credentials == Credentials::Keys {
            // The environment's token, region and endpoint belong to its own key.
            for name in REQUEST_SETTINGS {
                let key: AmazonS3ConfigKey = name.parse()?;
                settings.push((key, builder.get_config_value(&key)));
            }
            builder = AmazonS3Builder::new();
        }
        if self.credentials != Credentials::Instance {
            let values = [AccessKeyId, SecretAccessKey].map(|key| builder.get_config_value(&key));
            let [id, secret] = self.key("AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY", values)?;
            builder = builder.with_access_key_id(id).with_secret_access_key(secret);
        }
        for (key, value) in settings.into_iter().filter_map(|(key, value)| Some((key, value?))) {
            builder = builder.with_config(key, value);
        }
        // Not all servers have the bulk request, and objects are deleted one by one anyway.
        Ok(builder.with_bucket_name(name).with_disable_bulk_delete(true))
    }

    fn azure(&self, name: &str) -> BuildResult<MicrosoftAzureBuilder> {
        use AzureConfigKey::{AccessKey, AccountName};
        let mut builder = MicrosoftAzureBuilder::from_env();
        if self.credentials != Credentials::Instance {
            let values = [AccountName, AccessKey].map(|key| builder.get_config_value(&key));
            let [account, key] =
                self.key("AZURE_STORAGE_ACCOUNT_NAME and AZURE_STORAGE_ACCOUNT_KEY", values)?;
            let endpoint = builder.get_config_value(&AzureConfigKey::Endpoint);
            builder = MicrosoftAzureBuilder::new().with_account(account).with_access_key(key);
            if let Some(endpoint) = endpoint.filter(|_| self.credentials == Credentials::Environment) {
                builder = builder.with_endpoint(endpoint);
            }
        }
        if let Some(endpoint) = &self.endpoint {
            builder = builder.with_endpoint(endpoint.clone());
        }
        Ok(builder.with_container_name(name))
    }

    fn google(&self, name: &str) -> BuildResult<GoogleCloudStorageBuilder> {
        let mut builder = GoogleCloudStorageBuilder::from_env();
        if let Some(key) = &self.secret_access_key {
            builder = GoogleCloudStorageBuilder::new().with_service_account_key(key);
        } else if self.credentials != Credentials::Instance {
            let file = builder.get_config_value(&GoogleConfigKey::ApplicationCredentials);
            let file = file.ok_or("GOOGLE_APPLICATION_CREDENTIALS must name a service account's key file")?;
            builder = GoogleCloudStorageBuilder::new().with_service_account_path(file);
        }
        if let Some(endpoint) = &self.endpoint {
            builder = builder.with_base_url(endpoint.trim_end_matches('/'));
        }
        Ok(builder.with_bucket_name(name))
    }
}

/// Describes why a client cannot be built. The HTTP client itself says only "builder error".
fn explain(error: object_store::Error) -> String {
    let text = error.to_string();
    let cause = crate::store::reason(&error);
    if cause.contains("certificate") {
        format!(
            "{cause}; install the package ca-certificates, or set SSL_CERT_FILE to the file of a private CA"
        )
    } else if text.contains(&cause) {
        text
    } else {
        format!("{text}: {cause}")
    }
}

fn is_key(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|b| b.is_ascii_graphic())
}
