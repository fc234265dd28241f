//! One consumer group: how far it is behind, where, and why.

use std::cmp::Reverse;

use maud::{Html, html};
use quipu_client::{GroupDescription, GroupMember, GroupPartition, TimestampMs, framework};
use quipu_gateway::Result;
use quipu_insight::doctor::groups::STUCK_AFTER_MS;
use quipu_insight::groups::{describe_with_all_partitions, explain_lag, name};
use quipu_insight::summary::{GroupFigures, Summary};

use super::{groups, transactions};
use crate::actions::{Action, Kind};
use crate::history::{self, Subject};
use crate::parts::{self, Tone, figure, row};
use crate::shown;
use crate::url::Url;
use crate::viewer::{Reply, Style, Viewer};

const MEMBERS_MAX: usize = 200;

pub(crate) async fn page(viewer: &Viewer) -> Result<Reply> {
    let name = &viewer.name;
    let url = Url::group(&viewer.name);
    let group = match describe_with_all_partitions(&viewer.admin, name).await {
        // Dead letters link to this page, but do not record whether their reader was a group or a
        // queue. If there is no group with this name, try the queues.
        Err(error) if error.is_not_found() => {
            return Ok(Reply::Redirect(super::queues::by_name(viewer).await.ok_or(error)?));
        }
        group => group?,
    };

    let summary = Summary::named(viewer.client(), &[], std::slice::from_ref(name)).await?;
    let mut partitions = Vec::from_iter(group.partitions.iter().filter(|it| !it.topic.is_empty()));
    partitions.sort_by_key(|it| Reverse(if is_behind(it) { it.lag_ms } else { None }));

    let measured = summary.groups.get(name).cloned().unwrap_or_default();
    let figures = sum_partitions(&group, &partitions, measured);

    let worst = if figures.lag_ms >= STUCK_AFTER_MS {
        partitions.iter().copied().find(|it| is_behind(it))
    } else {
        None
    };
    let pager = parts::keep_page(viewer, &mut partitions)?;

    let mut reset_needs = vec![format!("reset:{name}")];
    if let Some(partition) = partitions.first() {
        reset_needs.push(format!("subscribe:{}", partition.topic));
    }
    let delete_needs = [format!("forget:{name}")];
    let kind = Kind::of_group(name);
    let buttons = html! {
        @if kind.allows(Action::Delete) {
            (viewer.button("Delete", Style::Plain, &url.join("delete"), &delete_needs).await)
        }
        @if kind.allows(Action::Reset) {
            (viewer.button("Reset", Style::Plain, &url.join("reset"), &reset_needs).await)
        }
    };

    let command = format!("quipu group describe {}", shown::operand(name));
    let lag = shown::if_known(figures.is_complete, shown::number(figures.lag));
    let oldest = if figures.lag > 0 { shown::age(figures.lag_ms) } else { "–".to_owned() };
    let columns = [
        "Partition",
        "Lag and its age|num l",
        "Position|num m",
        "End|num m wide",
        "Owner|l wide",
        "Reason|lines",
    ];
    let rows = partitions.iter().map(|partition| partition_cells(&group, partition));

    let subject = Subject::Group { name, lag: groups::current(&figures) };
    let charts = history::section(viewer, subject).await?;

    let body = html! {
        (parts::header(Some(("Groups", "/groups")), name, &command, buttons))
        (super::audit::tabs(viewer, &url, None).await)
        (parts::incomplete_notice(&summary))
        @if let Some(waiting) = &group.waiting {
            (Tone::Warning.notice(html! { (waiting) "." }))
        }
        @if let Some(worst) = worst {
            @if let Some(delay) = transactions::as_cause(viewer, worst).await {
                (Tone::Warning.notice(delay))
            }
            (Tone::Warning.notice(cause(&group, worst, groups::pace(&figures))))
        }
        div.figures {
            (figure("State", groups::status(&figures), shown::counted(figures.members, "member")))
            (figure("Lag", lag, "unread records"))
            (figure("Oldest unread", oldest, "since it was published"))
            (figure("Catches up", groups::outlook(&figures), "at the pace of the last minute"))
        }
        (charts)
        h2 {
            "Partitions"
            span.muted { "of the topics that you may see" }
        }
        (parts::table("Partitions", &columns, rows))
        (pager)
        h2 {
            "Members"
            @if !group.last_change.is_empty() {
                span.muted {
                    "last change " (shown::time(TimestampMs::new(group.changed_at_ms))) ": "
                    (group.last_change)
                }
            }
        }
        @if group.members.is_empty() {
            p.muted { "No consumer is connected." }
        } @else {
            (parts::table(
                "Members",
                &["Member|mono", "Service", "Host|mono", "State|l", "Partitions|num s"],
                group.members.iter().take(MEMBERS_MAX).map(member_cells),
            ))
            @if group.members.len() > MEMBERS_MAX {
                p.muted { "And " (group.members.len() - MEMBERS_MAX) " more." }
            }
        }
    };
    Reply::live(name, body)
}

/// Replaces the totals of `measured` by the sums of the partitions, so that the page adds up.
fn sum_partitions(
    group: &GroupDescription,
    partitions: &[&GroupPartition],
    measured: GroupFigures,
) -> GroupFigures {
    GroupFigures {
        members: group.summary.members,
        is_complete: !partitions.is_empty() && partitions.iter().all(|it| it.lag.is_some()),
        lag: partitions.iter().filter_map(|it| it.lag).sum(),
        lag_ms: partitions
            .iter()
            .filter(|it| it.lag > Some(0))
            .map(|it| it.lag_ms.unwrap_or(measured.lag_ms))
            .max()
            .unwrap_or(0),
        // The lags per topic can stay zero, because `groups::state` only checks whether `topics` is
        // empty.
        topics: partitions.iter().map(|it| (it.topic.clone(), <_>::default())).collect(),
        ..measured
    }
}

fn is_behind(partition: &GroupPartition) -> bool {
    partition.lag > Some(0) && partition.lag_ms.is_none_or(|ms| ms >= STUCK_AFTER_MS)
}

fn owner<'g>(group: &'g GroupDescription, partition: &GroupPartition) -> Option<&'g GroupMember> {
    group.members.iter().find(|member| Some(&member.member_id) == partition.owner.as_ref())
}

/// A link to the next record that the group reads in a partition.
fn next_record(partition: &GroupPartition, label: &str) -> Html {
    shown::record(
        &partition.topic,
        partition.partition,
        partition.committed.max(partition.log_start).unwrap_or(0),
        label,
    )
}

/// Why the partition with the oldest lag is behind, and what to do.
fn cause(group: &GroupDescription, worst: &GroupPartition, pace: Option<f64>) -> Html {
    let idle_ms =
        worst.committed_at_ms.map(|at| u64::try_from(framework::wall().get() - at).unwrap_or(0));

    let active_owner =
        owner(group, worst).filter(|it| it.is_connected && !it.revoking.contains(&name(worst)));

    html! {
        @match active_owner {
            Some(owner) if idle_ms.is_some_and(|ms| ms < STUCK_AFTER_MS) => {
                strong {
                    "The consumer "
                    @if pace.is_some_and(|it| it <= 0.0) {
                        "is too slow for "
                    } @else {
                        "is working through a backlog in "
                    }
                    (name(worst))
                }
                p.muted {
                    (owner.client) " (" (owner.host)
                    ") is connected and commits. To catch up, speed up its handler, or add "
                    @if group.members.len() < group.partitions.len() {
                        "members."
                    } @else {
                        "partitions and members."
                    }
                }
            }
            Some(owner) => {
                @let position = format!("{}@{}", name(worst), worst.committed.unwrap_or(0));
                strong { "The consumer is stuck at " (next_record(worst, &position)) }
                p.muted {
                    (owner.client) " (" (owner.host)
                    ") is connected, but has committed nothing there"
                    @if let Some(ms) = idle_ms { " for " (shown::age(ms)) }
                    ". Its handler may hang or keep failing on that record: "
                    "read its log, or reset the group past the record."
                }
            }
            None => {
                strong {
                    "No consumer reads " (name(worst))
                    @if let Some(stuck) = explain_lag(group, worst) { ": " (stuck.why) }
                }
                p.muted {
                    "Start its service, or delete the group if it is no longer needed. "
                    "A consumer that uses HTTP is not a member."
                }
            }
        }
    }
}

fn partition_cells(group: &GroupDescription, partition: &GroupPartition) -> Vec<Html> {
    let position = partition.committed.map_or_else(|| "none".to_owned(), shown::number);
    let lag = match (partition.lag, partition.lag_ms) {
        (Some(lag), Some(ms)) => groups::lag(lag, ms),
        (Some(lag), None) => html! { (shown::number(lag)) },
        (None, _) => shown::unknown(),
    };
    let stuck = if is_behind(partition) { explain_lag(group, partition) } else { None };
    let url = Url::topic(&partition.topic).with("partitions", partition.partition);

    row![
        shown::link(&url, &name(partition)),
        lag,
        html! {
            @if partition.lag > Some(0) {
                (next_record(partition, &position))
            } @else {
                span.mono { (position) }
            }
        },
        html! { span.mono { (shown::or_unknown(partition.end.map(shown::number))) } },
        html! {
            @if let Some(owner) = owner(group, partition) {
                span data-tip=(owner.member_id) { (owner.client) }
            } @else {
                span.muted { "none" }
            }
        },
        html! { @if let Some(stuck) = stuck { (stuck.why) } },
    ]
}

fn member_cells(member: &GroupMember) -> Vec<Html> {
    let state = if member.is_connected {
        Tone::Good.status("Connected")
    } else {
        Tone::Warning.status("Not connected")
    };
    row![member.member_id, member.client, member.host, state, member.assigned.len()]
}
