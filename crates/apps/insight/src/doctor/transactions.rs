//! Finds transactions that have been unfinished for long. Readers wait at their first records.

use quipu_client::framework::leaders::NODE_WAIT;
use quipu_client::{Admin, Transaction, TransactionState};

use super::finding::{Finding, Place, Severity};
use super::groups::STUCK_AFTER_MS;
use crate::text::{duration, operand};

/// Age at which an unfinished transaction is more than a note. Flink keeps a transaction open from
/// one checkpoint to the next, which can take minutes. The alert `TransactionStuck` has this limit
/// too.
const AGE_MS_MAX: u64 = 600_000;

/// Lists the unfinished transactions, to name one in an explanation. After a failure the list is
/// empty, so it is no evidence that there are none.
pub async fn sample(admin: &Admin) -> Vec<Transaction> {
    try_sample(admin).await.unwrap_or_default()
}

/// Returns `None` if the transactions cannot be listed in time.
pub(super) async fn try_sample(admin: &Admin) -> Option<Vec<Transaction>> {
    tokio::time::timeout(NODE_WAIT, admin.list_transactions()).await.ok()?.ok()
}

pub(super) fn finding(transaction: &Transaction) -> Option<Finding> {
    if transaction.age_ms < STUCK_AFTER_MS {
        return None;
    }

    let advice = if transaction.state() == TransactionState::Open {
        format!(
            "readers of its partitions wait until it ends, or times out after {}. Restart its \
             producer if that has died. To discard its records, which a Flink job does not write \
             again: quipu transaction abort {}",
            duration(transaction.timeout_ms.into()),
            operand(&transaction.id)
        )
    } else {
        "its result cannot reach a partition or a group, so make their shards available again; \
         quipu transaction list names them"
            .to_owned()
    };

    let what = format!("is still {} after {}", transaction.state(), duration(transaction.age_ms));
    let place = Place::Transaction(transaction.id.clone());
    let severity =
        if transaction.age_ms >= AGE_MS_MAX { Severity::Warning } else { Severity::Note };
    Some(Finding::predicate(severity, "transaction-stuck", place, what, advice))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_transaction_is_a_finding_and_only_an_open_one_can_be_aborted() {
        let advice = |state: TransactionState, age_ms| {
            let it =
                Transaction { id: "a b".into(), state: state.into(), age_ms, ..<_>::default() };
            finding(&it).map(|it| it.advice)
        };
        assert_eq!(advice(TransactionState::Open, STUCK_AFTER_MS - 1), None);
        let severity = |age_ms| Some(finding(&Transaction { age_ms, ..<_>::default() })?.severity);
        let severities = [AGE_MS_MAX - 1, AGE_MS_MAX].map(severity);
        assert_eq!(severities, [Severity::Note, Severity::Warning].map(Some));
        assert!(
            advice(TransactionState::Open, AGE_MS_MAX)
                .unwrap()
                .ends_with("quipu transaction abort 'a b'")
        );
        assert!(!advice(TransactionState::Committing, AGE_MS_MAX).unwrap().contains("abort"));
    }
}
