//! The settings `archive.*`. Parsing does not contact the location.

use std::path::Path;
use std::time::Duration;

use super::layers::ConfigError;
use super::reader::Reader;

/// Where archived records are stored.
#[derive(Clone, Debug)]
pub struct ArchiveConfig {
    /// A prefix in an S3 bucket, or a shared directory.
    pub url: Option<String>,
    /// Memory for archived data.
    pub cache_bytes: usize,
    /// How often the owner token is renewed.
    pub check_interval: Duration,
}

impl ArchiveConfig {
    pub(super) fn parse(reader: &Reader<'_>) -> Result<Self, ConfigError> {
        let contradiction =
            |reason: &str| Err(ConfigError::Contradiction { reason: reason.into() });

        // The usual error would quote the secret of `s3://KEY:SECRET@BUCKET`.
        let text = reader.text("archive.url")?;
        if directory_of(&text).is_none() && text.contains('@') {
            return contradiction(
                "archive.url must not have credentials: set AWS_ACCESS_KEY_ID and \
                 AWS_SECRET_ACCESS_KEY",
            );
        }

        let data_dir = reader.text("node.data-dir")?;
        let url = reader.parse("archive.url", |text| parse_url(text, Path::new(&data_dir)))?;
        if url.is_none() && reader.boolean("audit.archive")? {
            return contradiction(
                "audit.archive is true, but there is no archive: set archive.url",
            );
        }

        Ok(Self {
            url,
            cache_bytes: usize::try_from(reader.bytes("archive.cache-bytes")?)
                .expect("the setting's bounds were checked"),
            check_interval: reader.duration("archive.check-interval")?,
        })
    }
}

fn parse_url(text: &str, data_dir: &Path) -> Result<Option<String>, String> {
    if text.is_empty() {
        return Ok(None);
    }

    match directory_of(text) {
        Some(directory) if directory.starts_with(data_dir) => {
            Err("it is inside node.data-dir; use a directory that all nodes share".to_owned())
        }
        None if !names_bucket(text) => {
            let reason = "expected s3://BUCKET/PREFIX or the absolute path of a shared directory; \
                          the address of an S3 server belongs in AWS_ENDPOINT_URL";
            Err(reason.to_owned())
        }
        Some(_) | None => Ok(Some(text.to_owned())),
    }
}

fn directory_of(url: &str) -> Option<&Path> {
    let path = Path::new(url.strip_prefix("file://").unwrap_or(url));
    path.is_absolute().then_some(path)
}

fn names_bucket(url: &str) -> bool {
    let Some(rest) = url.strip_prefix("s3://") else { return false };
    let bucket = rest.split('/').next().unwrap_or_default();
    !bucket.is_empty() && bucket.chars().all(|it| it.is_ascii_alphanumeric() || "._-".contains(it))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Layers;

    fn parse(flag: &str) -> Result<ArchiveConfig, ConfigError> {
        let layers = Layers::defaults().flags(["node.data-dir=/data", flag])?;
        ArchiveConfig::parse(&Reader { layers: &layers })
    }

    #[test]
    fn a_location_is_a_bucket_or_a_shared_directory() {
        for url in ["s3://acme", "s3://acme/a/b", "/data-archive", "file:///mnt/a@b"] {
            assert_eq!(parse(&format!("archive.url={url}")).unwrap().url.as_deref(), Some(url));
        }

        for (flag, remedy) in [
            ("archive.url=archive", "absolute path"),
            ("archive.url=gs://acme", "s3://BUCKET/PREFIX"),
            ("archive.url=s3://", "s3://BUCKET/PREFIX"),
            ("archive.url=s3://minio:9000/acme", "AWS_ENDPOINT_URL"),
            ("archive.url=s3://key:hunter2@acme", "AWS_SECRET_ACCESS_KEY"),
            ("archive.url=/data/archive", "all nodes share"),
            ("audit.archive=true", "set archive.url"),
        ] {
            let error = parse(flag).unwrap_err().to_string();
            assert!(error.contains(remedy) && !error.contains("hunter2"), "{error}");
        }
    }
}
