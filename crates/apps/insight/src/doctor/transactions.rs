//! Finds transactions that have been unfinished for long. Readers wait at their first records.

use quipu_client::framework::leaders::NODE_WAIT;
use quipu_client::{Admin, Transaction};

use super::finding::{Finding, Place, Severity};
use super::groups::STUCK_AFTER_MS;
use crate::text::{duration, quoted};

/// Flink keeps a transaction open from one checkpoint to the next, which can take minutes. A younger
/// one is therefore only a note. The alert `TransactionStuck` has this limit too.
const AGE_MS_MAX: u64 = 600_000;

/// Returns none after a failure, because other findings report an outage.
pub async fn sample(admin: &Admin) -> Vec<Transaction> {
    let listed = tokio::time::timeout(NODE_WAIT, admin.list_transactions()).await;
    listed.ok().and_then(Result::ok).unwrap_or_default()
}

pub(super) fn finding(it: &Transaction) -> Option<Finding> {
    let advice = if it.state == "open" {
        format!(
            "readers of its partitions wait until it ends, or times out after {}. Restart its \
             producer if that has died. To discard its records, which a Flink job does not write \
             again: quipu transaction abort {}",
            duration(it.timeout_ms.into()),
            quoted(&it.id)
        )
    } else {
        "its result cannot reach a partition or a group, so make their shards available again; \
         quipu transaction list names them"
            .to_owned()
    };

    let what = format!("is still {} after {}", it.state, duration(it.age_ms));
    let place = Place::Transaction(it.id.clone());
    let severity = if it.age_ms >= AGE_MS_MAX { Severity::Warning } else { Severity::Note };
    (it.age_ms >= STUCK_AFTER_MS)
        .then(|| Finding::predicate(severity, "transaction-stuck", place, what, advice))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_transaction_is_a_finding_and_only_an_open_one_can_be_aborted() {
        let advice = |state: &str, age_ms| {
            let it =
                Transaction { id: "a b".into(), state: state.into(), age_ms, ..<_>::default() };
            finding(&it).map(|it| it.advice)
        };
        assert_eq!(advice("open", STUCK_AFTER_MS - 1), None);
        let severity = |age_ms| Some(finding(&Transaction { age_ms, ..<_>::default() })?.severity);
        let severities = [AGE_MS_MAX - 1, AGE_MS_MAX].map(severity);
        assert_eq!(severities, [Severity::Note, Severity::Warning].map(Some));
        assert!(advice("open", AGE_MS_MAX).unwrap().ends_with("quipu transaction abort 'a b'"));
        assert!(!advice("committing", AGE_MS_MAX).unwrap().contains("abort"));
    }
}
