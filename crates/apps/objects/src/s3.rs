//! A prefix in an S3 bucket as a location.

use std::sync::Arc;
use std::time::Duration;

use futures::TryStreamExt;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key};
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{BackoffConfig, ClientConfigKey, ObjectStore, RetryConfig};

use crate::{Error, ErrorKind};

/// Timeout of one request to S3. The default of `object_store`, 30 s, would fail four concurrent
/// uploads of 64 MiB on a link below 70 Mbit/s.
const REQUEST_TIMEOUT: &str = "5m";
/// Timeout of the request that checks a location when it is opened. It is short, because the
/// request is small and a user waits for it.
const OPEN_TIMEOUT: Duration = Duration::from_secs(30);
/// How long an unused connection is kept. The default, 90 s, would hold the many connections that a
/// slow bucket causes for minutes. Servers may also close a connection much earlier, and a request
/// that is sent at that moment fails.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) async fn open(location: &str) -> Result<Arc<dyn ObjectStore>, Error> {
    let invalid = |why: String| Error::invalid(location, &why);
    let rest = location.trim_start_matches("s3://");
    let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
    if !is_bucket_name(bucket) {
        let why = "a bucket's name has only letters, digits, `.`, `_` and `-`; set credentials \
                   with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, and a server with \
                   AWS_ENDPOINT_URL";
        // Do not quote the location, which may have the form `s3://KEY:SECRET@BUCKET`.
        return Err(Error::invalid("s3://…", why));
    }

    let prefix = Path::parse(prefix).map_err(|cause| invalid(cause.to_string()))?;
    let builder = from_environment().map_err(invalid)?.with_bucket_name(bucket);
    let has_key = builder.get_config_value(&Key::AccessKeyId).is_some();
    let store =
        builder.build().map_err(|cause| invalid(format!("{cause}; check the AWS_* variables")))?;
    let store = PrefixStore::new(store, prefix);

    let mut listing = store.list(None);
    let error = match tokio::time::timeout(OPEN_TIMEOUT, listing.try_next()).await {
        Ok(Ok(_)) => return Ok(Arc::new(store)),
        Ok(Err(cause)) => Error::of("open", location, &cause),
        Err(_) => {
            let why = format!("no response in {OPEN_TIMEOUT:?}; check AWS_ENDPOINT_URL");
            Error::new(ErrorKind::Unavailable, "open", location, &why)
        }
    };

    if error.is_not_found() {
        let why = "the server has no such bucket; check its name and AWS_ENDPOINT_URL";
        return Err(Error::new(ErrorKind::NoLocation, "open", location, why));
    }

    if has_key {
        return Err(error);
    }
    // Without an access key, `object_store` queries the cloud's metadata service, and its error
    // mentions only that service. Point out the likely cause.
    Err(error.with_advice(
        "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, unless this machine has a role; \
         AWS profiles (AWS_PROFILE, ~/.aws) are not read",
    ))
}

fn is_bucket_name(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|it| it.is_ascii_alphanumeric() || "._-".contains(it))
}

fn from_environment() -> Result<AmazonS3Builder, String> {
    let backoff = BackoffConfig {
        init_backoff: Duration::from_millis(500),
        max_backoff: Duration::from_secs(2),
        base: 2.0,
    };
    let retry = RetryConfig { backoff, max_retries: 8, retry_timeout: Duration::from_secs(180) };
    let mut builder = AmazonS3Builder::from_env().with_retry(retry);
    if std::env::var_os("AWS_TIMEOUT").is_none() {
        builder = builder.with_config(Key::Client(ClientConfigKey::Timeout), REQUEST_TIMEOUT);
    }
    if std::env::var_os("AWS_POOL_IDLE_TIMEOUT").is_none() {
        let timeout = format!("{}s", IDLE_TIMEOUT.as_secs());
        builder = builder.with_config(Key::Client(ClientConfigKey::PoolIdleTimeout), timeout);
    }

    // A value from a file or a Kubernetes Secret often ends in a line break.
    for key in [Key::AccessKeyId, Key::SecretAccessKey, Key::Token, Key::Region, Key::Endpoint] {
        if builder.get_config_value(&key).is_some_and(|value| value.contains(char::is_control)) {
            let name = key.as_ref().to_uppercase();
            return Err(format!("{name} contains a line break or a control character; remove it"));
        }
    }

    let endpoint =
        [Key::S3Endpoint, Key::Endpoint].iter().find_map(|key| builder.get_config_value(key));
    let Some(url) = endpoint else { return Ok(builder) };
    if url.starts_with("https://") {
        Ok(builder)
    } else if url.starts_with("http://") {
        // As in the AWS command line, an `http://` endpoint allows plain HTTP without a further
        // setting.
        Ok(builder.with_allow_http(true))
    } else {
        Err(format!("AWS_ENDPOINT_URL is {url:?}, but must start with https:// or http://"))
    }
}

#[cfg(test)]
mod tests {
    use object_store::ObjectStoreExt;
    use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    /// Responds to one request without a body, and keeps the connection open.
    async fn respond_once(listener: &TcpListener) -> BufReader<TcpStream> {
        let mut connection = BufReader::new(listener.accept().await.unwrap().0);
        let mut request = String::new();
        while !request.ends_with("\r\n\r\n") {
            assert!(connection.read_line(&mut request).await.unwrap() > 0, "{request}");
        }
        connection.write_all(b"HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\n\r\n").await.unwrap();
        connection
    }

    #[tokio::test]
    async fn an_unused_connection_is_closed() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let store = from_environment()
            .unwrap()
            .with_endpoint(format!("http://{}", listener.local_addr().unwrap()))
            .with_allow_http(true)
            .with_skip_signature(true)
            .with_bucket_name("bucket")
            .build()
            .unwrap();

        let path = Path::from("object");
        let (head, mut connection) = tokio::join!(store.head(&path), respond_once(&listener));
        assert!(matches!(head, Err(object_store::Error::NotFound { .. })), "{head:?}");

        // This is far above our timeout, and below the default of the HTTP client.
        let end = tokio::time::timeout(Duration::from_mins(1), connection.read_u8()).await;
        let end = end.expect("the client has kept the connection");
        assert_eq!(end.unwrap_err().kind(), std::io::ErrorKind::UnexpectedEof);
    }
}
