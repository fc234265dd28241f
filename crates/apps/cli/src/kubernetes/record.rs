//! The record of the cluster: a ConfigMap with its id and its size, which outlives the release.

use serde_json::{Value, json};

use super::api::Api;
use crate::exit::{NOT_FOUND, code_of};

/// The number of pods that the pre hook last accepted. Higher volumes belong to removed nodes.
pub(super) const ACCEPTED: &str = "accepted-replicas";
/// The number of pods over which the post hook has last spread the data.
pub(super) const SPREAD: &str = "spread-replicas";

/// The record has no owner and none of the release's labels, so that no tool prunes it.
pub(super) fn new(name: &str, id: &str) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": { "name": object_name(name), "labels": { "quipu/cluster": name } },
        "data": { "id": id },
    })
}

pub(super) fn path(api: &Api, name: &str) -> String {
    api.core(&format!("configmaps/{}", object_name(name)))
}

fn object_name(name: &str) -> String {
    format!("{name}-cluster-id")
}

pub(super) async fn size(api: &Api, name: &str, key: &str) -> anyhow::Result<Option<u64>> {
    let record = api.get(&path(api, name)).await?.unwrap_or_default();
    Ok(record["data"][key].as_str().and_then(|it| it.parse().ok()))
}

/// Never creates the record, because its absence permits a new cluster.
pub(super) async fn set_size(api: &Api, name: &str, key: &str, pods: u64) -> anyhow::Result<()> {
    let patch = json!({"data": {key: pods.to_string()}});
    match api.patch(&path(api, name), &patch).await {
        Err(error) if code_of(&error) == NOT_FOUND => Ok(()),
        outcome => outcome.map(drop),
    }
}
