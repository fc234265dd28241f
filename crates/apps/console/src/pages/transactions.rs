//! The unfinished transactions, at whose first records readers wait.

use std::cmp::Reverse;

use maud::{Markup, html};
use quipu_client::{GroupPartition, Transaction};
use quipu_gateway::Result;
use quipu_insight::doctor::groups::STUCK_AFTER_MS;
use quipu_insight::doctor::transactions::sample;
use quipu_insight::groups::name;

use crate::parts::{self, row};
use crate::shown;
use crate::url::Url;
use crate::viewer::{Reply, Viewer};

/// How many topics and groups a row names.
const PARTICIPANTS_SHOWN: usize = 4;

pub(crate) async fn page(viewer: &Viewer) -> Result<Reply> {
    let mut all = viewer.admin.list_transactions().await?;
    all.sort_by_key(|it| Reverse(it.age_ms));
    let pager = parts::paged(viewer, &mut all)?;

    let mut rows = Vec::new();
    for it in &all {
        let abort = Url::new("/transactions").join(&it.id).join("abort");
        let needs = [format!("reset:{}", it.id)];
        let button = html! {
            @if it.state == "open" {
                (viewer.button("Abort", "quiet", &abort, &needs).await)
            }
        };
        let age = shown::age(it.age_ms);
        let timeout = shown::age(it.timeout_ms.into());
        rows.push(row![it.id, it.state, age, timeout, participants(it), button]);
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
            (parts::empty("groups", "No unfinished transactions", about, ""))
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

pub(crate) fn participants(it: &Transaction) -> Markup {
    let topics = it.topics.iter().map(|it| {
        html! {
            (shown::topic(&it.topic)) " (" (shown::counted(it.partitions.len(), "partition")) ")"
        }
    });
    let groups = it.groups.iter().map(|it| html! { "group " (shown::group(it)) });
    let more = (it.topics.len() + it.groups.len()).saturating_sub(PARTICIPANTS_SHOWN);

    html! {
        (shown::list(topics.chain(groups).take(PARTICIPANTS_SHOWN)))
        @if more > 0 { ", and " (more) " more" }
    }
}

/// The oldest transaction in a partition, if it is old enough to explain a group's lag there.
pub(super) async fn as_cause(viewer: &Viewer, behind: &GroupPartition) -> Option<Markup> {
    let delays = |it: &Transaction| {
        let mut topics = it.topics.iter().filter(|it| it.topic == behind.topic);
        it.age_ms >= STUCK_AFTER_MS && topics.any(|it| it.partitions.contains(&behind.partition))
    };
    let it = sample(&viewer.admin).await.into_iter().filter(delays).max_by_key(|it| it.age_ms)?;

    Some(html! {
        strong {
            "The transaction " (shown::link(&Url::new("/transactions"), &it.id)) " is still "
            (it.state) " after " (shown::age(it.age_ms))
        }
        p.muted {
            "Until it ends, consumers receive nothing after its first record in " (name(behind)) "."
        }
    })
}
