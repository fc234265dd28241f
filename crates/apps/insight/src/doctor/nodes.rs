//! Finds nodes that are down, isolated, drained or low on disk space, and nodes whose release or
//! clock differs.

use std::collections::BTreeMap;

use quipu_client::{NodeDescription, NodeState, TimestampMs};
use quipu_types::named;

use super::builds::Builds;
use super::finding::{Finding, Place, Severity};
use super::views::Views;
use crate::document;

/// Clock differences below this are ignored.
const CLOCK_DIFFERENCE_MAX_MS: u64 = 1_000;
/// The same for the clock of this machine, which need not be synchronized as well as a node's.
const OBSERVER_CLOCK_DIFFERENCE_MAX_MS: u64 = 300_000;

/// What is wrong with nodes. `now_ms` is the cluster's time.
pub(super) fn findings(views: &Views, now_ms: i64) -> Vec<Finding> {
    let mut findings = Vec::new();
    for node in views.nodes() {
        findings.extend(silent(views, node));
        findings.extend(state_finding(views, node, now_ms));
    }

    findings.extend(isolated(views));
    findings.extend(short_of_disk(views));
    findings.extend(clocks(views));
    findings.extend(cluster_clock(views));
    findings.extend(releases(views));
    findings.extend(revocations(views));
    findings
}

/// Finds nodes that know fewer revoked certificates than others. At those nodes, a revoked
/// certificate can still create tokens, which all nodes then accept.
fn revocations(views: &Views) -> Option<Finding> {
    let counts = views
        .responses
        .iter()
        .filter_map(|(node, view)| Some((node, view.cluster.revoked_certificates?)));
    let (best, count_max) = counts.clone().max_by_key(|(_, count)| *count)?;
    let outdated_nodes =
        Vec::from_iter(counts.filter(|(_, count)| *count < count_max).map(|(node, _)| *node));
    if outdated_nodes.is_empty() {
        return None;
    }

    Some(Finding::new(
        Severity::Warning,
        "revocations-differ",
        Place::Nodes(outdated_nodes),
        format!("may accept certificates that node {best} has in its revocation list"),
        "copy the latest list to the file in tls.crl on every node",
    ))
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
    // For each isolated node, the nodes that cannot reach it.
    let mut reporters_by_node: BTreeMap<u64, Vec<u64>> = BTreeMap::new();
    for (reporter, view) in &views.responses {
        if !views.is_trusted(view) {
            reporters_by_node.entry(*reporter).or_default();
            continue;
        }
        for node in &view.cluster.nodes {
            if !node.is_alive && views.responses.contains_key(&node.node_id) {
                reporters_by_node.entry(node.node_id).or_default().push(*reporter);
            }
        }
    }

    let findings = reporters_by_node.into_iter().map(|(node, reporters)| {
        let what = if reporters.is_empty() {
            "cannot reach the majority".to_owned()
        } else {
            format!("is unreachable from {}", named("node", &reporters))
        };
        Finding::predicate(
            Severity::Error,
            "node-isolated",
            Place::Node(node),
            format!("responds to {}, but {what}", views.observer),
            "check the network between these nodes, and listeners.peer-advertise of the \
             unreachable node; the logs of both show the address that they try",
        )
    });
    findings.collect()
}

fn state_finding(views: &Views, node: &NodeDescription, now_ms: i64) -> Option<Finding> {
    let id = node.node_id;
    match node.state {
        NodeState::Drained => Some(drained(views, node, now_ms)),
        NodeState::Decommissioning => Some(Finding::predicate(
            Severity::Note,
            "node-leaves",
            Place::Node(id),
            "is moving its replicas to other nodes and will then be removed",
            format!("to keep it after all: quipu node undrain {id}"),
        )),
        NodeState::Active => None,
    }
}

fn drained(views: &Views, node: &NodeDescription, now_ms: i64) -> Finding {
    let id = node.node_id;
    let until_ms = node.drained_until_ms.and_then(|until_ms| i64::try_from(until_ms).ok());
    let time = match until_ms {
        Some(until_ms) => document::time(TimestampMs::new(until_ms)),
        None => "an unknown time".to_owned(),
    };
    let until = if node.drained_until_restart { format!("its next start or {time}") } else { time };

    let is_running = views.is_running(id);
    let what = if until_ms.is_some_and(|until_ms| until_ms < now_ms) {
        format!("was drained until {until} and still leads no shard")
    } else if is_running {
        format!("is running, but is drained until {until}: it leads no shard")
    } else {
        format!("is drained until {until}")
    };

    let severity = if is_running { Severity::Warning } else { Severity::Note };
    let advice = format!("when its maintenance is done: quipu node undrain {id}");
    Finding::predicate(severity, "node-drained", Place::Node(id), what, advice)
}

fn short_of_disk(views: &Views) -> Vec<Finding> {
    let findings = views.responses.iter().filter_map(|(node, view)| {
        let full = view.cluster.storage_full?;
        let disk = if full.is_journal { "journal's disk" } else { "disk" };
        let advice = if full.is_journal {
            "free or add space on that disk; writes resume automatically"
        } else {
            "free or add disk space, or retain less data (retention-time, retention-bytes); \
             writes resume automatically. If only this node stays full, it may have missed trims \
             or uploads to the archive: add disk space, or replace the node"
        };
        Some(Finding::new(
            Severity::Error,
            "disk-short",
            Place::Node(*node),
            format!(
                "rejects writes: its {disk} has {} free, {} are required",
                crate::text::bytes(full.free_bytes),
                crate::text::bytes(full.required_bytes)
            ),
            advice,
        ))
    });
    findings.collect()
}

/// Reports the node whose clock is farthest from the median, if the difference is significant.
fn clocks(views: &Views) -> Option<Finding> {
    let mut clocks: Vec<(i64, u64)> =
        views.responses.iter().map(|(node, view)| (view.clock_ahead_ms, *node)).collect();
    clocks.sort_unstable();
    let median_index = clocks.len().checked_sub(1)? / 2;
    let (median_ms, other) = clocks[median_index];
    let (farthest_ms, node) =
        *clocks.iter().max_by_key(|(ahead_ms, _)| ahead_ms.abs_diff(median_ms))?;
    let difference_ms = farthest_ms.abs_diff(median_ms);

    let round_trip_max = views.responses.values().map(|view| view.round_trip).max()?;
    let uncertainty_ms = u64::try_from(round_trip_max.as_millis()).unwrap_or(u64::MAX);
    if difference_ms <= CLOCK_DIFFERENCE_MAX_MS.saturating_add(uncertainty_ms) {
        return None;
    }

    let seconds = difference_ms / 1000;
    let tenths = difference_ms % 1000 / 100;
    let side = if farthest_ms > median_ms { "ahead of" } else { "behind" };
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

/// Reports that the clocks of all nodes are far from this machine's, which the nodes cannot detect.
fn cluster_clock(views: &Views) -> Option<Finding> {
    let (node, nearest) =
        views.responses.iter().min_by_key(|(_, view)| view.clock_ahead_ms.unsigned_abs())?;
    let difference_ms = nearest.clock_ahead_ms.unsigned_abs();
    if difference_ms <= OBSERVER_CLOCK_DIFFERENCE_MAX_MS {
        return None;
    }

    // Several clocks are less likely to be wrong than the one of this machine.
    let (severity, place, subject) = if views.responses.len() == 1 {
        (Severity::Warning, Place::Node(*node), "its clock is")
    } else {
        (Severity::Note, Place::Cluster, "the clocks of the nodes are")
    };
    let seconds = difference_ms / 1000;
    let side = if nearest.clock_ahead_ms > 0 { "ahead of" } else { "behind" };
    Some(Finding::new(
        severity,
        "clock-differs",
        place,
        format!(
            "{subject} {seconds} s {side} that of the machine that runs {}: events can be rejected, \
             or deleted early",
            views.observer
        ),
        "compare the clocks with a reliable source, and synchronize the wrong ones (chrony, \
         systemd-timesyncd)",
    ))
}

/// Nodes of one release that run different binaries. Different releases have their own finding.
pub fn mixed_builds(views: &Views, builds: &Builds) -> Option<Finding> {
    let is_one_release = views.nodes().windows(2).all(|pair| pair[0].version == pair[1].version);
    if !is_one_release {
        return None;
    }

    Some(Finding::new(
        Severity::Warning,
        "mixed-builds",
        Place::Cluster,
        builds.mismatch()?,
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

    let mut findings = Vec::new();
    if by_release.len() > 1 {
        let releases: Vec<String> = by_release
            .iter()
            .map(|(release, nodes)| format!("{release} on {}", named("node", nodes)))
            .collect();
        findings.push(Finding::new(
            Severity::Warning,
            "mixed-releases",
            Place::Cluster,
            format!("nodes run different releases: {}", releases.join("; ")),
            "complete or roll back the upgrade, so that all nodes run the same release; quipu \
             cluster upgrade status",
        ));
    }

    let newest = nodes.iter().map(|node| node.level_max).max().unwrap_or(0);
    let level = views.best().map_or(newest, |cluster| cluster.format_level);
    if newest > level && nodes.iter().all(|node| node.level_max == newest) {
        findings.push(Finding::new(
            Severity::Note,
            "not-finalized",
            Place::Cluster,
            format!("every node has format level {newest}, the cluster is at {level}"),
            "once you no longer need to roll back: quipu cluster upgrade finalize",
        ));
    }
    findings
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
            cluster.nodes[2].state = NodeState::Drained;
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
        view.cluster.storage_full =
            Some(StorageFull { free_bytes: 7, required_bytes: 100, is_journal: false });
        let found = only(&views);
        assert_eq!((found.kind, found.place.to_string().as_str()), ("disk-short", "node 2"));
        assert!(found.what.contains("7 B") && found.what.contains("100 B are required"));
        assert!(found.advice.contains("replace the node"));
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
    fn a_cluster_whose_clocks_are_all_far_from_this_machine_is_reported() {
        for (nodes, ahead_ms, severity, what) in [
            (1, 3_600_000, Severity::Warning, "its clock is 3600 s ahead of"),
            (1, -3_600_000, Severity::Warning, "its clock is 3600 s behind"),
            (3, 3_600_000, Severity::Note, "the clocks of the nodes are 3600 s ahead of"),
        ] {
            let mut views = samples::views(nodes);
            for view in views.responses.values_mut() {
                view.clock_ahead_ms = ahead_ms;
            }

            let found = only(&views);
            assert_eq!(found.severity, severity);
            assert!(found.what.starts_with(what), "{}", found.what);
        }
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
