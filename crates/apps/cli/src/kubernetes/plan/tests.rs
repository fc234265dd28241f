use quipu_client::ScalePlan;
use serde_json::{Value, json};

use super::{removes_only_new_nodes, steps};
use crate::kubernetes::release::{Live, StatefulSet, Wanted};

/// The StatefulSet for values such as `replicas=5 stopped=true`.
fn set(values: &str) -> Value {
    let value = |key: &str, default: &str| {
        let mut pairs = values.split(' ').filter_map(|it| it.split_once('='));
        pairs.find(|it| it.0 == key).map_or(default, |it| it.1).to_owned()
    };
    let nodes: u64 = value("replicas", "3").parse().unwrap();
    let replicas = if values.contains("stopped") { 0 } else { nodes };
    let skipped: u64 = value("skipped", "0").parse().unwrap();

    let mut claims = Vec::new();
    for (volume, size) in [("data", value("size", "1Gi")), ("journal", value("journal", ""))] {
        if !size.is_empty() {
            let resources = json!({"requests": {"storage": size}});
            let spec = json!({"storageClassName": value("class", "a"), "resources": resources});
            claims.push(json!({"metadata": {"name": volume}, "spec": spec}));
        }
    }
    let env = json!([
        {"name": "QUIPU_CLUSTER__JOIN", "value": value("join", "a")},
        {"name": "QUIPU_TLS__PEER_NAMES", "value": value("names", "a")},
    ]);
    let template = json!({
        "metadata": {"annotations": {"quipu/revision": value("image", "old")}},
        "spec": {"containers": [{"name": "quipu", "env": env}]},
    });
    let metadata = json!({
        "name": value("name", "q"),
        "namespace": "events",
        "labels": {"helm.sh/chart": value("chart", "quipu-0.1.0-rc.1")},
        "annotations": {"quipu/nodes": nodes.to_string()},
    });
    let strategy = value("strategy", "RollingUpdate");
    let spec = json!({
        "replicas": replicas,
        "selector": {"matchLabels": {"app.kubernetes.io/instance": value("release", "q")}},
        "updateStrategy": {"type": strategy, "rollingUpdate": {"partition": skipped}},
        "template": template,
        "volumeClaimTemplates": claims,
    });
    json!({"metadata": metadata, "spec": spec})
}

/// The steps or the refusal. `states` has a letter for each pod: `R` is ready, `N` ready with the
/// new image, `T` ready but terminating, `d` down, `p` pending without a volume, and `-` missing.
fn outcome(before: &str, states: &str, after: &str) -> String {
    let existing = StatefulSet(set(before));
    let mut pods = Vec::new();
    let mut claims = Vec::new();
    for (index, state) in states.chars().enumerate() {
        let pod = format!("q-{}", index + 1);
        for template in existing.claim_templates() {
            let name = format!("{}-{pod}", template["metadata"]["name"].as_str().unwrap());
            let volume = (state != 'p').then_some("bound");
            claims.push(json!({"metadata": {"name": name}, "spec": {"volumeName": volume}}));
        }
        if state == '-' {
            continue;
        }

        let ready = if state.is_uppercase() { "True" } else { "False" };
        let revision = if state == 'N' { "new" } else { "old" };
        let deleted = (state == 'T').then_some("now");
        let annotations = json!({"quipu/revision": revision});
        pods.push(json!({
            "metadata": {"name": pod, "deletionTimestamp": deleted, "annotations": annotations},
            "status": {"conditions": [{"type": "Ready", "status": ready}]},
        }));
    }

    let wanted = Wanted {
        set: StatefulSet(set(after)),
        chart: "quipu".to_owned(),
        maintenance: if after.contains("maintain") { vec![4] } else { Vec::new() },
        ..Wanted::default()
    };
    let nodes = existing.nodes();
    let sets = if before.contains("deleted") { Vec::new() } else { vec![existing.0] };
    let accepted = before.contains("recorded").then_some(nodes);
    match steps(&wanted, &Live { accepted, ..Live::select(&wanted, sets, pods, &claims) }) {
        Ok(steps) => format!("{steps:?}"),
        Err(refusal) => refusal.to_string(),
    }
}

#[test]
fn each_change_of_a_release_is_prepared_or_refused() {
    let start = "[EndEarlier]";
    let keep = "[EndEarlier, KeepNodes]";
    let add_or_repair = "[CheckReferences, EndEarlier, KeepNodes]";
    let update = "[CheckReferences, EndEarlier, KeepNodes, CheckMajority]";
    let shrink = "[EndEarlier, RemoveNodes, Clear]";
    let both = "[CheckReferences, CheckMajority, EndEarlier, RemoveNodes, Clear]";
    let replace = "[EndEarlier, ReplacePods]";

    for (before, pods, after, expected) in [
        // Installations, also next to other releases and charts.
        ("deleted", "", "journal=9Gi", start),
        ("deleted recorded", "TTT--", "image=new size=2Gi", start),
        ("deleted recorded replicas=4", "-----", "", "install with replicas=4"),
        ("deleted recorded replicas=5", "---", "", start),
        ("deleted", "-----", "", "install with replicas=5"),
        ("name=other release=other", "", "", start),
        ("name=other chart=quipu-audit-0.1.0", "", "", start),
        // No change.
        ("", "RRR", "size=1024Mi", keep),
        ("size=1181116006400m", "dRR", "size=1.1Gi", keep),
        ("image=new", "dRR", "image=new", keep),
        ("", "dd-", "", start),
        // Updates.
        ("", "dRR", "image=new", update),
        ("deleted", "RRR", "image=new", update),
        ("image=new skipped=2", "RRN", "image=new", update),
        ("", "RdN", "image=new", add_or_repair),
        ("", "TT-", "image=new", add_or_repair),
        ("", "RRR", "image=new strategy=OnDelete", add_or_repair),
        ("replicas=1", "R", "replicas=1 image=new", add_or_repair),
        ("", "ddd", "image=new join=b names=b", replace),
        ("", "ddd", "image=new skipped=2", start),
        // Scaling.
        ("", "RRR", "replicas=5", add_or_repair),
        ("", "ddd--", "replicas=5", replace),
        ("replicas=5", "RRRd-", "", shrink),
        ("replicas=5", "RRRdd", "replicas=5", keep),
        ("", "RRR-T", "", shrink),
        ("replicas=5", "RRRRR", "image=new", both),
        ("replicas=5", "ddd--", "", "with replicas=5 first"),
        ("deleted", "ddddd", "", "with replicas=5 first"),
        ("", "dpp", "replicas=1", "[EndEarlier, Clear, ReplacePods]"),
        // Stopped clusters.
        ("", "RRR", "stopped image=new", keep),
        ("", "ddd", "stopped image=new", start),
        ("stopped", "T--", "replicas=5", start),
        ("", "RRR", "stopped replicas=5", "set replicas=3"),
        ("stopped", "---", "replicas=1", "set replicas=3"),
        ("", "RRR", "stopped maintain", "no volume claim data-q-4"),
        // Names and fixed settings.
        ("", "RRR", "name=other", "belong to the StatefulSet q"),
        ("", "RRR", "release=other", "belong to the StatefulSet q"),
        ("", "RRd", "join=b", "listeners.peer.port cannot change"),
        ("", "RRR", "names=b", "config.cluster.name cannot change"),
        // Storage.
        ("", "RRR", "journal=9Gi", "cannot be added"),
        ("deleted", "---", "journal=9Gi", "cannot be added"),
        ("journal=9Gi", "RRR", "", "cannot be removed"),
        ("deleted journal=9Gi", "---", "", "cannot be removed"),
        ("journal=9Gi", "RRR", "journal=1T", ":\n  kubectl -n events patch pvc journal-q-1 -p"),
        ("", "Rp", "class=b", "orphan\n  kubectl -n events delete pod/q-2 pvc/data-q-2 "),
        ("size=2Gi replicas=5", "RRRRR", "", ":\n  kubectl -n events delete statefulset q "),
    ] {
        let outcome = outcome(before, pods, after);
        assert!(outcome.contains(expected), "{before:?} with {pods} to {after:?}: {outcome}");
    }
}

#[test]
fn a_scale_down_is_repeated_for_a_restarted_pod_but_not_against_another_command() {
    let removing = |nodes: &[u64]| ScalePlan {
        remove: nodes.iter().map(|node| (*node, String::new())).collect(),
        ..ScalePlan::default()
    };
    for (remaining, expected) in [
        (removing(&[6]), true),
        (removing(&[]), false),
        (removing(&[4, 6]), false),
        (ScalePlan { uninvite: vec!["quipu-4:9292".to_owned()], ..removing(&[6]) }, false),
        (ScalePlan { keep: removing(&[3]).remove, ..removing(&[6]) }, false),
    ] {
        assert_eq!(removes_only_new_nodes(&remaining, &[1, 2, 3, 4, 5]), expected, "{remaining:?}");
    }
}
