//! A release as the chart wants it, and as Kubernetes has it.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use anyhow::Context;
use serde::Deserialize;
use serde_json::Value;

use super::api::Api;
use super::record;

/// What the template `quipu.wanted` renders.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Wanted {
    pub(super) set: StatefulSet,
    /// The name of the chart, or its alias in a parent chart.
    pub(super) chart: String,
    /// The DNS name of the headless service.
    pub(super) domain: String,
    pub(super) peers: Vec<String>,
    /// It has a name also without TLS, because the running pods may still use it.
    pub(super) admin_secret: String,
    /// The keys that a pod needs, for each Secret that the release does not create.
    pub(super) secrets: BTreeMap<String, Vec<String>>,
    /// The pods' service account, unless the release creates it.
    pub(super) account: Option<String>,
    /// The ordinals of the pods whose volumes the maintenance pod mounts.
    pub(super) maintenance: Vec<u64>,
    /// The components that have a login, such as `sinks.lake`.
    pub(super) logins: Vec<String>,
    /// The names in `topology.users`.
    pub(super) users: Vec<String>,
    /// The names in `topology.groups`.
    pub(super) groups: Vec<String>,
    pub(super) has_admission_policy: bool,
    pub(super) lower_replication: bool,
    pub(super) timeout: String,
}

impl Wanted {
    pub(super) fn from_env() -> anyhow::Result<Self> {
        let json = std::env::var("WANTED").context("$WANTED: only the chart runs this command")?;
        quipu_json::from_str(&json).context("$WANTED: use the chart of this image's version")
    }
}

#[derive(Clone, Debug, Default, Deserialize)]
pub(super) struct StatefulSet(pub(super) Value);

impl StatefulSet {
    pub(super) fn name(&self) -> &str {
        text(&self.0["metadata"]["name"])
    }

    pub(super) fn selector(&self) -> &Value {
        &self.0["spec"]["selector"]["matchLabels"]
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.0["spec"]["replicas"] == 0
    }

    /// The number of nodes, also while they are stopped.
    pub(super) fn nodes(&self) -> u64 {
        if self.is_stopped() {
            return annotation(&self.0, "quipu/nodes").parse().unwrap_or(0);
        }
        self.0["spec"]["replicas"].as_u64().unwrap_or(0)
    }

    pub(super) fn template(&self) -> Pod {
        Pod(self.0["spec"]["template"].clone())
    }

    pub(super) fn claim_templates(&self) -> &[Value] {
        items(&self.0["spec"]["volumeClaimTemplates"])
    }

    /// The lowest ordinal that an update restarts. `None` if the user deletes the pods.
    pub(super) fn first_updated(&self) -> Option<u64> {
        let strategy = &self.0["spec"]["updateStrategy"];
        let skipped = strategy["rollingUpdate"]["partition"].as_u64().unwrap_or(0);
        (strategy["type"] == "RollingUpdate").then_some(skipped + 1)
    }

    /// Whether this is the release's StatefulSet, possibly under another name.
    fn belongs_to(&self, wanted: &Wanted) -> bool {
        let chart = text(&self.0["metadata"]["labels"]["helm.sh/chart"]);
        let major_version = chart.split_once('.').map_or(chart, |(start, _)| start);
        let is_of_chart = major_version.rsplit_once('-').is_some_and(|it| it.0 == wanted.chart);

        // Argo CD may overwrite this label in the metadata, but not in the selector.
        let release = "app.kubernetes.io/instance";
        let is_of_release = self.selector()[release] == wanted.set.selector()[release];
        self.name() == wanted.set.name() || (is_of_chart && is_of_release)
    }
}

/// The pod of a node, or its template.
#[derive(Clone, Debug)]
pub(super) struct Pod(pub(super) Value);

impl Pod {
    pub(super) fn name(&self) -> &str {
        text(&self.0["metadata"]["name"])
    }

    pub(super) fn revision(&self) -> &str {
        annotation(&self.0, "quipu/revision")
    }

    fn is_ready(&self) -> bool {
        let conditions = items(&self.0["status"]["conditions"]);
        conditions.iter().any(|it| it["type"] == "Ready" && it["status"] == "True")
    }

    fn is_terminating(&self) -> bool {
        !self.0["metadata"]["deletionTimestamp"].is_null()
    }

    pub(super) fn variable(&self, name: &str) -> Option<&str> {
        find(&self.container()?["env"], name)?["value"].as_str()
    }

    pub(super) fn port(&self, name: &str) -> Option<u16> {
        let port = find(&self.container()?["ports"], name)?;
        u16::try_from(port["containerPort"].as_u64()?).ok()
    }

    /// `None` if the pod has not started, or is terminating.
    pub(super) fn metrics_address(&self) -> Option<SocketAddr> {
        if self.is_terminating() {
            return None;
        }
        let ip = text(&self.0["status"]["podIP"]).parse().ok()?;
        Some(SocketAddr::new(ip, self.port("metrics")?))
    }

    /// `None` without TLS.
    pub(super) fn admin_secret(&self) -> Option<&str> {
        find(&self.0["spec"]["volumes"], "admin")?["secret"]["secretName"].as_str()
    }

    fn container(&self) -> Option<&Value> {
        find(&self.0["spec"]["containers"], "quipu")
    }
}

/// The objects that exist.
#[derive(Debug)]
pub(super) struct Live {
    /// There is none before an installation, or while the volumes are being enlarged.
    pub(super) set: Option<StatefulSet>,
    /// By ordinal.
    pub(super) pods: BTreeMap<u64, Pod>,
    pub(super) claims: Vec<Claim>,
    /// See [`record::ACCEPTED`].
    pub(super) accepted: Option<u64>,
}

/// A volume claim of a node.
#[derive(Debug)]
pub(super) struct Claim {
    /// `data` or `journal`.
    pub(super) volume: String,
    pub(super) ordinal: u64,
    pub(super) is_bound: bool,
}

impl Live {
    pub(super) async fn read(api: &Api, wanted: &Wanted) -> anyhow::Result<Self> {
        let nodes = "app.kubernetes.io/component=node";
        let sets = api.list(&api.apps("statefulsets"), nodes).await?;
        let pods = api.list(&api.core("pods"), nodes).await?;
        // A claim that a user has created from a snapshot has no labels.
        let claims = api.list(&api.core("persistentvolumeclaims"), "").await?;
        let accepted = record::size(api, wanted.set.name(), record::ACCEPTED).await?;
        Ok(Self { accepted, ..Self::select(wanted, sets, pods, &claims) })
    }

    /// Selects the objects of the release from those of its namespace.
    pub(super) fn select(
        wanted: &Wanted,
        sets: Vec<Value>,
        pods: Vec<Value>,
        claims: &[Value],
    ) -> Self {
        let prefix = format!("{}-", wanted.set.name());
        let ordinal = |pod: &str| pod.strip_prefix(&prefix)?.parse::<u64>().ok();
        let set = sets.into_iter().map(StatefulSet).find(|it| it.belongs_to(wanted));

        // A terminating pod may serve for long, unless the whole cluster stops.
        let is_running = set.as_ref().is_some_and(|it| !it.is_stopped());
        let pods = pods.into_iter().map(Pod).filter(|pod| is_running || !pod.is_terminating());
        let pods = pods.filter_map(|pod| Some((ordinal(pod.name())?, pod)));

        let claims = claims.iter().filter_map(|claim| {
            let (volume, pod) = text(&claim["metadata"]["name"]).split_once('-')?;
            let is_bound = !text(&claim["spec"]["volumeName"]).is_empty();
            Some(Claim { volume: volume.to_owned(), ordinal: ordinal(pod)?, is_bound })
        });
        let claims = claims.filter(|it| matches!(it.volume.as_str(), "data" | "journal"));
        Self { set, pods: pods.collect(), claims: claims.collect(), accepted: None }
    }

    pub(super) fn ready(&self) -> impl Iterator<Item = (u64, &Pod)> {
        self.pods.iter().filter(|(_, pod)| pod.is_ready()).map(|(ordinal, pod)| (*ordinal, pod))
    }

    pub(super) fn is_serving(&self) -> bool {
        self.ready().next().is_some()
    }

    /// The number of nodes. It includes those that still serve after a scale-down without hooks.
    pub(super) fn nodes(&self) -> u64 {
        match &self.set {
            Some(set) => self.ready().map(|(ordinal, _)| ordinal).fold(set.nodes(), u64::max),
            None => self.pods.keys().copied().fold(0, u64::max),
        }
    }
}

/// Kubernetes omits empty strings.
pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn annotation<'a>(object: &'a Value, name: &str) -> &'a str {
    text(&object["metadata"]["annotations"][name])
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map(Vec::as_slice).unwrap_or_default()
}

fn find<'a>(list: &'a Value, name: &str) -> Option<&'a Value> {
    items(list).iter().find(|it| it["name"] == name)
}
