//! The table `[ingest.archive]` of a gateway's own file: the place and the format of the archive.

use serde::{Deserialize, Serialize};
use std::fmt;

/// Format of the files of an archive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Format {
    /// JSON Lines, compressed with gzip.
    #[default]
    Jsonl,
    /// Parquet, compressed with Snappy.
    Parquet,
}

impl Format {
    /// End of the names of files.
    pub(super) fn extension(self) -> &'static str {
        match self {
            Format::Jsonl => "jsonl.gz",
            Format::Parquet => "parquet",
        }
    }
}

/// Source of the credentials for a bucket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Credentials {
    /// The keys `access_key_id` and `secret_access_key`.
    #[default]
    Keys,
    /// The variables `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY` and `AWS_SESSION_TOKEN`.
    Environment,
    /// The role of the machine or container. Only this choice contacts the cloud's metadata service.
    Instance,
}

/// Keys of the table `[ingest.archive]`.
#[derive(Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ArchiveConfig {
    /// A directory, or `s3://BUCKET` with an optional `/PREFIX`.
    pub location: String,
    /// Format of new files. Existing files are read in their own format.
    pub format: Format,
    /// URL of an S3 service other than Amazon's.
    pub endpoint: Option<String>,
    /// Region of the bucket.
    pub region: Option<String>,
    /// Source of the credentials for the bucket.
    pub credentials: Credentials,
    /// Id of the access key.
    pub access_key_id: Option<String>,
    /// Secret of the access key.
    pub secret_access_key: Option<String>,
}

impl fmt::Debug for ArchiveConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("ArchiveConfig");
        fields.field("location", &self.location).field("format", &self.format).finish_non_exhaustive()
    }
}

impl ArchiveConfig {
    /// Name of the bucket and the prefix in it; `None` for a directory.
    pub(super) fn bucket(&self) -> Option<(&str, &str)> {
        let rest = self.location.strip_prefix("s3://")?;
        Some(rest.split_once('/').unwrap_or((rest, "")))
    }

    /// Checks that the keys fit together. Contacts nothing.
    ///
    /// # Errors
    /// The first invalid key, and why it is invalid.
    pub fn check(&self) -> Result<(), String> {
        self.fault().map_or(Ok(()), |why| Err(format!("ingest.archive: {why}")))
    }

    fn fault(&self) -> Option<&'static str> {
        let keys = [&self.access_key_id, &self.secret_access_key];
        let Some((bucket, _)) = self.bucket() else {
            if self.location.is_empty() || self.location.contains("://") {
                return Some("location must be a directory or s3://BUCKET/PREFIX");
            }
            if self.location.split('/').any(|part| part == "..") {
                return Some("location must not contain ..; give the absolute path");
            }
            let has_more = keys.iter().chain(&[&self.endpoint, &self.region]).any(|key| key.is_some());
            return (has_more || self.credentials != Credentials::Keys)
                .then_some("endpoint, region and credentials are only for a location s3://BUCKET");
        };
        let is_name = |text: &str| {
            !text.is_empty() && text.bytes().all(|b| b.is_ascii_alphanumeric() || b".-_".contains(&b))
        };
        let is_url = |text: &str| {
            reqwest::Url::parse(text).is_ok_and(|url| ["http", "https"].contains(&url.scheme()))
                && text.bytes().all(|b| b.is_ascii_graphic() && !b"@?#".contains(&b))
        };
        let is_key = |key: &Option<String>| {
            key.as_ref().is_some_and(|key| !key.is_empty() && key.bytes().all(|b| b.is_ascii_graphic()))
        };
        if !is_name(bucket) || !self.region.as_deref().is_none_or(is_name) {
            Some("the names of bucket and region have only letters, digits, '.', '-' and '_'")
        } else if !self.endpoint.as_deref().is_none_or(is_url) {
            Some("endpoint must be a URL such as https://s3.example.com, without user or query")
        } else if self.credentials == Credentials::Keys && !keys.into_iter().all(is_key) {
            Some(
                "a bucket needs access_key_id and secret_access_key, or credentials = \"environment\" or \
                 \"instance\"",
            )
        } else if self.credentials != Credentials::Keys && keys.iter().any(|key| key.is_some()) {
            Some("access_key_id and secret_access_key are only for credentials = \"keys\"")
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bucket_needs_explicit_credentials_and_the_secret_is_not_printed() {
        let keys = "access_key_id = 'id'\nsecret_access_key = 'hidden'";
        let read = |text: &str| toml::from_str::<ArchiveConfig>(text).unwrap();
        let good = read(&format!("location = 's3://b/p/q'\nendpoint = 'http://127.0.0.1:9'\n{keys}"));
        assert_eq!((good.check(), good.bucket()), (Ok(()), Some(("b", "p/q"))));
        assert!(!format!("{good:?}").contains("hidden"));
        for (text, says) in [
            ("format = 'parquet'".to_owned(), "location must be"),
            ("location = 'gs://b'".into(), "location must be"),
            ("location = '../a'".into(), "absolute path"),
            ("location = 's3://b'".into(), "a bucket needs access_key_id"),
            (format!("location = 's3://'\n{keys}"), "names of bucket"),
            (format!("location = 's3://b'\nendpoint = 'host:9000'\n{keys}"), "endpoint must be"),
            (format!("location = 's3://b'\ncredentials = 'environment'\n{keys}"), "only for credentials"),
            (format!("location = '/a'\n{keys}"), "only for a location"),
        ] {
            let error = read(&text).check().unwrap_err();
            assert!(error.contains(says), "{error}");
        }
    }
}
