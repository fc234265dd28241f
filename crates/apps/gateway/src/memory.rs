//! One memory budget for the large bodies of requests and responses.

use std::sync::Arc;

use axum::body::Body;
use axum::http::StatusCode;
use bytes::Bytes;
use futures::StreamExt;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::error_map::ApiError;
use crate::limits::{BODY_BYTES_MAX, BODY_WAIT, MEMORY_BYTES, SMALL_BODY_BYTES_MAX};

/// The budget, with one permit per byte.
pub(crate) struct Memory(Arc<Semaphore>);

/// A body and its reservation, which are released together.
#[derive(Default)]
struct Reserved {
    bytes: Vec<u8>,
    permit: Option<OwnedSemaphorePermit>,
}

impl AsRef<[u8]> for Reserved {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Memory {
    pub(crate) fn new() -> Self {
        Self(Arc::new(Semaphore::new(MEMORY_BYTES)))
    }

    /// Reads the body of a request. Memory is reserved as the bytes arrive, so a declared length
    /// reserves nothing.
    pub(crate) async fn read(&self, body: Body) -> Result<Bytes, ApiError> {
        let reading = tokio::time::timeout(BODY_WAIT, self.collect(body, BODY_BYTES_MAX));
        reading.await.unwrap_or_else(|_| {
            let message = format!("the body did not arrive within {} s", BODY_WAIT.as_secs());
            Err(ApiError::of_status(StatusCode::REQUEST_TIMEOUT, message))
        })
    }

    /// Reserves memory for the body of a response until it is written.
    pub(crate) async fn hold(&self, body: Body) -> Result<Body, ApiError> {
        self.collect(body, MEMORY_BYTES).await.map(Body::from)
    }

    /// Reads a rejected body to its end too. Closing a connection with unread input would reset it,
    /// and the client might never read the response.
    async fn collect(&self, body: Body, limit: usize) -> Result<Bytes, ApiError> {
        let (mut chunks, mut collected) = (body.into_data_stream(), Ok(Reserved::default()));
        while let Some(chunk) = chunks.next().await {
            let chunk = chunk.map_err(|error| {
                let message = format!("the body is incomplete: {error}");
                ApiError::of_status(StatusCode::BAD_REQUEST, message)
            })?;
            collected = collected.and_then(|body| self.append(body, &chunk, limit));
        }
        collected.map(Bytes::from_owner)
    }

    fn append(&self, mut body: Reserved, chunk: &[u8], limit: usize) -> Result<Reserved, ApiError> {
        let size = body.bytes.len() + chunk.len();
        if size > limit {
            let message = format!(
                "the body has more than {limit} bytes: move parts of the schema to other subjects, \
                 and refer to them"
            );
            return Err(ApiError::of_status(StatusCode::PAYLOAD_TOO_LARGE, message));
        }
        if size > SMALL_BODY_BYTES_MAX {
            let held = body.permit.as_ref().map_or(0, OwnedSemaphorePermit::num_permits);
            let missing = u32::try_from(size - held).unwrap_or(u32::MAX);
            let mut permit = Arc::clone(&self.0).try_acquire_many_owned(missing).map_err(|_| {
                let message = "too many large requests and responses are in progress: retry later";
                ApiError::of_status(StatusCode::SERVICE_UNAVAILABLE, message)
            })?;
            if let Some(earlier) = body.permit.take() {
                permit.merge(earlier);
            }
            body.permit = Some(permit);
        }
        body.bytes.extend_from_slice(chunk);
        Ok(body)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn large_bodies_share_a_budget_and_never_block_small_ones() {
        let memory = Memory::new();
        let read = async |size: usize| {
            memory.read(Body::from(vec![b' '; size])).await.map_err(|error| error.code)
        };
        assert_eq!(read(BODY_BYTES_MAX + 1).await, Err(413));
        let mut held = Vec::new();
        for _ in 0..MEMORY_BYTES / BODY_BYTES_MAX {
            held.push(read(BODY_BYTES_MAX).await.unwrap());
        }
        assert_eq!(read(SMALL_BODY_BYTES_MAX + 1).await, Err(503));
        assert!(read(SMALL_BODY_BYTES_MAX).await.is_ok());
        held.pop();
        assert!(read(BODY_BYTES_MAX).await.is_ok());
    }
}
