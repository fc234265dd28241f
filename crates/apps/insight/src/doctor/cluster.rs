//! Diagnoses a running cluster from two samples of its state.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quipu_client::{Admin, Error, Transaction};
use quipu_types::health::{Problem, RejectionCause};

use super::finding::{Finding, Place, Severity};
use super::groups::{self, GroupSample};
use super::views::{Observer, Views, is_inferred};
use super::{backups, nodes, queues, racks, shards, transactions};
use crate::queues::Status;

/// The kind of the finding for each entry of [`Sample::unexamined`], which is its place.
pub const NOT_EXAMINED: &str = "not-examined";
/// The pauses before the queries of [`Sample::recheck`].
const RECHECK_PAUSES_MS: [u64; 4] = [20, 80, 200, 700];

/// A sample of the cluster's state at one moment.
#[derive(Debug, Default)]
pub struct Sample {
    pub views: Views,
    /// The consumer groups, by name.
    pub groups: BTreeMap<String, GroupSample>,
    pub queues: Vec<Status>,
    /// The unfinished transactions.
    pub transactions: Vec<Transaction>,
    /// What the sample does not cover completely: `groups`, `queues`, `flows` or `transactions`.
    pub unexamined: BTreeSet<&'static str>,
}

impl Sample {
    /// Takes a sample of the nodes, queues and transactions, and of the groups in `only` or else of
    /// all groups. Without a majority, the sample has only the views of the nodes.
    pub async fn take(
        admin: &Admin,
        observer: Observer,
        only: Option<&[String]>,
    ) -> quipu_client::Result<Self> {
        let views = Views::collect(admin, observer).await?;
        if !views.has_majority() {
            return Ok(Self { views, ..Self::default() });
        }

        let mut unexamined = BTreeSet::new();
        let names = match only {
            Some(names) => names.to_vec(),
            None => match admin.list_groups().await {
                Ok(groups) => groups.into_iter().map(|it| it.group).collect(),
                Err(error) if error.is_unavailable() => {
                    unexamined.insert("groups");
                    Vec::new()
                }
                Err(error) => return Err(error),
            },
        };

        let (groups, queues, transactions) = tokio::join!(
            groups::sample(admin, names),
            queues::sample(admin),
            Box::pin(transactions::try_sample(admin))
        );
        let (groups, has_all_lags) = groups?;
        let queues = queues?;

        if !has_all_lags {
            unexamined.insert("groups");
        }
        match &queues {
            // Flows are found by their queues.
            None => unexamined.extend(["queues", "flows"]),
            Some(queues) if queues.iter().any(|it| !it.unavailable.is_empty()) => {
                unexamined.insert("queues");
            }
            Some(_) => {}
        }
        if transactions.is_none() {
            unexamined.insert("transactions");
        }

        let queues = queues.unwrap_or_default();
        let transactions = transactions.unwrap_or_default();
        Ok(Self { views, groups, queues, transactions, unexamined })
    }

    /// Turns this sample into the two that [`findings`] needs, without a fixed interval. Only
    /// replicas that lag and positions above the end are queried again, until they have recovered
    /// or a second has passed. The two samples do not show whether the lag of a group grows.
    pub async fn recheck(mut self, admin: &Admin) -> quipu_client::Result<(Self, Self)> {
        let first =
            Self { views: self.views.clone(), groups: self.groups.clone(), ..Self::default() };
        let committed = first.views.committed();

        for pause_ms in RECHECK_PAUSES_MS {
            let mut nodes = Vec::from_iter(self.views.responses.keys().copied());
            nodes.retain(|it| self.views.behind(*it, &committed).is_some_and(|it| !it.is_empty()));
            let above_end = self.groups.iter().filter(|(_, group)| group.above_end.is_some());
            let names = Vec::from_iter(above_end.map(|(name, _)| name.clone()));
            if nodes.is_empty() && names.is_empty() {
                break;
            }

            tokio::time::sleep(Duration::from_millis(pause_ms)).await;
            self.views.refresh(admin, &nodes).await;
            let (groups, _) = groups::sample(admin, names).await?;
            self.groups.extend(groups);
        }
        Ok((first, self))
    }
}

fn not_examined(subject: &str) -> Finding {
    Finding::predicate(
        Severity::Warning,
        NOT_EXAMINED,
        Place::Other(subject.to_owned()),
        "have not all been checked, because some figures did not arrive",
        "check again; if this persists, a node is down or overloaded",
    )
}

/// The finding for a cluster in which no node responds.
pub fn unreachable(servers: &str, error: &Error) -> Finding {
    Finding::new(
        Severity::Error,
        "cluster-unreachable",
        Place::Other(format!("cluster at {servers}")),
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
    findings.extend(first.unexamined.union(&second.unexamined).copied().map(not_examined));

    let has_kind = |kind: &str| findings.iter().any(|it: &Finding| it.kind == kind);
    // The doctor's own quorum check counts an isolated node as running, because that node responds
    // to the doctor. In that case, pass on the nodes' reports of missing majorities.
    let lacks_quorums = has_kind("node-isolated") && !has_kind("no-quorum");
    for (problem, reporters) in second.views.reported_problems() {
        let is_needed = lacks_quorums && matches!(problem, Problem::NoMajority { .. });
        if is_needed || !is_diagnosed(problem) {
            findings.push(reported_finding(problem, reporters));
        }
    }
    findings.extend(warnings(&second.views));

    findings.sort_by_key(|finding| finding.severity);
    findings
}

/// The weaknesses that the nodes report in their own settings.
fn warnings(views: &Views) -> impl Iterator<Item = Finding> {
    views.responses.iter().flat_map(|(node, view)| {
        view.cluster.warnings.iter().map(move |warning| {
            let severity = if warning.is_accepted { Severity::Note } else { Severity::Warning };
            Finding::new(
                severity,
                warning.kind.name(),
                Place::Node(*node),
                &warning.problem,
                &warning.advice,
            )
        })
    })
}

/// Whether the doctor diagnoses the problem itself, in more detail.
fn is_diagnosed(problem: &Problem) -> bool {
    is_inferred(problem)
        || matches!(
            problem,
            Problem::NodeDown { .. }
                | Problem::CutOff { .. }
                | Problem::DiskFull { .. }
                | Problem::NotRegistered
        )
}

/// The finding that passes on a problem that nodes report.
#[expect(clippy::wildcard_enum_match_arm, reason = "most problems share one kind")]
fn reported_finding(problem: &Problem, reporters: Vec<u64>) -> Finding {
    let kind = match problem {
        Problem::ShardStopped { .. } => "shard-stopped",
        Problem::ArchiveStalled { .. } => "archive-stalled",
        Problem::ArchiveDamaged { .. } => "archive-damaged",
        Problem::ArchiveConflict { .. } => "archive-conflict",
        _ => "node-reports",
    };
    let advice = problem.advice().unwrap_or_else(|| general_advice(problem).to_owned());
    Finding::new(Severity::Error, kind, Place::Nodes(reporters), problem.what(), advice)
}

/// What to do about a problem that has no advice of its own.
#[expect(clippy::wildcard_enum_match_arm, reason = "the log helps with every kind")]
fn general_advice(problem: &Problem) -> &'static str {
    if matches!(problem, Problem::ArchiveStalled { .. }) {
        return "check the bucket, and this node's archive.url, credentials and mounts; the node \
                retries by itself, and its disk fills until uploads work";
    }

    let rejection = match problem {
        Problem::RejectedByPeer { cause, .. } | Problem::PeerRejected { cause, .. } => Some(*cause),
        Problem::DuplicatePeer { .. } => Some(RejectionCause::Duplicate),
        _ => None,
    };

    match rejection {
        Some(RejectionCause::Duplicate) => {
            "if the second process is still running, stop it; remove its data directory, which is \
             a copy. The original node keeps running"
        }
        Some(RejectionCause::Identity) => {
            "see the node's log for details; a rejected node must be given its own data \
             directory, or be replaced: quipu node replace NODE"
        }
        Some(RejectionCause::Other) | None => "see the node's log for details",
    }
}

#[cfg(test)]
mod tests {
    use quipu_types::health::{MissingVoters, StopCause};
    use quipu_types::{LogIndex, NodeId, PartitionIndex, ShardId};

    use super::*;
    use crate::doctor::samples;

    fn sample(views: Views) -> Sample {
        Sample { views, ..Sample::default() }
    }

    fn kinds(findings: &[Finding]) -> Vec<String> {
        findings.iter().map(|finding| format!("{}: {}", finding.kind, finding.place)).collect()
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
    fn a_cluster_is_not_healthy_if_either_sample_is_incomplete() {
        let complete = sample(samples::views(3));
        let partial = Sample { unexamined: ["groups"].into(), ..sample(samples::views(3)) };
        for (first, second) in [(&complete, &partial), (&partial, &complete), (&partial, &partial)]
        {
            let found = findings(first, second);
            assert_eq!(kinds(&found), ["not-examined: groups"]);
            assert_eq!(found[0].severity, Severity::Warning);
        }
    }

    #[test]
    fn findings_are_sorted_by_severity_and_not_repeated() {
        let mut views = samples::views(3);
        samples::kill(&mut views, 3);
        samples::all(&mut views, |cluster| {
            cluster.nodes[1].state = quipu_client::NodeState::Drained;
            cluster.problems = vec![Problem::NodeDown {
                node: NodeId::new(3),
                address: "host-3:9292".to_owned(),
                reason: None,
            }];
        });
        let found = findings(&sample(samples::views(3)), &sample(views));
        assert_eq!(
            kinds(&found),
            ["node-down: node 3", "node-drained: node 2", "under-replicated: shards 0, 1, 2, 3",]
        );
        assert!(found.is_sorted_by_key(|finding| finding.severity));
    }

    #[test]
    fn a_shard_that_stopped_at_an_entry_is_a_finding_with_its_own_remedy() {
        let mut views = samples::views(3);
        let stopped = Problem::ShardStopped {
            shard: ShardId::new(1),
            entry: LogIndex::new(30),
            cause: StopCause::Undecodable,
            reason: "bundle ends early".to_owned(),
        };
        samples::all(&mut views, |cluster| cluster.problems = vec![stopped.clone()]);
        let found = findings(&sample(samples::views(3)), &sample(views));
        assert_eq!(kinds(&found), ["shard-stopped: nodes 1, 2, 3"]);
        assert_eq!(found[0].what, "entry 30 of shard 1 cannot be applied: bundle ends early");
        assert_eq!(found[0].advice, stopped.advice().unwrap());
    }

    #[test]
    fn each_problem_of_the_archive_has_its_own_kind_and_remedy() {
        let damaged = Problem::ArchiveDamaged {
            topic: "fees".parse().unwrap(),
            partition: PartitionIndex::new(0),
            url: String::new(),
        };
        for (problem, kind, remedy) in [
            (Problem::ArchiveStalled { reason: String::new() }, "archive-stalled", "archive.url"),
            (Problem::ArchiveConflict { url: String::new() }, "archive-conflict", "archive claim"),
            (damaged, "archive-damaged", "backup"),
        ] {
            let mut views = samples::views(3);
            samples::all(&mut views, |cluster| cluster.problems = vec![problem.clone()]);

            let found = findings(&sample(views.clone()), &sample(views));
            assert_eq!(kinds(&found), [format!("{kind}: nodes 1, 2, 3")]);
            assert!(found[0].advice.contains(remedy), "{}", found[0].advice);
        }
    }

    #[test]
    fn a_problem_of_an_unknown_kind_is_passed_on_whatever_its_wording() {
        let mut views = samples::views(3);
        let what = "the fan does not respond";
        let advice = "replace it";
        let unknown = Problem::Unknown { what: what.to_owned(), advice: Some(advice.to_owned()) };
        samples::all(&mut views, |cluster| cluster.problems = vec![unknown.clone()]);

        let found = findings(&sample(samples::views(3)), &sample(views));
        assert_eq!(kinds(&found), ["node-reports: nodes 1, 2, 3"]);
        assert_eq!(found[0].what, what);
        assert_eq!(found[0].advice, advice);
    }

    #[test]
    fn a_node_is_not_to_be_replaced_while_a_shard_with_data_has_no_quorum_without_it() {
        let mut views = samples::views(2);
        samples::kill(&mut views, 2);
        samples::all(&mut views, |cluster| cluster.shards[0].voters = vec![1]);
        let check = |views: &Views, advised: &str, not_advised: &str| {
            let found = findings(&sample(views.clone()), &sample(views.clone()));
            let expected =
                ["node-down: node 2", "no-quorum: shards 1, 2", "under-replicated: shard 0"];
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
        let outage = Problem::NoMajority { shard: ShardId::new(1), partitions: 4 };
        samples::all(&mut views, |cluster| cluster.problems = vec![outage.clone()]);
        let found = findings(&sample(views.clone()), &sample(views));
        assert_eq!(kinds(&found), ["node-isolated: node 3", "node-reports: nodes 1, 2"]);
        assert_eq!(found[1].what, outage.what());
    }

    #[test]
    fn other_complaints_of_nodes_are_passed_on_once() {
        let mut views = samples::views(3);
        let view = views.responses.get_mut(&2).expect("node 2 responded");
        view.cluster.problems = vec![Problem::RejectedByPeer {
            node: NodeId::new(1),
            cause: RejectionCause::Identity,
            reason: "it was wiped".to_owned(),
        }];
        let found = findings(&sample(samples::views(3)), &sample(views));
        assert_eq!(kinds(&found), ["node-reports: node 2"]);
        assert_eq!(found[0].what, "node 1 rejects this node: it was wiped");
        assert!(found[0].advice.ends_with("quipu node replace NODE"), "{}", found[0].advice);
    }

    #[test]
    fn shards_without_a_majority_are_reported_once_with_the_advice_to_start_their_nodes() {
        let mut views = samples::views(3);
        samples::kill(&mut views, 2);
        samples::kill(&mut views, 3);
        samples::all(&mut views, |cluster| {
            let voters = [1, 2, 3].map(NodeId::new);
            let missing = MissingVoters::among(&voters, |node| node.get() == 1).unwrap();
            cluster.problems = vec![
                Problem::NoMetadataMajority { missing },
                Problem::NoMajority { shard: ShardId::new(1), partitions: 4 },
            ];
        });
        let found = findings(&sample(views.clone()), &sample(views));
        let expected = ["node-down: node 2", "node-down: node 3", "no-quorum: shards 0, 1, 2, 3"];
        assert_eq!(kinds(&found), expected);
        assert!(found[2].advice.starts_with("start nodes 2, 3 again"), "{}", found[2].advice);
    }
}
