//! Erasure: removes the records of some keys from every replica.

use bytes::Bytes;
use quipu_proto::v1;
pub use quipu_proto::v1::{ErasedReplica, ErasingNode, ErasureReceipt};

use super::Admin;
use crate::{Error, Result};

/// The keys to erase, and where.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewErasure {
    /// 1 to 1,000 keys.
    pub keys: Vec<Bytes>,
    /// The topics in which to erase: names, aliases, or patterns with `*`. The erasure also covers
    /// their dead-letter topics and snapshots.
    pub topics: Vec<String>,
    /// A reference for the receipt and the audit log.
    pub ticket: Option<String>,
    /// Only checks the request, and returns its topics.
    pub validate_only: bool,
}

impl Admin {
    /// Starts an erasure, which cannot be cancelled. It is complete once [`Self::erasure`] returns
    /// a receipt with `completed_ms`.
    ///
    /// # Errors
    /// `INVALID_ERASURE`, `UNKNOWN_TOPIC`, `ERASURE_IN_PROGRESS`.
    pub async fn start_erasure(&self, erasure: NewErasure) -> Result<ErasureReceipt> {
        let NewErasure { keys, topics, ticket, validate_only } = erasure;
        let salt = Bytes::copy_from_slice(uuid::Uuid::new_v4().as_bytes());
        let request =
            v1::StartErasureRequest { keys, topics, ticket, salt, validate_only, timeout_ms: 0 };
        require_receipt(self.shared.call("start an erasure", request).await?.erasure)
    }

    /// The progress of an erasure, or its receipt.
    ///
    /// # Errors
    /// `UNKNOWN_ERASURE`.
    pub async fn erasure(&self, id: u64) -> Result<ErasureReceipt> {
        let request = v1::DescribeErasuresRequest { id: Some(id) };
        require_receipt(self.shared.call("describe an erasure", request).await?.erasures.pop())
    }

    /// The last erasures, oldest first, without their replicas.
    ///
    /// # Errors
    /// If no server responds.
    pub async fn list_erasures(&self) -> Result<Vec<ErasureReceipt>> {
        let request = v1::DescribeErasuresRequest { id: None };
        Ok(self.shared.call("list erasures", request).await?.erasures)
    }
}

fn require_receipt(receipt: Option<ErasureReceipt>) -> Result<ErasureReceipt> {
    receipt.ok_or_else(|| Error::invalid("the response has no erasure"))
}
