//! The first page: whether the cluster is healthy, and what needs a person.

use std::time::Duration;

use maud::{Markup, html};
use quipu_client::ClusterDescription;
use quipu_gateway::Result;
use quipu_insight::doctor::backups::OVERDUE_MS;
use quipu_insight::doctor::cluster::{self, Sample};
use quipu_insight::doctor::finding::{Finding, Phrasing, Place, Severity};
use quipu_insight::doctor::flows;
use quipu_insight::doctor::queues::KINDS as QUEUE_KINDS;
use quipu_insight::doctor::views::Observer;
use quipu_insight::summary::{GroupFigures, Summary};
use quipu_insight::text;
use quipu_types::named;

use super::groups;
use crate::parts::{self, Tone, figure};
use crate::url::Url;
use crate::viewer::{Reply, Viewer};
use crate::{chart, shown};

/// The length of the lists, and the number of groups that are diagnosed.
const ITEMS_MAX: usize = 5;
/// The time between the two samples of a diagnosis.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// After this time, the page is shown without the age of the last backup.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) async fn page(viewer: &Viewer) -> Result<Reply> {
    let summary = Summary::all(viewer.client()).await?;
    let lagging_groups = Summary::named(viewer.client(), &[], &furthest_behind(&summary)).await?;
    let may_inspect = viewer.session.may("inspect").await;
    let cluster = if may_inspect { describe_cluster(viewer).await } else { None };

    let title_suffix = if summary.silent.is_empty() {
        String::new()
    } else {
        format!(", without {}", named("node", &summary.silent))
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
        (totals(&summary, cluster.as_ref()))
        @if summary.topics.is_empty() {
            (parts::empty(
                "topics",
                "No topics yet",
                "Create a topic and publish an event. It appears here within seconds.",
                "quipu topic create fees && quipu pub fees '{\"amount\":120}'",
            ))
        } @else {
            div.columns {
                @if let Some(traffic) = &summary.traffic {
                    (chart::chart(
                        &format!("Traffic in{title_suffix}"),
                        &traffic.ins,
                        traffic.bytes_in,
                        shown::byte_rate,
                    ))
                    (chart::chart(
                        &format!("Traffic out{title_suffix}"),
                        &traffic.outs,
                        traffic.bytes_out,
                        shown::byte_rate,
                    ))
                }
                (dead_letters(&summary))
            }
            h2 {
                "Groups furthest behind"
                a href="/groups" { "All groups" }
            }
            (groups::table(&lagging_groups, "TOPIC"))
        }
    };
    Reply::live("Overview", body)
}

/// Returns `None` after a failure, which the findings report.
async fn describe_cluster(viewer: &Viewer) -> Option<ClusterDescription> {
    match Box::pin(tokio::time::timeout(BACKUP_TIMEOUT, viewer.admin.describe_cluster())).await {
        Ok(Ok(cluster)) => Some(cluster),
        _ => None,
    }
}

fn furthest_behind(summary: &Summary) -> Vec<String> {
    groups::by_lag(summary).into_iter().take(ITEMS_MAX).map(|(name, _)| name.clone()).collect()
}

fn totals(summary: &Summary, cluster: Option<&ClusterDescription>) -> Markup {
    let topics = || summary.topics.values();
    let is_complete = topics().all(|topic| topic.is_complete);
    let complete = |value: String| shown::if_known(is_complete, value);
    let behind_count =
        summary.groups.values().filter(|it| groups::tone(it) == Tone::Warning).count();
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
            @if let Some(cluster) = cluster { (last_backup(cluster)) }
        }
    }
}

fn last_backup(cluster: &ClusterDescription) -> Markup {
    let Some(last_ms) = cluster.last_backup_ms else { return figure("Last backup", "never", "") };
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

fn dead_letters(summary: &Summary) -> Markup {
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

/// The findings of `quipu doctor`. Only the groups furthest behind are examined, so that the cost
/// does not grow with the cluster.
pub(crate) async fn findings(viewer: &Viewer) -> Result<Reply> {
    let names = furthest_behind(&Summary::all(viewer.client()).await?);
    let sample = async |delay| {
        tokio::time::sleep(delay).await;
        Sample::take(&viewer.admin, Observer::Console, Some(names.as_slice())).await
    };
    let (first, second) =
        futures::try_join!(Box::pin(sample(Duration::ZERO)), Box::pin(sample(SAMPLE_INTERVAL)))?;

    let mut findings = cluster::findings(&first, &second);
    // The two samples are too close in time to show whether a lag grows. Replace their findings
    // about lag with findings from the last minute of the summary.
    findings.retain(|it| !["group-stuck", "group-without-members"].contains(&it.kind));
    if second.views.has_majority() {
        let summary = Summary::named(viewer.client(), &[], &names).await?;
        findings.extend(
            groups::by_lag(&summary).into_iter().filter_map(|(name, it)| lag_finding(name, it)),
        );
    }
    findings.extend(super::flows::findings(viewer, flows::names(&second.queues)).await);

    findings.sort_by_key(|it| it.severity);
    for kind in QUEUE_KINDS {
        truncate_kind(&mut findings, kind);
    }

    let worst = findings.first().filter(|it| it.severity != Severity::Note);
    let others = if worst.is_some() { &findings[1..] } else { &findings[..] };
    Ok(Reply::Part(html! {
        @if let Some(worst) = worst {
            (finding(worst))
        } @else {
            (Tone::Good.notice(html! {
                strong { "Healthy" }
                p.muted {
                    (shown::counted(second.views.responses.len(), "node"))
                    " up, and every partition has a leader."
                }
            }))
        }
        @if !others.is_empty() {
            details.more {
                summary { (shown::counted(others.len(), "other finding")) }
                @for other in others { (finding(other)) }
            }
        }
    }))
}

/// Keeps only the first findings of a kind, and all findings of other kinds.
fn truncate_kind(findings: &mut Vec<Finding>, kind: &str) {
    let mut count = 0;
    findings.retain(|finding| {
        if finding.kind != kind {
            return true;
        }
        count += 1;
        count <= ITEMS_MAX
    });
}

fn lag_finding(name: &str, group: &GroupFigures) -> Option<Finding> {
    if groups::tone(group) != Tone::Warning {
        return None;
    }

    let is_growing = groups::pace(group).is_some_and(|pace| pace < 0.0);
    let severity = if is_growing { Severity::Warning } else { Severity::Note };
    let growth = if is_growing { ", and its lag grows" } else { "" };

    let what = format!("is {} behind{growth}", shown::age(group.lag_ms));
    let hint = if group.members == 0 {
        "it has no members: start its service, or delete the group"
    } else {
        "its page shows where, and why"
    };
    let advice = format!("{}; {hint}.", shown::counted(group.lag, "unread record"));
    Some(Finding::predicate(severity, "group-behind", Place::Group(name.to_owned()), what, advice))
}

pub(super) fn finding(finding: &Finding) -> Markup {
    let tone = match finding.severity {
        Severity::Error => Tone::Broken,
        Severity::Warning => Tone::Warning,
        Severity::Note => Tone::Note,
    };

    let url = match &finding.place {
        Place::Group(name) => Url::group(name),
        Place::Flow(name) => Url::flow(name).with_all("state", flows::selection(finding)),
        Place::Transaction(_) => Url::new("/transactions"),
        Place::Queue { .. } => Url::new("/queues"),
        Place::Cluster
        | Place::Node(_)
        | Place::Nodes(_)
        | Place::Shards(_)
        | Place::Path(_)
        | Place::Other(_) => Url::new("/nodes"),
    };

    let separator = match finding.phrasing {
        Phrasing::Labeled => ": ",
        Phrasing::Predicate => " ",
    };
    tone.notice(html! {
        strong.sentence {
            a href=(url) { (finding.place) }
            (separator)
            (finding.what)
        }
        p.muted { (parts::sentence(&finding.advice)) }
    })
}
