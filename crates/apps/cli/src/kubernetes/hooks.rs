//! The hooks that run before and after every installation, upgrade, rollback and sync.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use quipu_client::{NodeChange, NodeId, ScaleRequest};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::api::Api;
use super::empty;
use super::logins;
use super::plan::{self, Step};
use super::record;
use super::release::{Live, Wanted};
use crate::args::{ApplyArgs, Global, ScaleArgs};
use crate::cluster::{EarlierDeletion, apply, scale};
use crate::exit::{CONFLICT, UNAVAILABLE, code_of};
use crate::{connect, output, readiness, start_point};

/// The chart mounts Secrets here by name, so that the hooks need no right to read any.
const SECRETS_DIR: &str = "/etc/quipu-secrets";
/// How long the pre hook tries to undo an earlier scale-down.
const KEEP_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the post hook retries an error other than unavailability, which a restart may cause.
const RESTART_WAIT: Duration = Duration::from_secs(30);
/// How long all pods must stay unready before they are replaced together.
const DOWN_WAIT: Duration = Duration::from_secs(15);
/// How often a scale-down is repeated for pods that have joined again. They may be in a crash loop.
const REJOINS_MAX: u32 = 3;
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Refuses an unsafe change, or prepares the cluster for it.
pub(super) async fn before(global: &Global) -> anyhow::Result<()> {
    let mut hook = Hook::start(global).await?;
    if plan::steps(&hook.wanted, &hook.live)?.contains(&Step::ReplacePods) {
        hook.wait_for_ready_pod().await?;
    }

    for step in plan::steps(&hook.wanted, &hook.live)? {
        Box::pin(hook.carry_out(step)).await?;
    }
    hook.record_size(record::ACCEPTED).await
}

/// Deletes the logins that the values no longer have, and waits until new nodes have received replicas.
pub(super) async fn after(global: &Global) -> anyhow::Result<()> {
    let hook = Hook::start(global).await?;
    let api = hook.api.clone();
    let selector = format!("quipu/cluster={}", hook.wanted.set.name());
    // Scaling can be interrupted at any point, and the next hook continues it.
    tokio::select! {
        outcome = Box::pin(scale_when_available(hook)) => outcome,
        error = Box::pin(empty::stuck(&api, &selector)) => Err(error),
    }
}

async fn scale_when_available(mut hook: Hook<'_>) -> anyhow::Result<()> {
    let timeout = start_point::duration(&hook.wanted.timeout)?;
    let started = Instant::now();
    let mut unavailable_at = started;
    loop {
        let attempt = async {
            Box::pin(hook.prune_logins()).await?;
            hook.is_scaled().await
        };
        let outcome = Box::pin(attempt).await;
        let error = match outcome {
            Ok(is_scaled) => {
                if !is_scaled {
                    hook.scale(hook.scale_args()).await?;
                }
                return hook.record_size(record::SPREAD).await;
            }
            Err(error) => error,
        };
        if code_of(&error) == UNAVAILABLE {
            unavailable_at = Instant::now();
        }
        if started.elapsed() >= timeout || unavailable_at.elapsed() >= RESTART_WAIT {
            return Err(error);
        }

        output::note(&format!("waiting for the cluster: {error:#}"));
        sleep(RETRY_PAUSE).await;
        hook.live = Live::read(&hook.api, &hook.wanted).await?;
    }
}

/// Fails at once if the cluster refuses the topology, or if it would delete events sooner. Retries
/// until the deadline of the pod if the cluster is unavailable, or if a client has created a topic
/// first.
pub(super) async fn apply_topology(global: &Global, file: PathBuf) -> anyhow::Result<()> {
    let args = ApplyArgs { file, dry_run: false, prune: false, yes: true };
    loop {
        let attempt = async {
            let admin = connect::client(global).await?.admin();
            apply(global, &admin, &args, EarlierDeletion::Refuse, Some(logins::DECLARED)).await
        };
        let Err(error) = Box::pin(attempt).await else { return Ok(()) };
        if !matches!(code_of(&error), UNAVAILABLE | CONFLICT) {
            return Err(error);
        }

        output::note(&format!("waiting for the cluster: {error:#}"));
        sleep(RETRY_PAUSE).await;
    }
}

struct Hook<'a> {
    global: &'a Global,
    api: Api,
    wanted: Wanted,
    live: Live,
}

impl<'a> Hook<'a> {
    async fn start(global: &'a Global) -> anyhow::Result<Self> {
        let wanted = Wanted::from_env()?;
        let api = Api::in_cluster()?;
        let live = Live::read(&api, &wanted).await?;
        Ok(Self { global, api, wanted, live })
    }

    async fn carry_out(&self, step: Step) -> anyhow::Result<()> {
        let api = &self.api;
        let name = self.wanted.set.name();
        match step {
            Step::CheckReferences => self.check_references().await,
            Step::CheckMajority => Box::pin(self.check_majority())
                .await
                .context("the update is refused, because it is not safe to restart the pods"),
            Step::EndEarlier => {
                api.delete(&api.core(&format!("pods/{name}-scale"))).await?;
                self.set_clearance(None).await
            }
            Step::KeepNodes => {
                self.keep_nodes().await;
                Ok(())
            }
            Step::RemoveNodes => self.remove_nodes().await,
            Step::Clear => self.set_clearance(Some(self.wanted.set.nodes())).await,
            Step::ReplacePods => {
                Box::pin(self.check_down()).await?;
                output::note("no pod is ready: replacing all pods together");
                api.delete(&api.apps(&format!("statefulsets/{name}"))).await
            }
        }
    }

    async fn record_size(&self, key: &str) -> anyhow::Result<()> {
        let set = &self.wanted.set;
        record::set_size(&self.api, set.name(), key, set.nodes()).await
    }

    /// Returns after [`DOWN_WAIT`] if no pod becomes ready.
    async fn wait_for_ready_pod(&mut self) -> anyhow::Result<()> {
        let started = Instant::now();
        while !self.live.is_serving() && started.elapsed() < DOWN_WAIT {
            sleep(RETRY_PAUSE).await;
            self.live = Live::read(&self.api, &self.wanted).await?;
        }
        Ok(())
    }

    /// Probes the nodes, because a pod also counts as unready if its kubelet cannot reach the API.
    async fn check_down(&self) -> anyhow::Result<()> {
        for (ordinal, pod) in &self.live.pods {
            let Some(address) = pod.metrics_address() else { continue };
            let is_ready = readiness::is_ready(address).await;
            ensure!(
                !is_ready,
                "pod {ordinal} serves clients, although Kubernetes reports no ready pod: repeat \
                 the change once it reports one"
            );
        }
        Ok(())
    }

    async fn check_references(&self) -> anyhow::Result<()> {
        let advice = "so a new pod could not start: create it first";
        for (name, keys) in &self.wanted.secrets {
            for key in keys {
                let exists = secret_file(name, key).exists();
                ensure!(exists, "there is no Secret {name} with the key {key}, {advice}");
            }
        }

        if let Some(name) = &self.wanted.account {
            let account = self.api.get(&self.api.core(&format!("serviceaccounts/{name}"))).await?;
            ensure!(account.is_some(), "there is no ServiceAccount {name}, {advice}");
        }
        Ok(())
    }

    async fn check_majority(&self) -> anyhow::Result<()> {
        let admin = connect::client(&self.connection()?).await?.admin();
        for node in admin.describe_cluster().await?.nodes {
            admin.change_node(NodeId::new(node.node_id), NodeChange::CheckStop).await?;
        }
        Ok(())
    }

    /// A failure refuses nothing, because the change may be the repair. The post hook retries.
    async fn keep_nodes(&self) {
        let timeout = Some(format!("{}s", KEEP_TIMEOUT.as_secs()));
        let args = ScaleArgs { remove_only: true, timeout, ..self.scale_args() };
        if let Err(error) = self.scale(args).await {
            output::note(&format!("warning: some pods may not be members: {error:#}"));
        }
    }

    async fn remove_nodes(&self) -> anyhow::Result<()> {
        Box::pin(self.scale_down()).await.with_context(|| {
            let nodes = self.live.nodes();
            format!("the surplus pods may not stop; repeat the change, or set replicas={nodes}")
        })
    }

    /// A removed pod that restarts joins as a new node, which is then removed too.
    async fn scale_down(&self) -> anyhow::Result<()> {
        let admin = connect::client(&self.connection()?).await?.admin();
        let args = || ScaleArgs { remove_only: true, ..self.scale_args() };
        for _ in 0..REJOINS_MAX {
            let nodes = admin.describe_cluster().await?.nodes;
            let members = Vec::from_iter(nodes.iter().map(|it| it.node_id));
            let Err(error) = self.scale(args()).await else { return Ok(()) };

            let remaining = admin.scale(self.preview()).await;
            if !remaining.is_ok_and(|it| plan::removes_only_new_nodes(&it, &members)) {
                return Err(error);
            }
            output::note("a surplus pod has joined as a new node: removing that node too");
        }
        self.scale(args()).await
    }

    /// Records the number of pods to which this generation of the StatefulSet may shrink.
    async fn set_clearance(&self, pods: Option<u64>) -> anyhow::Result<()> {
        if self.wanted.has_admission_policy
            && let Some(set) = &self.live.set
        {
            let clearance = pods.map(|pods| format!("{pods}@{}", set.0["metadata"]["generation"]));
            let patch = json!({"metadata": {"annotations": {"quipu/cleared": clearance}}});
            // This subresource accepts annotations, but gives no control over the pods.
            let path = self.api.apps(&format!("statefulsets/{}/status", set.name()));
            self.api.patch(&path, &patch).await?;
        }
        Ok(())
    }

    /// Without TLS, no component has a login, and the hook may not manage any.
    async fn prune_logins(&self) -> anyhow::Result<()> {
        let global = self.connection()?;
        if global.credentials.tls_cert.is_none() {
            return Ok(());
        }
        logins::prune(&global, &self.wanted).await
    }

    /// Uneven load alone is no reason to scale, so that a sync does not undo manual moves.
    async fn is_scaled(&self) -> anyhow::Result<bool> {
        let admin = connect::client(&self.connection()?).await?.admin();
        let plan = admin.scale(self.preview()).await?;
        let has_members = plan.missing.is_empty() && plan.keep.is_empty() && plan.remove.is_empty();

        // Shard 0 is the metadata group, which a new node joins without a rebalance.
        let cluster = admin.describe_cluster().await?;
        let used = Vec::from_iter(cluster.shards.iter().filter(|it| it.shard != 0 && !it.is_empty));
        let has_data = |node: u64| used.iter().any(|shard| shard.replicas.contains(&node));
        let are_all_used = cluster.nodes.iter().all(|it| has_data(it.node_id));

        let set = &self.wanted.set;
        let spread_over = record::size(&self.api, set.name(), record::SPREAD).await?;
        let has_grown = spread_over.is_some_and(|pods| pods < set.nodes());
        let is_spread = !plan.needs_rebalance || (are_all_used && !has_grown);
        Ok(has_members && plan.pending.is_empty() && is_spread)
    }

    fn preview(&self) -> ScaleRequest {
        ScaleRequest {
            addresses: self.wanted.peers.clone(),
            lower_replication: self.wanted.lower_replication,
            validate_only: true,
            ..ScaleRequest::default()
        }
    }

    fn scale_args(&self) -> ScaleArgs {
        ScaleArgs {
            addresses: self.wanted.peers.clone(),
            remove_only: false,
            lower_replication: self.wanted.lower_replication,
            if_reachable: false,
            timeout: Some(self.wanted.timeout.clone()),
            dry_run: false,
            yes: true,
        }
    }

    async fn scale(&self, args: ScaleArgs) -> anyhow::Result<()> {
        Box::pin(scale::run(&self.connection()?, args)).await
    }

    /// The flags that reach the ready pods, whose port and TLS may differ from the wanted ones.
    fn connection(&self) -> anyhow::Result<Global> {
        let Wanted { set, domain, admin_secret, .. } = &self.wanted;
        let template = set.template();
        let mut pods = Vec::from_iter(self.live.ready());
        if pods.is_empty() {
            pods.extend((1..=set.nodes()).map(|ordinal| (ordinal, &template)));
        }

        let mut servers = Vec::new();
        for (ordinal, pod) in &pods {
            let port = pod.port("client").context("a pod has no port named client")?;
            servers.push(format!("{}-{ordinal}.{domain}:{port}", set.name()));
        }
        let mut global = self.global.clone();
        global.servers = Some(servers.join(","));

        // While TLS is being turned on or off, all pods accept clients without it.
        let secrets: Option<Vec<&str>> = pods.iter().map(|(_, pod)| pod.admin_secret()).collect();
        let Some(mut secrets) = secrets else { return Ok(global) };
        secrets.push(admin_secret.as_str());
        let secret = secrets.into_iter().find(|name| secret_file(name, "tls.key").exists());
        let secret = secret.with_context(|| {
            format!("there is no Secret {admin_secret} to log in with: check tls.adminSecret")
        })?;

        global.credentials.tls_ca = Some(secret_file(secret, "ca.crt"));
        global.credentials.tls_cert = Some(secret_file(secret, "tls.crt"));
        global.credentials.tls_key = Some(secret_file(secret, "tls.key"));
        Ok(global)
    }
}

fn secret_file(name: &str, key: &str) -> PathBuf {
    Path::new(SECRETS_DIR).join(name).join(key)
}
