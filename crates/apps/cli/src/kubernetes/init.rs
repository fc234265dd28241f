//! `quipu kubernetes init`: the init container of a node. It writes the node's rack and the permit
//! to form a cluster to the node's volume. A node that has run before starts also without the API.

use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use quipu_runtime::Clock;
use quipu_types::ClusterId;
use serde_json::json;
use uuid::Uuid;

use super::api::Api;
use super::record;
use crate::args::InitPodArgs;
use crate::output;

/// How long a request that the node can do without may delay its start.
const OPTIONAL_TIMEOUT: Duration = Duration::from_secs(5);

/// Reads which cluster a data directory belongs to. Returns `None` if it belongs to none.
pub type ReadCluster = fn(&Path) -> anyhow::Result<Option<ClusterId>>;

pub(super) async fn run(args: &InitPodArgs, read_cluster: ReadCluster) -> anyhow::Result<()> {
    let api = Api::in_cluster()?;
    if let Some(label) = &args.rack_label {
        save_rack(&api, args, label).await?;
    }

    let Some(name) = &args.record else { return Ok(()) };
    let recorded = match read_cluster(&args.volume.join("data")) {
        Ok(None) if args.ordinal == 1 => return obtain_permit(&api, name, args).await,
        Ok(None) => Ok(()),
        Ok(Some(cluster)) => briefly(update_record(&api, name, cluster)).await,
        // The node itself repairs or rejects such a directory.
        Err(error) => Err(error),
    };
    if let Err(error) = recorded {
        output::note(&format!("warning: the record of the cluster was not checked: {error:#}"));
    }
    Ok(())
}

async fn save_rack(api: &Api, args: &InitPodArgs, label: &str) -> anyhow::Result<()> {
    let file = args.volume.join("rack");
    let saved = read(&file)?;
    let request = machine_label(api, &args.machine, label);
    let found = if saved.is_some() { briefly(request).await } else { request.await };

    let rack = choose_rack(found, saved.as_deref())?;
    output::note(&format!("the rack of this node is {rack:?}"));
    // A node whose volume is full must still start.
    if saved.as_ref() != Some(&rack) {
        write(&file, &rack)?;
    }
    Ok(())
}

async fn machine_label(api: &Api, machine: &str, label: &str) -> anyhow::Result<Option<String>> {
    let object = api.get(&format!("/api/v1/nodes/{machine}")).await?;
    let object = object.with_context(|| format!("Kubernetes has no node {machine}"))?;
    let value = object["metadata"]["labels"][label].as_str().unwrap_or_default();
    if value.is_empty() {
        output::note(&format!("warning: the machine {machine} has no label {label}"));
        return Ok(None);
    }
    Ok(Some(value.to_owned()))
}

/// Only another label changes a saved rack.
fn choose_rack(
    found: anyhow::Result<Option<String>>,
    saved: Option<&str>,
) -> anyhow::Result<String> {
    match (found, saved) {
        (Ok(Some(rack)), _) => Ok(rack),
        (Ok(None), saved) => Ok(saved.unwrap_or_default().to_owned()),
        (Err(error), Some(saved)) => {
            output::note(&format!("warning: the node keeps its previous rack: {error:#}"));
            Ok(saved.to_owned())
        }
        (Err(error), None) => {
            Err(error.context("read the machine's zone (an empty rack.nodeLabel turns this off)"))
        }
    }
}

/// Writes the permit only if the record was created for this volume. The id is saved before it is
/// recorded, so that another attempt recognizes the record.
async fn obtain_permit(api: &Api, name: &str, args: &InitPodArgs) -> anyhow::Result<()> {
    let permit = args.volume.join("form-permit");
    let candidate = args.volume.join("form-candidate");
    if permit.try_exists()? {
        // The record may have changed since an earlier start obtained this permit.
        std::fs::rename(&permit, &candidate).context("withdraw the unused permit")?;
    }
    let id = read(&candidate)?.unwrap_or_else(|| Uuid::new_v4().to_string());
    write(&candidate, &id)?;

    let recorded = record_if_absent(api, name, &id).await?;
    if recorded != id {
        report_empty_volume(api, name, args, &recorded).await;
        return Ok(());
    }
    output::note(&format!("this is the first installation: this node may form cluster {id}"));
    std::fs::rename(&candidate, &permit).context("write the permit to form a cluster")
}

/// Creates an event, because a tool that waits for ready pods runs no hook that could report this.
async fn report_empty_volume(api: &Api, name: &str, args: &InitPodArgs, cluster: &str) {
    let message = format!(
        "the volume is empty, and cluster {cluster} was installed here, so this node only joins. \
         If all volumes are lost, the pods stay unready, and their logs show how to continue"
    );
    output::note(&message);

    let pod = format!("{name}-{}", args.ordinal);
    let now = jiff::Timestamp::from_millisecond(Clock::system().wall_ms()).unwrap_or_default();
    let now = now.to_string();
    let event = json!({
        "apiVersion": "v1",
        "kind": "Event",
        "metadata": { "name": format!("{pod}.{}", args.uid) },
        "involvedObject": {
            "apiVersion": "v1",
            "kind": "Pod",
            "namespace": api.namespace,
            "name": pod,
            "uid": args.uid,
        },
        "type": "Warning",
        "reason": "EmptyVolume",
        "message": message,
        "firstTimestamp": now,
        "lastTimestamp": now,
    });
    if let Err(error) = briefly(api.create(&api.core("events"), &event)).await {
        output::note(&format!("warning: the pod's event was not created: {error:#}"));
    }
}

/// The record may be missing or outdated after `quipu recover` or a restore of the volumes.
async fn update_record(api: &Api, name: &str, cluster: ClusterId) -> anyhow::Result<()> {
    let id = cluster.to_string();
    if record_if_absent(api, name, &id).await? != id {
        api.patch(&record::path(api, name), &record::new(name, &id)).await?;
    }
    Ok(())
}

/// Returns the id that is on record afterwards.
async fn record_if_absent(api: &Api, name: &str, id: &str) -> anyhow::Result<String> {
    let path = record::path(api, name);
    let mut found = api.get(&path).await?;
    if found.is_none() {
        api.create(&api.core("configmaps"), &record::new(name, id)).await?;
        found = api.get(&path).await?;
    }
    let found = found.with_context(|| format!("{path} was deleted concurrently"))?;
    Ok(found["data"]["id"].as_str().unwrap_or_default().to_owned())
}

async fn briefly<T>(request: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let outcome = tokio::time::timeout(OPTIONAL_TIMEOUT, request).await;
    outcome.context("the request to the Kubernetes API did not succeed")?
}

/// Follows no link, because the node could point one at this container's token.
fn read(file: &Path) -> anyhow::Result<Option<String>> {
    ensure!(!file.is_symlink(), "{} is a symbolic link: delete it", file.display());
    match std::fs::read_to_string(file) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        text => text.map(Some).with_context(|| format!("read {}", file.display())),
    }
}

fn write(file: &Path, text: &str) -> anyhow::Result<()> {
    quipu_disk::write_atomic(&*quipu_disk::real(), file, text.as_bytes())
        .with_context(|| format!("write {}", file.display()))
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;

    use super::*;

    #[cfg(unix)]
    #[test]
    fn a_link_on_the_volume_does_not_reveal_the_token() {
        let dir = tempfile::tempdir().unwrap();
        let token = dir.path().join("token");
        let link = dir.path().join("rack");
        std::fs::write(&token, "secret").unwrap();
        std::os::unix::fs::symlink(&token, &link).unwrap();

        assert!(read(&link).unwrap_err().to_string().contains("is a symbolic link"));
    }

    #[test]
    fn a_node_never_loses_its_rack_and_needs_the_api_only_at_its_first_start() {
        for (found, saved, expected) in [
            (Ok(Some("b".to_owned())), Some("a"), Some("b")),
            (Ok(None), Some("a"), Some("a")),
            (Ok(None), None, Some("")),
            (Err(anyhow!("down")), Some("a"), Some("a")),
            (Err(anyhow!("down")), Some(""), Some("")),
            (Err(anyhow!("down")), None, None),
        ] {
            assert_eq!(choose_rack(found, saved).ok().as_deref(), expected, "{saved:?}");
        }
    }
}
