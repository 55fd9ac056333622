//! The table `[ingest.archive]` of a gateway's own file: the location and the format of the archive.

use serde::{Deserialize, Serialize};
use std::fmt;
use strandline_bucket::BucketConfig;

pub use strandline_bucket::Credentials;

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
    /// The way to the directory or bucket.
    pub(super) fn bucket(&self) -> BucketConfig {
        let ArchiveConfig {
            location, endpoint, region, credentials, access_key_id, secret_access_key, ..
        } = self.clone();
        BucketConfig { location, endpoint, region, credentials, access_key_id, secret_access_key }
    }

    /// Checks that the keys fit together. Contacts nothing.
    ///
    /// # Errors
    /// The first invalid key, and why it is invalid.
    pub fn check(&self) -> Result<(), String> {
        if self.location.is_empty() || self.location.contains("://") && !self.location.starts_with("s3://") {
            return Err("ingest.archive: location must be a directory or s3://BUCKET/PREFIX".to_owned());
        }
        self.bucket().check().map_err(|why| format!("ingest.archive: {why}"))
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
        assert_eq!(good.check(), Ok(()));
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
