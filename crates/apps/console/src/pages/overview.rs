//! The first page: whether the cluster is healthy, and what needs a person.

use std::time::Duration;

use maud::{Html, html};
use quipu_client::ClusterDescription;
use quipu_gateway::Result;
use quipu_insight::doctor::backups::OVERDUE_MS;
use quipu_insight::summary::Summary;
use quipu_insight::text;

use super::groups::{self, Course};
use crate::history::{self, Subject};
use crate::parts::{self, Tone, figure};
use crate::shown;
use crate::url::Url;
use crate::viewer::{Reply, Viewer};

/// The length of the lists.
const ITEMS_MAX: usize = 5;
/// After this time, the page shows the nodes and the last backup as unknown.
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) async fn page(viewer: &Viewer) -> Result<Reply> {
    let summary = groups::summary(viewer).await?;
    let may_inspect = viewer.session.may("inspect").await;
    let cluster = if may_inspect {
        cluster_figures(viewer).await
    } else {
        html! {}
    };

    let body = html! {
        (parts::header(None, "Overview", "quipu doctor", ""))
        @if may_inspect {
            // `silent` changes the URL when a node fails or returns, which makes the script reload
            // the findings immediately.
            div
                #findings
                data-src=(Url::new("/findings").with_all("silent", &summary.silent))
                data-every="15"
                data-lazy
            {
                (Tone::Note.notice(html! {
                    strong { "Checking the cluster…" }
                    p.muted { "Nodes, replicas, disks, clocks, groups and queues." }
                }))
            }
        } @else {
            (parts::incomplete_notice(&summary))
        }
        (totals(&summary, &cluster))
        (super::flows::counts::placeholder(&summary))
        @if summary.topics.is_empty() {
            (parts::empty(
                "topics",
                "No topics yet",
                "Create a topic and publish an event. It appears here within seconds.",
                "quipu topic create fees && quipu pub fees '{\"amount\":120}'",
            ))
        } @else {
            div.columns {
                @if summary.traffic.is_some() {
                    (history::section(viewer, Subject::Traffic).await?)
                }
                (dead_letters(&summary))
            }
            (group_lists(viewer, &summary).await?)
        }
    };
    Reply::live("Overview", body)
}

/// The nodes and the last backup. The findings report why they are unknown.
async fn cluster_figures(viewer: &Viewer) -> Html {
    let response = tokio::time::timeout(CLUSTER_TIMEOUT, Box::pin(viewer.admin.describe_cluster()));
    let Ok(Ok(cluster)) = response.await else {
        return html! {
            (figure("Nodes", shown::unknown(), ""))
            (figure("Last backup", shown::unknown(), ""))
        };
    };

    let count = cluster.nodes.len();
    let down_count = cluster.nodes.iter().filter(|node| !node.is_alive).count();
    let link = html! { a href="/nodes" { (count - down_count) " of " (count) } };
    let below = html! {
        @if down_count > 0 {
            (Tone::Broken.status(format!("{down_count} down")))
        } @else {
            "nodes up"
        }
    };
    html! {
        (figure("Nodes", link, below))
        (last_backup(viewer, &cluster))
    }
}

/// The groups that need attention most, and separately those that are idle.
async fn group_lists(viewer: &Viewer, summary: &Summary) -> Result<Html> {
    let (mut idle, mut active): (Vec<_>, Vec<_>) = groups::by_lag(summary)
        .into_iter()
        .partition(|(_, group)| groups::course(group) == Course::Idle);
    let idle_count = idle.len();
    idle.truncate(ITEMS_MAX);

    // An unknown lag is not a lag of 0.
    active.retain(|(_, group)| group.lag > 0 || groups::tone(group) != Tone::Good);
    let names = Vec::from_iter(active.into_iter().take(ITEMS_MAX).map(|(name, _)| name.clone()));
    let with_trends = Summary::named(viewer.client(), &[], &names).await?;

    Ok(html! {
        @if !names.is_empty() || idle_count == 0 {
            h2 {
                "Groups furthest behind"
                a href="/groups" { "All groups" }
            }
            @if names.is_empty() && !summary.groups.is_empty() {
                p.muted {
                    @if summary.has_all_groups {
                        "No group has unread records."
                    } @else {
                        "Some groups are unknown. The others have no unread records."
                    }
                }
            } @else {
                (groups::table(&with_trends, "TOPIC"))
            }
        }
        @if idle_count > 0 {
            h2 {
                "Idle groups"
                span.muted { "They have unread records, but no members and no new records." }
            }
            (groups::table_of("Idle groups", idle))
            @if idle_count > ITEMS_MAX {
                p.progress {
                    a href="/groups" {
                        "And " (shown::number(idle_count - ITEMS_MAX)) " more, at the end of all groups"
                    }
                }
            }
        }
    })
}

fn totals(summary: &Summary, cluster_figures: &Html) -> Html {
    let topics = || summary.topics.values();
    let is_complete = topics().all(|topic| topic.is_complete);
    let complete = |value: String| shown::if_known(is_complete, value);
    let lagging = || summary.groups.values().filter(|it| groups::tone(it) == Tone::Warning);
    let idle_count = lagging().filter(|it| groups::course(it) == Course::Idle).count();
    let behind_count = lagging().count() - idle_count;
    let open: u64 = topics().filter_map(|it| it.dead_letters).sum();
    let rate = if summary.topics.is_empty() {
        Some(0.0)
    } else {
        topics().filter_map(|topic| topic.rate).reduce(|a, b| a + b)
    };

    let topics_link = html! { a href="/topics" { (shown::number(summary.topics.len())) } };
    let partitions = shown::counted(topics().map(|it| it.partitions).sum::<u32>(), "partition");
    let records = complete(shown::number(topics().map(|it| it.records).sum::<u64>()));
    let size = complete(text::bytes(topics().map(|it| it.bytes).sum()));
    let written = match rate {
        Some(rate) => complete(shown::rate(rate)),
        None => shown::unknown(),
    };

    html! {
        div.figures.totals {
            (figure("Topics", topics_link, partitions))
            (figure("Records", records, size))
            (figure("Written", written, "records"))
            @if summary.has_all_groups {
                (figure(
                    "Groups",
                    html! { a href="/groups" { (shown::number(summary.groups.len())) } },
                    html! {
                        @if behind_count > 0 {
                            (Tone::Warning.status(format!("{behind_count} behind")))
                        } @else if idle_count > 0 {
                            (shown::number(idle_count)) " idle"
                        } @else if summary.is_complete() {
                            "none behind"
                        }
                    },
                ))
                (figure(
                    "Dead letters",
                    html! { a href="/dead-letters" { (complete(shown::number(open))) } },
                    html! { @if open > 0 { (Tone::Broken.status("open")) } @else { "open" } },
                ))
            } @else {
                (figure("Groups", shown::unknown(), ""))
                (figure("Dead letters", shown::unknown(), ""))
            }
            (cluster_figures)
        }
    }
}

fn last_backup(viewer: &Viewer, cluster: &ClusterDescription) -> Html {
    let Some(last_ms) = cluster.last_backup_ms else {
        let below = html! { @if !viewer.is_dev { (Tone::Warning.status("none to restore")) } };
        return figure("Last backup", "never", below);
    };
    let age = u64::try_from(cluster.time_ms.saturating_sub(last_ms)).unwrap_or(0);
    let below = html! {
        @if age > OVERDUE_MS {
            (Tone::Warning.status("overdue"))
        } @else {
            "ago"
        }
    };
    figure("Last backup", shown::age(age), below)
}

fn dead_letters(summary: &Summary) -> Html {
    let open = Vec::from_iter(
        super::dead_letters::topics(summary)
            .into_iter()
            .filter(|(_, open)| *open > 0)
            .take(ITEMS_MAX),
    );
    html! {
        @if !open.is_empty() {
            figure.chart {
                figcaption {
                    span.label { "Open dead letters" }
                    a href="/dead-letters" { "By error" }
                }
                ul.pairs {
                    @for (name, open) in open {
                        li {
                            (shown::link(&Url::dead_letters(name), name))
                            (Tone::Broken.status(shown::number(open)))
                        }
                    }
                }
            }
        }
    }
}
