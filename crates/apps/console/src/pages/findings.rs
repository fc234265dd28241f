//! The verdict of the overview. It covers every node, group, queue, flow and transaction, or states
//! what it does not cover. Only the list that is shown is shortened.

use std::collections::BTreeMap;

use maud::{Html, html};
use quipu_gateway::Result;
use quipu_insight::doctor::cluster::{self, Sample};
use quipu_insight::doctor::finding::{Finding, Phrasing, Place, Severity};
use quipu_insight::doctor::views::{Observer, Views};
use quipu_insight::doctor::{flows, outage};
use quipu_insight::history::Troubles;
use quipu_insight::summary::{GroupFigures, Summary};

use super::groups::{self, Course};
use crate::parts::{self, Tone};
use crate::url::Url;
use crate::viewer::{Reply, Viewer};
use crate::{history, shown};

/// The number of findings of one kind that are shown, besides the headline.
const ALIKE_MAX: usize = 5;
/// Age at which a steady lag becomes a warning, as the wait of a queue does.
const STEADY_LAG_MS_MAX: u64 = 300_000;
/// The kind of the finding for a group that is behind, and whose series is too short for a trend.
const TREND_UNKNOWN: &str = "group-trend-unknown";

pub(crate) async fn part(viewer: &Viewer) -> Result<Reply> {
    let summary = groups::summary(viewer).await?;
    // A position above the end is the only finding for which a group must be described.
    let suspects = summary.groups.iter().filter(|(_, group)| group.is_above_end);
    let names = Vec::from_iter(suspects.map(|(name, _)| name.clone()));

    let admin = &viewer.admin;
    let mut sample =
        Box::pin(Sample::take(admin, Observer::Console, Some(names.as_slice()))).await?;
    if !summary.has_all_groups || summary.groups.values().any(|group| !group.is_complete) {
        sample.unexamined.insert("groups");
    }
    let (first, second) = Box::pin(sample.recheck(admin)).await?;

    let mut findings = cluster::findings(&first, &second);
    // Only the series of the summary show whether a lag grows.
    findings.retain(|it| !["group-stuck", "group-without-members"].contains(&it.kind));
    findings.extend(lag_findings(&summary));
    findings.extend(super::flows::findings(viewer, flows::names(&second.queues)).await);
    Ok(Reply::Part(verdict(&second.views, findings, &summary.since)))
}

fn verdict(views: &Views, mut findings: Vec<Finding>, since: &Troubles) -> Html {
    findings.sort_by_key(|it| it.severity);
    if let Some(outage) = outage_notice(views, &findings) {
        return html! { (outage) (others(&findings, since)) };
    }
    if let Some((worst, rest)) = findings.split_first()
        && worst.severity != Severity::Note
    {
        return html! { (dated(worst, since)) (others(rest, since)) };
    }

    let is_partial =
        findings.iter().any(|it| [TREND_UNKNOWN, flows::NOT_EXAMINED].contains(&it.kind));
    let (tone, title) = if is_partial {
        (Tone::Note, "No problem found, but not everything could be checked")
    } else {
        (Tone::Good, "Healthy")
    };
    html! {
        (tone.notice(html! {
            strong { (title) }
            p.muted {
                (shown::counted(views.responses.len(), "node"))
                " up, and every partition has a leader."
            }
        }))
        (others(&findings, since))
    }
}

fn outage_notice(views: &Views, findings: &[Finding]) -> Option<Html> {
    let down = findings.iter().find(|it| it.kind == "node-down")?;
    let headline = outage::headline(views.best()?, views.trusted())?;
    Some(Tone::Broken.notice(html! {
        strong { (headline) }
        p.muted {
            "Check whether the process of "
            a href=(url(down)) { (down.place) }
            " is running, read the end of its log, and start it."
        }
    }))
}

/// The findings below the headline. All are counted, and the first of each kind are shown.
fn others(findings: &[Finding], since: &Troubles) -> Html {
    let mut listed = Vec::new();
    let mut counts = BTreeMap::<&str, usize>::new();
    let mut omitted = BTreeMap::<&str, usize>::new();
    for finding in findings {
        let count = counts.entry(finding.kind).or_default();
        *count += 1;
        if *count <= ALIKE_MAX {
            listed.push(finding);
        } else {
            *omitted.entry(section(&finding.place)).or_default() += 1;
        }
    }
    let urgent_count = findings.iter().filter(|it| it.severity != Severity::Note).count();
    let are_all_urgent = urgent_count == findings.len();
    let noun = if are_all_urgent { "other problem" } else { "other finding" };

    html! {
        @if !findings.is_empty() {
            details.more {
                summary {
                    (shown::counted(findings.len(), noun))
                    @if urgent_count > 0 && !are_all_urgent {
                        ", including " (shown::counted(urgent_count, "problem"))
                    }
                }
                @for other in listed { (dated(other, since)) }
                @for (section, count) in omitted {
                    (Tone::Note.notice(html! {
                        "And " (shown::number(count)) " more about "
                        a href={ "/" (section) } { (section) }
                    }))
                }
            }
        }
    }
}

fn lag_findings(summary: &Summary) -> Vec<Finding> {
    groups::by_lag(summary).into_iter().filter_map(|(name, it)| lag_finding(name, it)).collect()
}

fn lag_finding(name: &str, group: &GroupFigures) -> Option<Finding> {
    if groups::tone(group) != Tone::Warning {
        return None;
    }

    let course = groups::course(group);
    let (severity, growth) = match course {
        // The overview has a list of the idle groups.
        Course::KeepingUp | Course::Idle => return None,
        Course::Growing => (Severity::Warning, ", and its lag grows"),
        Course::Grown => (Severity::Warning, ", and nobody reads its new records"),
        Course::Steady if group.lag_ms >= STEADY_LAG_MS_MAX => {
            (Severity::Warning, ", and does not catch up")
        }
        Course::Steady => (Severity::Note, ""),
        Course::Shrinking => (Severity::Note, ", and catches up"),
        Course::Unknown => (Severity::Note, ", and its trend is not known yet"),
    };
    let kind = if course == Course::Unknown { TREND_UNKNOWN } else { "group-behind" };

    let what = format!("is {} behind{growth}", shown::age(group.lag_ms));
    let hint = if group.members == 0 {
        "it has no members: start its service, or delete the group"
    } else {
        "its page shows where, and why"
    };
    let advice = format!("{}; {hint}.", shown::counted(group.lag, "unread record"));
    Some(Finding::predicate(severity, kind, Place::Group(name.to_owned()), what, advice))
}

/// The name and the path of the list that has a place.
fn section(place: &Place) -> &'static str {
    match place {
        Place::Group(_) => "groups",
        Place::Queue { .. } => "queues",
        Place::Flow(_) => "flows",
        Place::Transaction(_) => "transactions",
        Place::Cluster
        | Place::Node(_)
        | Place::Nodes(_)
        | Place::Shards(_)
        | Place::Path(_)
        | Place::Other(_) => "nodes",
    }
}

/// The page on which a person acts on a finding.
fn url(finding: &Finding) -> Url {
    match &finding.place {
        Place::Group(name) => Url::group(name),
        Place::Queue { topic, queue } => Url::queue(topic, queue),
        Place::Flow(name) => Url::flow(name).with_all("state", flows::selection(finding)),
        Place::Transaction(_) => Url::new("/transactions"),
        Place::Node(node) => Url::new(&format!("/nodes#node-{node}")),
        Place::Other(list) if finding.kind == cluster::NOT_EXAMINED => Url::new("").join(list),
        Place::Cluster | Place::Nodes(_) | Place::Shards(_) | Place::Path(_) | Place::Other(_) => {
            Url::new("/nodes")
        }
    }
}

pub(super) fn finding(finding: &Finding) -> Html {
    dated(finding, &Troubles::default())
}

/// A finding, with since when its group or queue has been behind, or its node down.
fn dated(finding: &Finding, troubles: &Troubles) -> Html {
    let (trouble, since) = match &finding.place {
        Place::Group(name) => ("Behind", troubles.groups.get(name)),
        Place::Queue { topic, queue } => {
            ("Behind", troubles.queues.get(&(topic.clone(), queue.clone())))
        }
        Place::Node(node) if finding.kind == "node-down" => ("Down", troubles.nodes.get(node)),
        Place::Cluster
        | Place::Node(_)
        | Place::Nodes(_)
        | Place::Shards(_)
        | Place::Flow(_)
        | Place::Transaction(_)
        | Place::Path(_)
        | Place::Other(_) => ("", None),
    };
    let tone = match finding.severity {
        Severity::Error => Tone::Broken,
        Severity::Warning => Tone::Warning,
        Severity::Note => Tone::Note,
    };
    let separator = match finding.phrasing {
        Phrasing::Labeled => ": ",
        Phrasing::Predicate => " ",
    };
    // The advice links to the instances that follow the colon.
    let what = match finding.what.split_once(": ") {
        Some((what, _)) if flows::selection(finding).is_some() => what,
        _ => finding.what.as_str(),
    };

    tone.notice(html! {
        strong.sentence {
            a href=(url(finding)) { (finding.place) }
            (separator)
            (what)
        }
        (history::since("", trouble, since.copied()))
        p.muted { (advice(finding)) }
    })
}

/// For instances, links replace the commands that the doctor advises.
fn advice(finding: &Finding) -> Html {
    let (Place::Flow(flow), [_, ..]) = (&finding.place, finding.instances.as_slice()) else {
        return parts::sentence(&finding.advice);
    };
    let links = finding.instances.iter().map(|key| shown::link(&Url::instance(flow, key), key));
    html! {
        "See " (shown::list(links)) ". "
        @if flows::selection(finding).is_some() {
            "Fix the cause, and then "
            a href=(url(finding)) { "repair the instances" }
            "."
        } @else {
            "The space is freed one retention time after the instance ends."
        }
    }
}

#[cfg(test)]
mod tests {
    use quipu_insight::history::Since;
    use quipu_insight::summary::Lag;

    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    /// A group that has 100 unread records now.
    fn group(members: u32, lag_ms: u64, earlier: &[f64]) -> GroupFigures {
        GroupFigures {
            members,
            is_complete: true,
            lag: 100,
            lag_ms,
            topics: [("fees".to_owned(), Lag::default())].into(),
            lags: earlier.iter().copied().map(Some).collect(),
            ..<_>::default()
        }
    }

    fn twenty(group: &GroupFigures) -> Summary {
        let groups = (0..20).map(|number| (format!("trial-{number}"), group.clone()));
        Summary { groups: groups.collect(), ..<_>::default() }
    }

    fn text_of(summary: &Summary) -> String {
        verdict(&Views::default(), lag_findings(summary), &summary.since).into_string()
    }

    #[test]
    fn abandoned_groups_do_not_hide_a_younger_lag() {
        let slowly = [99.0, 100.0, 100.0, 100.0, 100.0, 100.0];
        for (billing, expected, is_healthy) in [
            (group(1, 60_000, &[10.0; 5]), "its lag grows", false),
            (group(0, HOUR_MS, &slowly[..5]), "its lag grows", false),
            (group(0, HOUR_MS, &slowly), "nobody reads its new records", false),
            (group(1, HOUR_MS, &[100.0; 5]), "does not catch up", false),
            (group(1, HOUR_MS, &[]), "not everything could be checked", false),
            (group(1, HOUR_MS, &[900.0; 5]), "catches up", true),
        ] {
            let mut summary = twenty(&group(0, 24 * HOUR_MS, &[100.0; 5]));
            summary.groups.insert("billing".to_owned(), billing);
            summary.since.groups.insert("billing".to_owned(), Since { at_ms: 0, is_exact: true });

            let text = text_of(&summary);
            assert!(text.contains("group billing") && text.contains(expected), "{text}");
            assert!(text.contains("Behind since <time"), "{text}");
            assert_eq!(text.contains("Healthy"), is_healthy, "{text}");
            assert_eq!(groups::by_lag(&summary)[0].0.as_str(), "billing");
        }
    }

    #[test]
    fn findings_that_are_not_shown_are_counted() {
        let text = text_of(&twenty(&group(1, 60_000, &[10.0; 5])));
        assert!(text.contains("19 other problems<"), "{text}");
        assert!(text.contains("And 14 more about"), "{text}");
    }
}
