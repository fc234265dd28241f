//! Decides what must happen before Kubernetes receives a changed release. Pure.

mod storage;
#[cfg(test)]
mod tests;

use anyhow::{bail, ensure};
use quipu_client::ScalePlan;

use super::release::{Live, StatefulSet, Wanted};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Refuses if a new pod would lack a Secret or its service account.
    CheckReferences,
    /// Refuses if the restart of a node would take a shard's majority away.
    CheckMajority,
    /// Ends an earlier post hook, and withdraws the clearance of an earlier scale-down.
    EndEarlier,
    /// Makes the wanted pods members again, which undoes an interrupted scale-down.
    KeepNodes,
    /// Moves the replicas off the surplus pods.
    RemoveNodes,
    /// Lets the admission policy accept the lower number of pods.
    Clear,
    /// Deletes the StatefulSet with its pods. The volumes stay, and the change creates it again.
    ReplacePods,
}

/// The steps in their order.
///
/// # Errors
/// If the release cannot take the change.
pub(super) fn steps(wanted: &Wanted, live: &Live) -> anyhow::Result<Vec<Step>> {
    if let Some(set) = &live.set {
        check_names(&wanted.set, set)?;
        check_fixed_settings(&wanted.set, set, live)?;
        check_stop(&wanted.set, set)?;
    }
    storage::check(wanted, live)?;

    if live.is_serving() {
        Ok(while_serving(&wanted.set, live))
    } else {
        while_down(&wanted.set, live)
    }
}

/// Whether nodes have joined since a scale-down of these members began, and no other command has
/// overruled it.
pub(super) fn removes_only_new_nodes(remaining: &ScalePlan, members: &[u64]) -> bool {
    let ScalePlan { remove, keep, invite, uninvite, .. } = remaining;
    let is_list_current = keep.is_empty() && invite.is_empty() && uninvite.is_empty();
    is_list_current && !remove.is_empty() && remove.keys().all(|node| !members.contains(node))
}

fn while_serving(wanted: &StatefulSet, live: &Live) -> Vec<Step> {
    let is_update = is_update(wanted, live);
    let needs_majority = is_update && restarts_ready_pod(wanted, live);

    let mut steps = Vec::new();
    if is_update || wanted.nodes() > live.nodes() {
        steps.push(Step::CheckReferences);
    }
    if wanted.nodes() < live.nodes() {
        if needs_majority {
            steps.push(Step::CheckMajority);
        }
        steps.extend([Step::EndEarlier, Step::RemoveNodes, Step::Clear]);
    } else {
        // A node that is being removed counts for no majority, so its removal is cancelled first.
        steps.extend([Step::EndEarlier, Step::KeepNodes]);
        if needs_majority {
            steps.push(Step::CheckMajority);
        }
    }
    steps
}

fn while_down(wanted: &StatefulSet, live: &Live) -> anyhow::Result<Vec<Step>> {
    let nodes = live.nodes();
    let mut steps = vec![Step::EndEarlier];
    if wanted.nodes() < nodes {
        let surplus = wanted.nodes() + 1..=nodes;
        ensure!(
            !live.claims.iter().any(|it| it.is_bound && surplus.contains(&it.ordinal)),
            "replicas: no pod is ready, so the data of the surplus pods cannot move: repair the \
             cluster with replicas={nodes} first. If it never held data, uninstall the release \
             and delete its volume claims instead"
        );
        steps.push(Step::Clear);
    }

    if live.set.is_none() {
        check_kept_volumes(wanted, live)?;
    }

    // No pod can become ready alone, so a rolling update would never finish.
    let updates_all = !wanted.is_stopped() && wanted.first_updated() == Some(1);
    let differs = highest_outdated(wanted, live).is_some() || wanted.nodes() != nodes;
    if updates_all && differs && !live.pods.is_empty() {
        steps.push(Step::ReplacePods);
    }
    Ok(steps)
}

/// A reinstallation must start every member. Without a record, any volume may belong to one.
fn check_kept_volumes(wanted: &StatefulSet, live: &Live) -> anyhow::Result<()> {
    let pods = wanted.nodes();
    let surplus = pods + 1..=live.accepted.unwrap_or(u64::MAX);
    let kept = live.claims.iter().filter(|it| it.is_bound && surplus.contains(&it.ordinal));
    let Some(highest) = kept.map(|it| it.ordinal).max() else { return Ok(()) };
    bail!(
        "replicas: the volumes above pod {pods} may hold data of the cluster: install with \
         replicas={highest}, and then scale down. If their nodes were removed, delete their \
         claims instead"
    )
}

/// Whether the change starts or extends an update of the pods.
fn is_update(wanted: &StatefulSet, live: &Live) -> bool {
    let is_applied = live.set.as_ref().is_some_and(|set| {
        set.template().revision() == wanted.template().revision()
            && set.first_updated() == wanted.first_updated()
    });
    !is_applied && !wanted.is_stopped()
}

/// The pod with which a rolling update begins.
fn highest_outdated(wanted: &StatefulSet, live: &Live) -> Option<u64> {
    let template = wanted.template();
    let mut updated = live.pods.range(wanted.first_updated()?..);
    updated.rfind(|(_, pod)| pod.revision() != template.revision()).map(|(ordinal, _)| *ordinal)
}

/// An update does not get past a pod that is down, and may be its repair.
fn restarts_ready_pod(wanted: &StatefulSet, live: &Live) -> bool {
    let Some(first) = highest_outdated(wanted, live) else { return false };
    let is_ready = |ordinal: u64| live.ready().any(|(ready, _)| ready == ordinal);
    live.nodes() > 1 && (first..=live.nodes()).all(is_ready)
}

fn check_names(wanted: &StatefulSet, set: &StatefulSet) -> anyhow::Result<()> {
    ensure!(
        wanted.name() == set.name() && wanted.selector() == set.selector(),
        "nameOverride, fullnameOverride and the name of the release cannot change, because the \
         pods and volumes belong to the StatefulSet {}",
        set.name()
    );
    Ok(())
}

/// These settings may change while pods are down, because a wrong value may be the cause.
fn check_fixed_settings(
    wanted: &StatefulSet,
    set: &StatefulSet,
    live: &Live,
) -> anyhow::Result<()> {
    let before = set.template();
    let after = wanted.template();
    let replaced = |name: &str| {
        let previous = before.variable(name)?;
        (previous != after.variable(name)?).then_some(previous)
    };

    if live.is_serving()
        && let Some(address) = replaced("QUIPU_CLUSTER__JOIN")
    {
        bail!(
            "clusterDomain and listeners.peer.port cannot change, because the nodes know each \
             other at {address}"
        );
    }

    let are_peers_ready = live.ready().count() as u64 >= set.nodes().max(2);
    if are_peers_ready && let Some(names) = replaced("QUIPU_TLS__PEER_NAMES") {
        bail!(
            "config.cluster.name cannot change while the nodes run, because they accept only \
             certificates for {names}"
        );
    }
    Ok(())
}

fn check_stop(wanted: &StatefulSet, set: &StatefulSet) -> anyhow::Result<()> {
    let nodes = set.nodes();
    let stops_and_scales = wanted.is_stopped() && wanted.nodes() != nodes;
    let starts_fewer = set.is_stopped() && wanted.nodes() < nodes;
    ensure!(
        !stops_and_scales && !starts_fewer,
        "replicas: a stopped cluster cannot move its data: set replicas={nodes}, and scale while \
         it runs"
    );
    Ok(())
}
