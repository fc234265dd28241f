//! Administration of transactions.

use quipu_proto::v1;

use super::groups::Coverage;
use super::{Admin, Transaction};
use crate::Result;

impl Admin {
    /// The unfinished transactions that the caller may see, sorted by transactional id. Nodes are
    /// queried as in [`Self::list_groups`].
    ///
    /// # Errors
    /// As for [`Self::list_groups`].
    pub async fn list_transactions(&self) -> Result<Vec<Transaction>> {
        let responses = self
            .query_coordinators(v1::ListTransactionsRequest {}, |response| Coverage {
                covered_shards: &response.shards,
                required_shards: &response.coordinator_shards,
            })
            .await?;
        let mut transactions: Vec<_> =
            responses.into_iter().flat_map(|it| it.transactions).collect();
        // A deposed coordinator may still list an earlier transaction of an id, so keep only the
        // transaction with the highest number for each id.
        transactions.sort_by(|a, b| a.id.cmp(&b.id).then(b.number.cmp(&a.number)));
        transactions.dedup_by(|later, first| later.id == first.id);
        Ok(transactions)
    }

    /// Aborts the open transaction of a transactional id, as its timeout would. Readers that it
    /// delayed continue, and its producer gets an error.
    ///
    /// # Errors
    /// `UNKNOWN_PRODUCER` for an unknown id, `WRONG_TRANSACTION_STATE` if no transaction is open.
    pub async fn abort_transaction(&self, id: &str) -> Result<()> {
        let action = format!("abort the transaction of {id:?}");
        let request =
            v1::AbortTransactionRequest { transactional_id: id.to_owned(), timeout_ms: 0 };
        self.shared.call(action, request).await.map(|_| ())
    }
}
