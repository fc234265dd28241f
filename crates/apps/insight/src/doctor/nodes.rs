//! Finds nodes that are down, isolated, drained or low on disk space, and nodes whose release or
//! clock differs.

use std::collections::BTreeMap;

use quipu_client::{NodeDescription, TimestampMs};
use quipu_types::named;

use super::builds::Builds;
use super::finding::{Finding, Place, Severity};
use super::views::Views;
use crate::document;

/// Clock differences below this are ignored.
const CLOCK_DIFFERENCE_MAX_MS: i64 = 1_000;

/// What is wrong with nodes. `now_ms` is the cluster's time.
pub(super) fn findings(views: &Views, now_ms: i64) -> Vec<Finding> {
    let mut found = Vec::new();
    for node in views.nodes() {
        found.extend(silent(views, node));
        found.extend(state_finding(views, node, now_ms));
    }

    found.extend(isolated(views));
    found.extend(short_of_disk(views));
    found.extend(clocks(views));
    found.extend(releases(views));
    found.extend(revocations(views));
    found
}

/// A revoked certificate can create tokens at a node that lacks the list, and all nodes accept those.
fn revocations(views: &Views) -> Option<Finding> {
    let counts = views
        .responses
        .iter()
        .filter_map(|(node, it)| Some((node, it.cluster.revoked_certificates?)));
    let (best, most) = counts.clone().max_by_key(|(_, count)| *count)?;
    let behind = Vec::from_iter(counts.filter(|(_, count)| *count < most).map(|(node, _)| *node));
    (!behind.is_empty()).then(|| {
        Finding::new(
            Severity::Warning,
            "revocations-differ",
            Place::Nodes(behind),
            format!("may accept certificates that node {best} has in its revocation list"),
            "copy the latest list to the file in tls.crl on every node",
        )
    })
}

fn silent(views: &Views, node: &NodeDescription) -> Option<Finding> {
    let id = node.node_id;
    let address = &node.address;
    let observer = views.observer;
    let reason = views.silent.get(&id)?;

    Some(if let Some(what) = views.out_of_reach(node) {
        Finding::predicate(
            Severity::Error,
            "node-unreachable",
            Place::Node(id),
            what,
            "check listeners.client-advertise and the certificate of the node, and the network from \
             here to it",
        )
    } else {
        Finding::predicate(
            Severity::Error,
            "node-down",
            Place::Node(id),
            format!("responds neither to {observer} nor to the other nodes ({address}): {reason}"),
            format!(
                "check whether its process is running, read the end of its log, and start it; if \
                 it is permanently lost: {}",
                super::shards::remedy_for_loss(views, &[id])
            ),
        )
    })
}

/// Finds nodes that respond to the observer but not to some other node.
fn isolated(views: &Views) -> Vec<Finding> {
    let mut by_speaker: BTreeMap<u64, Vec<u64>> = BTreeMap::new();
    for (listener, view) in &views.responses {
        if !views.is_trusted(view) {
            by_speaker.entry(*listener).or_default();
            continue;
        }
        let unheard = view.cluster.nodes.iter().filter(|node| !node.is_alive);
        for node in unheard.filter(|node| views.responses.contains_key(&node.node_id)) {
            by_speaker.entry(node.node_id).or_default().push(*listener);
        }
    }

    let found = by_speaker.into_iter().map(|(speaker, listeners)| {
        let what = if listeners.is_empty() {
            "cannot reach the majority".to_owned()
        } else {
            format!("is unreachable from {}", named("node", &listeners))
        };
        Finding::predicate(
            Severity::Error,
            "node-isolated",
            Place::Node(speaker),
            format!("responds to {}, but {what}", views.observer),
            "check the network between these nodes, and listeners.peer-advertise of the \
             unreachable node; the logs of both show the address that they try",
        )
    });
    found.collect()
}

fn state_finding(views: &Views, node: &NodeDescription, now_ms: i64) -> Option<Finding> {
    let id = node.node_id;
    match node.state {
        "drained" => {
            let until = node.drained_until_ms.and_then(|until| i64::try_from(until).ok());
            let is_over = until.is_some_and(|until| until < now_ms);
            let until = until.map_or_else(
                || "an unknown time".to_owned(),
                |until| document::time(TimestampMs::new(until)),
            );
            let until = if node.drained_until_restart {
                format!("its next start or {until}")
            } else {
                until
            };

            let runs = views.responses.contains_key(&id) || views.is_seen_alive(id);
            let what = match (is_over, runs) {
                (true, _) => format!("was drained until {until} and still leads no shard"),
                (false, true) => {
                    format!("is running, but is drained until {until}: it leads no shard")
                }
                (false, false) => format!("is drained until {until}"),
            };

            let severity = if runs { Severity::Warning } else { Severity::Note };
            let advice = format!("when its maintenance is done: quipu node undrain {id}");
            Some(Finding::predicate(severity, "node-drained", Place::Node(id), what, advice))
        }
        "decommissioning" => Some(Finding::predicate(
            Severity::Note,
            "node-leaves",
            Place::Node(id),
            "is moving its replicas to other nodes and will then be removed",
            format!("to keep it after all: quipu node undrain {id}"),
        )),
        _ => None,
    }
}

fn short_of_disk(views: &Views) -> Vec<Finding> {
    let full = views.responses.iter().filter_map(|(node, view)| {
        let full = view.cluster.storage_full?;
        Some(Finding::new(
            Severity::Error,
            "disk-short",
            Place::Node(*node),
            format!(
                "rejects writes: its disk has {} free, {} are required",
                crate::text::bytes(full.free_bytes),
                crate::text::bytes(full.required_bytes)
            ),
            "free or add disk space, or retain less data (retention-time, retention-bytes); \
             writes resume automatically",
        ))
    });
    full.collect()
}

/// Reports the node whose clock is farthest from the median, if the difference is significant.
fn clocks(views: &Views) -> Option<Finding> {
    let mut ahead: Vec<(i64, u64)> =
        views.responses.iter().map(|(node, view)| (view.clock_ahead_ms, *node)).collect();
    ahead.sort_unstable();
    let (middle, other) = *ahead.get(ahead.len().checked_sub(1)? / 2)?;
    let distance = |ahead: i64| ahead.abs_diff(middle);
    let (farthest, node) = *ahead.iter().max_by_key(|(ahead, _)| distance(*ahead))?;

    let uncertainty = views.responses.values().map(|view| view.round_trip.as_millis()).max()?;
    let uncertainty = u64::try_from(uncertainty).unwrap_or(u64::MAX);
    let bound = CLOCK_DIFFERENCE_MAX_MS.unsigned_abs().saturating_add(uncertainty);
    if distance(farthest) <= bound {
        return None;
    }

    let differs = distance(farthest);
    let seconds = differs / 1000;
    let tenths = differs % 1000 / 100;
    let side = if farthest > middle { "ahead of" } else { "behind" };
    Some(Finding::new(
        Severity::Warning,
        "clock-differs",
        Place::Node(node),
        format!(
            "its clock is {seconds}.{tenths} s {side} node {other}'s: the times in its log are off \
             by the same amount, and the cluster's time is correct only while most clocks are"
        ),
        "synchronize the clocks of all nodes (chrony, systemd-timesyncd)",
    ))
}

/// Nodes of one release that run different binaries. Different releases have their own finding.
pub fn mixed_builds(views: &Views, builds: &Builds) -> Option<Finding> {
    let is_one_release = views.nodes().windows(2).all(|pair| pair[0].version == pair[1].version);
    Some(Finding::new(
        Severity::Warning,
        "mixed-builds",
        Place::Cluster,
        builds.mismatch().filter(|_| is_one_release)?,
        "compare the digests with SHA256SUMS of the release; install it on the nodes that differ, \
         and restart them",
    ))
}

fn releases(views: &Views) -> Vec<Finding> {
    let nodes = views.nodes();
    let mut by_release: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    for node in &nodes {
        by_release.entry(&node.version).or_default().push(node.node_id);
    }

    let mut found = Vec::new();
    let told =
        |(release, nodes): (&&str, &Vec<u64>)| format!("{release} on {}", named("node", nodes));
    if by_release.len() > 1 {
        let told: Vec<String> = by_release.iter().map(told).collect();
        found.push(Finding::new(
            Severity::Warning,
            "mixed-releases",
            Place::Cluster,
            format!("nodes run different releases: {}", told.join("; ")),
            "complete or roll back the upgrade, so that all nodes run the same release; quipu \
             cluster upgrade status",
        ));
    }

    let newest = nodes.iter().map(|node| node.level_max).max().unwrap_or(0);
    let level = views.best().map_or(newest, |cluster| cluster.format_level);
    if newest > level && nodes.iter().all(|node| node.level_max == newest) {
        found.push(Finding::new(
            Severity::Note,
            "not-finalized",
            Place::Cluster,
            format!("every node has format level {newest}, the cluster is at {level}"),
            "once you no longer need to roll back: quipu cluster upgrade finalize",
        ));
    }
    found
}

#[cfg(test)]
mod tests {
    use quipu_client::StorageFull;

    use super::*;
    use crate::doctor::samples;
    use crate::doctor::views::Observer;

    fn only(views: &Views) -> Finding {
        let found = findings(views, 1_000);
        assert_eq!(found.len(), 1, "{found:?}");
        found.into_iter().next().expect("one")
    }

    #[test]
    fn a_node_with_a_shorter_revocation_list_is_named() {
        let mut views = samples::views(3);
        for (node, view) in &mut views.responses {
            view.cluster.revoked_certificates = Some(u64::from(*node != 2));
        }
        let found = only(&views);
        assert_eq!(
            (found.kind, found.place.to_string().as_str()),
            ("revocations-differ", "node 2")
        );
    }

    #[test]
    fn a_finding_names_the_program_that_observed_it() {
        let mut views = Views { observer: Observer::Console, ..samples::views(3) };
        samples::kill(&mut views, 3);

        let what = only(&views).what;
        assert!(what.starts_with("responds neither to the console nor"), "{what}");
    }

    #[test]
    fn a_silent_node_is_down_or_only_out_of_reach() {
        let mut views = samples::views(3);
        views.responses.remove(&2);
        views.silent.insert(2, "connection refused".to_owned());
        let found = only(&views);
        assert_eq!((found.kind, found.severity), ("node-unreachable", Severity::Error));
        assert!(found.what.contains("cannot use the 4 partition(s)"), "{}", found.what);
        samples::mark_unreachable(&mut views, 1, 2);
        samples::mark_unreachable(&mut views, 3, 2);
        let found = only(&views);
        assert_eq!((found.kind, found.severity), ("node-down", Severity::Error));
        assert!(found.what.contains("host-2:9192") && found.advice.contains("node replace 2"));
    }

    #[test]
    fn a_node_that_other_nodes_cannot_reach_is_isolated() {
        let mut views = samples::views(3);
        samples::mark_unreachable(&mut views, 1, 3);
        samples::mark_unreachable(&mut views, 2, 3);
        let found = only(&views);
        assert_eq!((found.kind, found.place.to_string().as_str()), ("node-isolated", "node 3"));
        assert_eq!(found.what, "responds to this command, but is unreachable from nodes 1, 2");
    }

    #[test]
    fn the_nodes_that_an_isolated_node_cannot_reach_are_not_blamed() {
        let mut views = samples::views(3);
        samples::isolate(&mut views, 3);
        assert_eq!(only(&views).place, Place::Node(3));
    }

    #[test]
    fn a_drain_is_a_warning_while_the_node_runs() {
        let mut views = samples::views(3);
        samples::all(&mut views, |cluster| {
            cluster.nodes[2].state = "drained";
            cluster.nodes[2].drained_until_ms = Some(5_000);
        });
        let found = only(&views);
        assert_eq!((found.kind, found.severity), ("node-drained", Severity::Warning));
        assert!(found.what.contains("until 1970-01-01T00:00:05.000Z"), "{}", found.what);
        let over = findings(&views, 6_000);
        assert!(over[0].what.contains("still leads no shard"), "{over:?}");
        samples::kill(&mut views, 3);
        let found = findings(&views, 1_000);
        let drained = found.iter().find(|it| it.kind == "node-drained").expect("still");
        assert_eq!(
            drained.severity,
            Severity::Note,
            "a separate finding reports that the node is down"
        );
    }

    #[test]
    fn a_full_disk_is_reported_with_free_and_required_bytes() {
        let mut views = samples::views(3);
        let view = views.responses.get_mut(&2).expect("the node responded");
        view.cluster.storage_full = Some(StorageFull { free_bytes: 7, required_bytes: 100 });
        let found = only(&views);
        assert_eq!((found.kind, found.place.to_string().as_str()), ("disk-short", "node 2"));
        assert!(found.what.contains("7 B") && found.what.contains("100 B are required"));
    }

    #[test]
    fn the_clock_farthest_from_the_median_is_reported() {
        let mut views = samples::views(3);
        let ahead = |views: &mut Views, node, ms| {
            views.responses.get_mut(&node).expect("the node responded").clock_ahead_ms = ms;
        };
        // This machine's clock is wrong, which is not a problem of any node.
        for node in 1..=3 {
            ahead(&mut views, node, -90_000);
        }
        ahead(&mut views, 1, -90_900);
        assert_eq!(findings(&views, 0), [], "the difference is below one second");
        ahead(&mut views, 2, -77_600);
        let found = only(&views);
        assert_eq!((found.kind, found.place.to_string().as_str()), ("clock-differs", "node 2"));
        assert!(found.what.starts_with("its clock is 12.4 s ahead of node 3's"), "{}", found.what);
        ahead(&mut views, 2, i64::MIN);
        assert!(only(&views).what.contains("behind"), "no overflow");
    }

    #[test]
    fn mixed_releases_and_unfinalized_levels_are_reported() {
        let mut views = samples::views(3);
        samples::all(&mut views, |cluster| {
            cluster.nodes[0].version = "0.2.0".to_owned();
            cluster.nodes[0].level_max = 2;
        });
        let found = only(&views);
        assert_eq!(
            found.what,
            "nodes run different releases: 0.1.0 on nodes 2, 3; 0.2.0 on node 1"
        );
        samples::all(&mut views, |cluster| {
            for node in &mut cluster.nodes {
                (node.version, node.level_max) = ("0.2.0".to_owned(), 2);
            }
        });
        let found = only(&views);
        assert_eq!((found.kind, found.severity), ("not-finalized", Severity::Note));
    }
}
