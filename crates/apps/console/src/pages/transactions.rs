//! The unfinished transactions, at whose first records readers wait.

use std::cmp::Reverse;

use maud::{Html, html};
use quipu_client::{GroupPartition, Transaction, TransactionState};
use quipu_gateway::Result;
use quipu_insight::doctor::groups::STUCK_AFTER_MS;
use quipu_insight::doctor::transactions::sample;
use quipu_insight::groups::name;

use crate::parts::{self, row};
use crate::shown;
use crate::url::Url;
use crate::viewer::{Reply, Style, Viewer};

/// How many topics and groups a row names.
const PARTICIPANTS_SHOWN: usize = 4;

pub(crate) async fn page(viewer: &Viewer) -> Result<Reply> {
    let mut transactions = viewer.admin.list_transactions().await?;
    transactions.sort_by_key(|it| Reverse(it.age_ms));
    let pager = parts::keep_page(viewer, &mut transactions)?;

    let mut rows = Vec::new();
    for transaction in &transactions {
        let abort = Url::new("/transactions").join(&transaction.id).join("abort");
        let needs = [format!("reset:{}", transaction.id)];
        let button = html! {
            @if transaction.state() == TransactionState::Open {
                (viewer.button("Abort", Style::Quiet, &abort, &needs).await)
            }
        };
        let age = shown::age(transaction.age_ms);
        let timeout = shown::age(transaction.timeout_ms.into());
        rows.push(row![
            transaction.id,
            transaction.state(),
            age,
            timeout,
            participants(transaction),
            button
        ]);
    }

    let columns = [
        "Transactional id|mono",
        "State|s",
        "Age|num s",
        "Timeout|num s wide",
        "Partitions and groups|lines",
        "Action|num s",
    ];
    let about = "Readers of a partition wait at the first record of an unfinished transaction.";
    let body = html! {
        (parts::header(None, "Transactions", "quipu transaction list", ""))
        @if rows.is_empty() {
            @let text = format!("{about} Those that you may see appear here.");
            (parts::empty("groups", "No unfinished transactions", &text, ""))
        } @else {
            div.tools {
                span.muted { (about) }
            }
            (parts::table("Transactions", &columns, rows))
            (pager)
        }
    };
    Reply::live("Transactions", body)
}

pub(crate) fn participants(transaction: &Transaction) -> Html {
    let topics = transaction.topics.iter().map(|entry| {
        html! {
            (shown::topic(&entry.topic))
            " (" (shown::counted(entry.partitions.len(), "partition")) ")"
        }
    });
    let groups = transaction.groups.iter().map(|name| html! { "group " (shown::group(name)) });
    let omitted_count =
        (transaction.topics.len() + transaction.groups.len()).saturating_sub(PARTICIPANTS_SHOWN);

    html! {
        (shown::list(topics.chain(groups).take(PARTICIPANTS_SHOWN)))
        @if omitted_count > 0 { ", and " (omitted_count) " more" }
    }
}

fn includes(transaction: &Transaction, partition: &GroupPartition) -> bool {
    transaction.topics.iter().any(|entry| {
        entry.topic == partition.topic && entry.partitions.contains(&partition.partition)
    })
}

/// The oldest transaction in a partition, if it is old enough to explain a group's lag there.
pub(super) async fn as_cause(viewer: &Viewer, partition: &GroupPartition) -> Option<Html> {
    let oldest = sample(&viewer.admin)
        .await
        .into_iter()
        .filter(|it| it.age_ms >= STUCK_AFTER_MS && includes(it, partition))
        .max_by_key(|it| it.age_ms)?;

    Some(html! {
        strong {
            "The transaction " (shown::link(&Url::new("/transactions"), &oldest.id)) " is still "
            (oldest.state()) " after " (shown::age(oldest.age_ms))
        }
        p.muted {
            "Until it ends, consumers receive nothing after its first record in "
            (name(partition)) "."
        }
    })
}
