//! The list of consumer groups, and how a lag is shown everywhere.

use std::cmp::Reverse;

use futures::{StreamExt, TryStreamExt, stream};
use maud::{Html, html};
use quipu_gateway::Result;
use quipu_insight::doctor::groups::STUCK_AFTER_MS;
use quipu_insight::summary::{GroupFigures, NAMED_MAX, STEP, Summary};

use crate::parts::{self, Tone, row};
use crate::viewer::{Reply, Viewer};
use crate::{chart, history, shown};

/// The assumed time between two offset commits, which is Kafka's default. Even a steady lag varies
/// by the records that arrive in this time, so [`pace`] ignores smaller changes.
const COMMIT_INTERVAL_MS: f64 = 5_000.0;
/// The pace is measured over at most this many steps of a series, which is a minute.
const PACE_STEPS: u32 = 4;
/// The number of topics that a row names.
const TOPICS_SHOWN: usize = 3;
/// The scale of a trend reaches at least this lag.
const TREND_FLOOR: f64 = 20.0;
/// The number of requests for the series of groups that are sent concurrently.
const SERIES_IN_FLIGHT: usize = 4;
/// The relative error of the points of a series, which nodes store with single precision.
const SERIES_ERROR: f64 = 1e-6;

/// How the lag of a group develops.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Course {
    KeepingUp,
    Growing,
    /// It has no members, and its lag has grown during its series, but not in the last minute.
    Grown,
    Steady,
    Shrinking,
    /// It has unread records but no members, and its lag has not changed during its series.
    Idle,
    Unknown,
}

/// Every topic and group. Each group that is behind has its series, which [`course`] needs.
pub(super) async fn summary(viewer: &Viewer) -> Result<Summary> {
    let mut summary = Summary::all(viewer.client()).await?;
    let behind = summary.groups.iter().filter(|(_, group)| tone(group) == Tone::Warning);
    let names = Vec::from_iter(behind.map(|(name, _)| name.clone()));

    let chunks = names.chunks(NAMED_MAX);
    let requests = Vec::from_iter(chunks.map(|names| Summary::named(viewer.client(), &[], names)));
    let mut responses = stream::iter(requests).buffer_unordered(SERIES_IN_FLIGHT);
    while let Some(response) = responses.try_next().await? {
        summary.groups.extend(response.groups);
    }
    Ok(summary)
}

pub(super) fn course(group: &GroupFigures) -> Course {
    match tone(group) {
        Tone::Good => return Course::KeepingUp,
        Tone::Note => return Course::Unknown,
        Tone::Warning | Tone::Broken => {}
    }

    match pace(group) {
        None => Course::Unknown,
        Some(pace) if pace < 0.0 => Course::Growing,
        Some(pace) if pace > 0.0 => Course::Shrinking,
        Some(_) if group.members > 0 => Course::Steady,
        Some(_) => course_without_members(group),
    }
}

/// Uses the whole series, because a topic may get less than one record per minute.
fn course_without_members(group: &GroupFigures) -> Course {
    let lag = group.lag as f64;
    let differs = |point: &f64| (lag - point).abs() > lag * SERIES_ERROR;
    let last_minute = group.lags.iter().rev().take(PACE_STEPS as usize + 1);
    let has_just_changed = last_minute.flatten().any(differs);
    match group.lags.iter().flatten().copied().find(differs) {
        None => Course::Idle,
        Some(earlier) if earlier < lag && has_just_changed => Course::Growing,
        Some(earlier) if earlier < lag => Course::Grown,
        Some(_) => Course::Steady,
    }
}

pub(crate) async fn page(viewer: &Viewer) -> Result<Reply> {
    let summary = summary(viewer).await?;
    let buttons = html! { a.button href="/transactions" { "Transactions" } };
    let body = html! {
        (parts::header(None, "Groups", "quipu group list", buttons))
        (parts::incomplete_notice(&summary))
        (list_section(viewer, &summary, "TOPIC").await?)
    };
    Reply::live("Groups", body)
}

/// One page of a summary's groups, with their trends. `topic` is for the example of an empty list.
pub(super) async fn list_section(viewer: &Viewer, summary: &Summary, topic: &str) -> Result<Html> {
    if summary.groups.is_empty() {
        return Ok(table(summary, topic));
    }

    let is_wanted = parts::name_predicate(viewer);
    let mut names = Vec::from_iter(
        by_lag(summary).into_iter().map(|(name, _)| name).filter(|name| is_wanted(name)).cloned(),
    );
    let count = names.len();
    let pager = parts::keep_page(viewer, &mut names)?;

    Ok(html! {
        div #tools .tools {
            (parts::name_filter(viewer, "Filter by name"))
            span.muted { (shown::counted(count, "group")) ", growing lags first, idle ones last" }
        }
        @if count > 0 {
            (table(&Summary::named(viewer.client(), &[], &names).await?, topic))
            (pager)
        }
    })
}

/// The groups whose lag grows, and then the others that are behind, each the oldest lag first. Those
/// that keep up follow by name, so they do not move with every refresh. Idle groups are last.
pub(super) fn by_lag(summary: &Summary) -> Vec<(&String, &GroupFigures)> {
    let mut groups = Vec::from_iter(&summary.groups);
    groups.sort_by_cached_key(|(_, group)| {
        let lag = if tone(group) == Tone::Good { None } else { Some((group.lag_ms, group.lag)) };
        let course = course(group);
        (course == Course::Idle, course != Course::Growing, Reverse(lag))
    });
    groups
}

pub(super) fn table(summary: &Summary, topic: &str) -> Html {
    if summary.groups.is_empty() {
        let title = if summary.has_all_groups { "No groups yet" } else { "The groups are unknown" };
        return parts::empty(
            "groups",
            title,
            "A group remembers how far a service has read.",
            &format!("quipu sub --group billing {}", shown::operand(topic)),
        );
    }

    table_of("Groups", by_lag(summary))
}

pub(super) fn table_of(label: &str, groups: Vec<(&String, &GroupFigures)>) -> Html {
    let rows = groups.into_iter().map(|(name, group)| {
        let tone = tone(group);
        let topics = html! {
            (shown::list(group.topics.keys().take(TOPICS_SHOWN).map(|it| shown::topic(it))))
            @if group.topics.len() > TOPICS_SHOWN { ", …" }
        };
        let lag = if tone != Tone::Note { lag(group.lag, group.lag_ms) } else { shown::unknown() };
        row![
            shown::group(name),
            status(group),
            lag,
            chart::trend(&group.lags, current(group), TREND_FLOOR),
            outlook(group),
            group.members,
            topics
        ]
    });

    let columns = [
        "Group",
        "State|m",
        "Lag and its age|num l",
        "Trend|m wide",
        "Catches up|m",
        "Members|num s wide",
        "Topics|wide",
    ];
    parts::table(label, &columns, rows)
}

pub(super) fn current(group: &GroupFigures) -> Option<f64> {
    if group.is_complete { Some(group.lag as f64) } else { None }
}

pub(super) fn state(group: &GroupFigures) -> (Tone, &'static str) {
    // `topics` is empty if the viewer may not see the group's topics. A lag of 0 then means
    // nothing.
    if !group.is_complete || group.topics.is_empty() {
        (Tone::Note, "Unknown")
    } else if group.lag == 0 && group.members == 0 {
        (Tone::Good, "Idle")
    } else if group.lag == 0 || group.lag_ms < STUCK_AFTER_MS {
        (Tone::Good, "Keeping up")
    } else if group.members == 0 {
        (Tone::Warning, "No members")
    } else {
        (Tone::Warning, "Behind")
    }
}

/// The state, and since when the group has been behind.
pub(super) fn status(group: &GroupFigures) -> Html {
    let (tone, word) = state(group);
    let since = group.behind_since.filter(|_| tone == Tone::Warning);
    html! { (tone.status(word)) (history::since(word, "behind", since)) }
}

pub(super) fn tone(group: &GroupFigures) -> Tone {
    let (tone, _) = state(group);
    tone
}

/// The unread records, and the age of the oldest.
pub(super) fn lag(records: u64, ms: u64) -> Html {
    html! {
        span.lag.warning[records > 0 && ms >= STUCK_AFTER_MS] {
            (shown::number(records))
            span.age {
                @if records > 0 { (shown::age(ms)) }
            }
        }
    }
}

/// By how many records per second the lag has shrunk in the last minute. Zero if it is steady.
pub(super) fn pace(group: &GroupFigures) -> Option<f64> {
    let lag = current(group)?;

    // The oldest known point among those 1 to `PACE_STEPS` steps before the newest point.
    let (earlier_lag, steps) = (1..=PACE_STEPS).rev().find_map(|steps| {
        let point = *group.lags.iter().nth_back(steps as usize)?;
        Some((point?, steps))
    })?;

    let noise = 1.0 + COMMIT_INTERVAL_MS * lag / group.lag_ms.max(1) as f64;
    // The newest point is on average half a step old.
    let seconds = (f64::from(steps) + 0.5) * STEP.as_secs_f64();
    let decrease = earlier_lag - lag;
    Some(if decrease.abs() > noise { decrease / seconds } else { 0.0 })
}

/// When the group's lag will reach zero if it keeps its current [`pace`].
pub(super) fn outlook(group: &GroupFigures) -> Html {
    if tone(group) == Tone::Good {
        return html! { span.muted { "–" } };
    }

    html! {
        @match pace(group) {
            Some(pace) if pace > 0.0 => {
                "in " (shown::age(shown::round(1e3 * group.lag as f64 / pace)))
            }
            Some(pace) if pace < 0.0 || course(group) == Course::Growing => "no, lag grows",
            Some(_) => "no, lag steady",
            None => span.muted { "not known yet" },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lag_that_varies_only_between_commits_is_steady() {
        // One record arrives per second.
        for (then, lag, expected) in [
            (60.0, 57, "no, lag steady"),
            (60.0, 63, "no, lag steady"),
            (60.0, 75, "no, lag grows"),
            (86_340.0, 86_400, "no, lag grows"),
            (120.0, 60, "in "),
        ] {
            let lag_ms = lag * 1_000;
            let lags = vec![Some(then); 5];
            let group = GroupFigures { is_complete: true, lag, lag_ms, lags, ..<_>::default() };
            let shown = outlook(&group).into_string();
            assert!(shown.starts_with(expected), "from {then} to {lag}: {shown}");
        }
    }
}
