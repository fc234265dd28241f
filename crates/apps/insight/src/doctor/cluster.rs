//! Diagnoses a running cluster from two samples of its state.

use std::collections::BTreeMap;

use quipu_client::{Admin, Error, Transaction};
use quipu_types::marker::problem;
use quipu_types::marker::rejection::{
    DUPLICATE_NODE, NOT_ALLOWED, SAME_PROCESS, WRONG_CLUSTER, WRONG_NODE,
};
use quipu_types::named;

use super::finding::{Finding, Severity};
use super::groups::{self, GroupSample};
use super::views::Views;
use super::{backups, nodes, queues, racks, shards, transactions};
use crate::queues::Status;

/// A sample of the cluster's state at one moment.
#[derive(Debug, Default)]
pub struct Sample {
    pub views: Views,
    /// The consumer groups, by name.
    pub groups: BTreeMap<String, GroupSample>,
    pub queues: Vec<Status>,
    /// Those that are unfinished.
    pub transactions: Vec<Transaction>,
}

impl Sample {
    /// Takes a sample of the nodes, queues and transactions, and of the groups in `only` or else of
    /// all groups. Without a majority, the sample has only the views of the nodes.
    pub async fn take(admin: &Admin, only: Option<&[String]>) -> quipu_client::Result<Self> {
        let views = Views::collect(admin).await?;
        if !views.has_majority() {
            return Ok(Self { views, ..Self::default() });
        }

        let names = match only {
            Some(names) => names.to_vec(),
            None => match admin.list_groups().await {
                Err(error) if error.is_unavailable() => Vec::new(),
                listed => listed?.into_iter().map(|it| it.group).collect(),
            },
        };

        let (groups, queues, transactions) = tokio::join!(
            groups::sample(admin, names),
            queues::sample(admin),
            Box::pin(transactions::sample(admin))
        );
        Ok(Self { views, groups: groups?, queues: queues?, transactions })
    }
}

/// The finding for a cluster in which no node responds.
pub fn unreachable(servers: &str, error: &Error) -> Finding {
    Finding::new(
        Severity::Error,
        "cluster-unreachable",
        format!("cluster at {servers}"),
        format!("no node responds: {error}"),
        "check that the nodes are running and read the end of their logs; check --servers or the \
         context, and the network from this machine. A node that is waiting for a majority \
         runs but does not serve clients; curl http://NODE:9644/health/ready gives the reason. To \
         check a stopped node's directory: quipu doctor --dir DIR",
    )
}

/// All findings, the most severe first.
pub fn findings(first: &Sample, second: &Sample) -> Vec<Finding> {
    let now_ms = second.views.best().map_or(0, |cluster| cluster.time_ms);
    let mut findings = Vec::new();
    findings.extend(nodes::findings(&second.views, now_ms));
    findings.extend(shards::findings(&first.views, &second.views));
    findings.extend(racks::findings(&second.views));
    findings.extend(backups::finding(&second.views, now_ms));
    findings.extend(groups::findings(&first.groups, &second.groups));
    findings.extend(second.queues.iter().flat_map(queues::findings));
    findings.extend(second.transactions.iter().filter_map(transactions::finding));

    let has = |kind: &str| findings.iter().any(|it: &Finding| it.kind == kind);
    // An isolated node responds to this command, so only the nodes know which quorums lack it.
    let with_quorums = has("node-isolated") && !has("no-quorum");
    findings.extend(reported(&second.views, with_quorums));
    findings.extend(warnings(&second.views));

    findings.sort_by_key(|finding| finding.severity);
    findings
}

/// The weaknesses that the nodes report in their own settings.
fn warnings(views: &Views) -> impl Iterator<Item = Finding> {
    views.responses.iter().flat_map(|(node, view)| {
        view.cluster.warnings.iter().map(move |it| {
            let severity = if it.is_accepted { Severity::Note } else { Severity::Warning };
            let kind = ["audit", "kafka", "disk", "restore", "erasure"]
                .into_iter()
                .find(|kind| it.kind == *kind);
            let kind = kind.unwrap_or("security");
            Finding::new(severity, kind, format!("node {node}"), &it.problem, &it.advice)
        })
    })
}

/// Text fragments that identify the problems that this command diagnoses itself, in more detail. A
/// problem that a node reports is omitted if it contains one of these fragments.
const FOUND_ALREADY: [&str; 7] = [
    problem::UNREACHABLE,
    problem::NO_LEADER,
    problem::NO_MAJORITY,
    problem::NO_METADATA_MAJORITY,
    problem::FEWER_REPLICAS,
    problem::NO_WRITES,
    problem::NOT_REGISTERED,
];

/// Findings for all other problems that nodes report.
fn reported(views: &Views, with_quorums: bool) -> Vec<Finding> {
    let is_news = |problem: &str| {
        (with_quorums && problem.contains(problem::NO_MAJORITY))
            || !FOUND_ALREADY.iter().any(|part| problem.contains(part))
    };
    let news = views.reported_problems().into_iter().filter(|(problem, _)| is_news(problem));
    let reported = news.map(|(problem, by)| {
        let place = named("node", &by);
        if let Some((what, remedy)) = problem.split_once(problem::REMEDY) {
            return Finding::new(Severity::Error, "shard-stopped", place, what, remedy);
        }
        let (what, advice) =
            problem.split_once(problem::ADVICE).unwrap_or_else(|| (problem, remedy(problem)));
        Finding::new(Severity::Error, "node-reports", place, what, advice)
    });
    reported.collect()
}

fn remedy(problem: &str) -> &'static str {
    let rejections = [WRONG_NODE, WRONG_CLUSTER, NOT_ALLOWED, SAME_PROCESS];
    if problem.contains(DUPLICATE_NODE) {
        "if the second process is still running, stop it; remove its data directory, which is a \
         copy. The original node keeps running"
    } else if rejections.iter().any(|code| problem.contains(code)) {
        "see the node's log for details; a rejected node must be given its own data directory, or \
         be replaced: quipu node replace NODE"
    } else {
        "see the node's log for details"
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::doctor::samples;

    fn sample(views: Views) -> Sample {
        Sample { views, ..Sample::default() }
    }

    fn kinds(findings: &[Finding]) -> Vec<(&'static str, &str)> {
        findings.iter().map(|finding| (finding.kind, finding.place.as_str())).collect()
    }

    #[test]
    fn silent_and_isolated_nodes_are_no_part_of_a_majority() {
        let mut views = samples::views(3);
        samples::kill(&mut views, 3);
        assert!(views.has_majority());
        samples::isolate(&mut views, 2);
        assert!(!views.has_majority());
    }

    #[test]
    fn a_healthy_cluster_has_no_findings() {
        let looks = (sample(samples::views(3)), sample(samples::views(3)));
        assert_eq!(findings(&looks.0, &looks.1), []);
    }

    #[test]
    fn findings_are_sorted_by_severity_and_not_repeated() {
        let mut views = samples::views(3);
        samples::kill(&mut views, 3);
        samples::all(&mut views, |cluster| {
            cluster.nodes[1].state = "drained";
            cluster.problems = vec!["node 3 (host-3:9292) does not respond".to_owned()];
        });
        let found = findings(&sample(samples::views(3)), &sample(views));
        assert_eq!(
            kinds(&found),
            [
                ("node-down", "node 3"),
                ("node-drained", "node 2"),
                ("under-replicated", "shards 0, 1, 2, 3"),
            ]
        );
        assert!(found.is_sorted_by_key(|finding| finding.severity));
    }

    #[test]
    fn a_shard_that_stopped_at_an_entry_is_a_finding_with_its_own_remedy() {
        let mut views = samples::views(3);
        samples::all(&mut views, |cluster| {
            cluster.problems = vec![
                "entry 30 of shard 1 cannot be applied: bundle ends early. Remedy: restart"
                    .to_owned(),
            ];
        });
        let found = findings(&sample(samples::views(3)), &sample(views));
        assert_eq!(kinds(&found), [("shard-stopped", "nodes 1, 2, 3")]);
        assert_eq!(found[0].advice, "restart");
    }

    #[test]
    fn a_node_is_not_to_be_replaced_while_a_shard_with_data_has_no_quorum_without_it() {
        let mut views = samples::views(2);
        samples::kill(&mut views, 2);
        samples::all(&mut views, |cluster| cluster.shards[0].voters = vec![1]);
        let check = |views: &Views, advised: &str, not_advised: &str| {
            let found = findings(&sample(views.clone()), &sample(views.clone()));
            let expected = [
                ("node-down", "node 2"),
                ("no-quorum", "shards 1, 2"),
                ("under-replicated", "shard 0"),
            ];
            assert_eq!(kinds(&found), expected);
            for Finding { advice, .. } in &found {
                assert!(advice.contains(advised) && !advice.contains(not_advised), "{advice}");
            }
        };
        check(&views, "quipu recover", "quipu node replace");
        // The outgoing replicas still vote, so the move is stalled.
        let mut moving = views.clone();
        samples::all(&mut moving, |cluster| {
            for shard in &mut cluster.shards[1..] {
                (shard.replicas, shard.leaving) = (vec![1], vec![2]);
            }
        });
        check(&moving, "quipu recover", "quipu node replace");
        samples::all(&mut views, |cluster| {
            cluster.shards[1..].iter_mut().for_each(|shard| shard.is_empty = true);
        });
        check(&views, "quipu node replace 2", "quipu recover");
    }

    #[test]
    fn the_partitions_that_need_an_isolated_node_are_reported() {
        let mut views = samples::views(3);
        samples::isolate(&mut views, 3);
        let outage = format!("shard 1 {}: 4 partitions accept no records", problem::NO_MAJORITY);
        samples::all(&mut views, |cluster| cluster.problems = vec![outage.clone()]);
        let found = findings(&sample(views.clone()), &sample(views));
        assert_eq!(kinds(&found), [("node-isolated", "node 3"), ("node-reports", "nodes 1, 2")]);
        assert_eq!(found[1].what, outage);
    }

    #[test]
    fn other_complaints_of_nodes_are_passed_on_once() {
        let mut views = samples::views(3);
        let why = "node 1 rejects this node: WRONG_NODE";
        let view = views.responses.get_mut(&2).expect("node 2 responded");
        view.cluster.problems = vec![why.to_owned()];
        let found = findings(&sample(samples::views(3)), &sample(views));
        assert_eq!(kinds(&found), [("node-reports", "node 2")]);
        assert_eq!(found[0].what, why);
    }

    #[test]
    fn shards_without_a_majority_are_reported_once_with_the_advice_to_start_their_nodes() {
        let mut views = samples::views(3);
        samples::kill(&mut views, 2);
        samples::kill(&mut views, 3);
        samples::all(&mut views, |cluster| {
            cluster.problems = vec![
                format!("{}, so topics cannot be changed", problem::NO_METADATA_MAJORITY),
                format!("shard 1 {}: 4 partitions accept no records", problem::NO_MAJORITY),
            ];
        });
        let found = findings(&sample(views.clone()), &sample(views));
        let expected =
            [("node-down", "node 2"), ("node-down", "node 3"), ("no-quorum", "shards 0, 1, 2, 3")];
        assert_eq!(kinds(&found), expected);
        assert!(found[2].advice.starts_with("start nodes 2, 3 again"), "{}", found[2].advice);
    }
}
