//! Memory budgets for the large bodies of requests and responses.

use std::sync::Arc;

use axum::body::Body;
use axum::http::StatusCode;
use bytes::Bytes;
use futures::StreamExt;
use quipu_client::ErrorCode;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::limits::{BODY_BYTES_MAX, BODY_TIMEOUT, SMALL_BODY_BYTES_MAX};
use crate::problem::{Problem, Result};

/// Nested budgets, the outermost first. Each has one permit per byte.
#[derive(Clone, Debug, Default)]
pub(crate) struct Memory(Vec<Arc<Semaphore>>);

/// A body and its reservation, which are released together.
#[derive(Default)]
pub(crate) struct Reserved {
    pub(crate) bytes: Vec<u8>,
    /// One for each budget.
    permits: Vec<OwnedSemaphorePermit>,
}

impl AsRef<[u8]> for Reserved {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Memory {
    /// A budget that also counts towards this one.
    pub(crate) fn part(&self, bytes: usize) -> Self {
        Self([&self.0[..], &[Arc::new(Semaphore::new(bytes))]].concat())
    }

    /// Reads the body of a request. Memory is reserved as the bytes arrive, so a declared length
    /// reserves nothing. `remedy` is the advice for a body that is too large.
    pub(crate) async fn read(&self, body: Body, remedy: &str) -> Result<Bytes> {
        let reading = tokio::time::timeout(BODY_TIMEOUT, self.collect(body, Some(remedy)));
        reading.await.unwrap_or_else(|_| {
            let message = format!("the body did not arrive within {} s", BODY_TIMEOUT.as_secs());
            Err(Problem::new(ErrorCode::DeadlineExceeded, message)
                .status(StatusCode::REQUEST_TIMEOUT))
        })
    }

    /// Reserves memory for the body of a response until it is written.
    pub(crate) async fn hold(&self, body: Body) -> Result<Bytes> {
        self.collect(body, None).await
    }

    /// Reads a rejected body to its end too. Closing a connection with unread input would reset it,
    /// and the client might never read the response.
    async fn collect(&self, body: Body, remedy: Option<&str>) -> Result<Bytes> {
        let mut chunks = body.into_data_stream();
        let mut collected = Ok(Reserved::default());
        while let Some(chunk) = chunks.next().await {
            let chunk = chunk.map_err(|error| {
                Problem::new(ErrorCode::Malformed, format!("the body is incomplete: {error}"))
            })?;
            collected = collected.and_then(|body| self.append(body, &chunk, remedy));
        }
        collected.map(Bytes::from_owner)
    }

    /// Adds a chunk to a body, and reserves its memory. For a request, `remedy` is the advice in
    /// the error for a body above [`BODY_BYTES_MAX`]. For a response it is `None`, and that limit
    /// does not apply.
    pub(crate) fn append(
        &self,
        mut body: Reserved,
        chunk: &[u8],
        remedy: Option<&str>,
    ) -> Result<Reserved> {
        let total_bytes = body.bytes.len() + chunk.len();
        if let Some(remedy) = remedy
            && total_bytes > BODY_BYTES_MAX
        {
            let message = format!("the body has more than {BODY_BYTES_MAX} bytes: {remedy}");
            return Err(Problem::new(ErrorCode::RequestTooLarge, message)
                .with("field", "body")
                .with("limit", BODY_BYTES_MAX));
        }

        if total_bytes > SMALL_BODY_BYTES_MAX {
            for (index, budget) in self.0.iter().enumerate() {
                let reserved_bytes =
                    body.permits.get(index).map_or(0, OwnedSemaphorePermit::num_permits);
                let missing_bytes = u32::try_from(total_bytes - reserved_bytes).unwrap_or(u32::MAX);
                let permit =
                    Arc::clone(budget).try_acquire_many_owned(missing_bytes).map_err(|_| {
                        let message =
                            "too many large requests and responses are in progress: retry later";
                        Problem::new(ErrorCode::Overloaded, message)
                    })?;
                match body.permits.get_mut(index) {
                    Some(earlier) => earlier.merge(permit),
                    None => body.permits.push(permit),
                }
            }
        }

        body.bytes.extend_from_slice(chunk);
        Ok(body)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::MEMORY_BYTES;

    #[tokio::test]
    async fn large_bodies_share_a_budget_and_never_block_small_ones() {
        let memory = Memory::default().part(MEMORY_BYTES).part(2 * MEMORY_BYTES);
        let read = async |size: usize| {
            memory
                .read(Body::from(vec![b' '; size]), "")
                .await
                .map_err(|error| error.status.as_u16())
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
