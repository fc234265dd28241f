//! The cluster, the logins of the roles, and workers.

use std::fmt::Debug;

use anyhow::{Context, Result, ensure};
use quipu_client::{Client, ErrorCode, Policy};
use quipu_events::Bus;
use quipu_runtime::free_ports;
use quipu_testkit::until;
use quipu_workflow::{Flow, FlowState, Instance, Nack, Running, State, Task};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use crate::security::Site;
use crate::security::secured::Secured;
pub(super) use crate::security::secured::WAIT;

pub(super) struct Scene {
    pub(super) site: Site,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Starter,
    /// It may send the signal `paid`.
    Signaller,
    Operator,
    Worker,
}

/// A user, and its handle of a flow.
pub(super) struct Login {
    pub(super) name: String,
    pub(super) token: String,
    pub(super) client: Client,
    pub(super) flow: Flow,
}

impl Role {
    /// The rules that `docs/how-to/sagas.md` gives it, for the flow `F`.
    const fn rules(self) -> &'static str {
        match self {
            Self::Starter => "request:F.events/start",
            Self::Signaller => "request:F.events/signal.paid",
            Self::Operator => "subscribe:F.* request:F.events/*",
            Self::Worker => "subscribe:F.* publish:F.events join:F.*",
        }
    }
}

impl Scene {
    /// The nodes also accept plain text, because the tests' Kafka client has no TLS.
    pub(super) async fn start(settings: &[&str]) -> Result<Self> {
        let mut all = vec!["tls.client=accept", "tls.peer=require", "auth.client=require"];
        all.extend_from_slice(settings);
        let mut secured = Secured::prepare(3, &all).await?;
        secured.cluster.open_http()?;
        for (node, port) in (1..).zip(free_ports(3)?) {
            secured.configure_tls(node);
            secured.cluster.node(node).set_flag(&format!("listeners.kafka={port}"));
        }

        let site = Site::start_prepared(secured).await?;
        // With one partition, every instance could block or retain every other.
        site.client.admin().set_policy(Policy::new("flow.*").set("partitions", "1")).await?;
        Ok(Self { site })
    }

    /// Applies a flow, and returns the administrator's handle.
    pub(super) async fn apply(&self, name: &str, steps: &[&str]) -> quipu_client::Result<Flow> {
        let flow = Flow::new(&Bus::new(self.site.client.clone()), name);
        let text = format!("{{flow: {name}, steps: [{}]}}", steps.join(", "));
        Box::pin(flow.apply(&text)).await?;
        Ok(flow)
    }

    pub(super) async fn login(&self, flow: &Flow, role: Role) -> Result<Login> {
        let name = format!("{}-{role:?}", flow.name()).to_lowercase();
        Box::pin(self.login_with(flow, name, role.rules())).await
    }

    /// Creates a user. In its rules, `F` stands for `flow.NAME`.
    pub(super) async fn login_with(&self, flow: &Flow, name: String, rules: &str) -> Result<Login> {
        let rules = rules.replace('F', &format!("flow.{}", flow.name()));
        self.site.set_rules(&name, &Vec::from_iter(rules.split(' ')), &[]).await?;
        let token = self.site.token(&name).await?;

        let secured = &self.site.secured;
        let client = Box::pin(secured.client(secured.token(&token))).await?;
        let flow = Flow::new(&Bus::new(client.clone()), flow.name());
        Ok(Login { name, token, client, flow })
    }

    /// Starts a worker whose action `work` always succeeds.
    pub(super) async fn worker(&self, flow: &Flow) -> Result<Running> {
        let login = self.login(flow, Role::Worker).await?;
        Ok(login.flow.worker().action("work", |_: Task| async { Ok(()) }).start())
    }

    /// Starts a worker whose action `work` waits for the test to give its result.
    pub(super) async fn manual_worker(&self, flow: &Flow) -> Result<ManualWorker> {
        let login = self.login(flow, Role::Worker).await?;
        let (sender, calls) = mpsc::channel::<Call>(1);
        let running = login.flow.worker().state(sender).action("work", forward).start();
        Ok(ManualWorker { calls, _running: running })
    }
}

pub(super) struct ManualWorker {
    calls: mpsc::Receiver<Call>,
    _running: Running,
}

impl ManualWorker {
    pub(super) async fn next_call(&mut self) -> Result<Call> {
        let call = timeout(WAIT, self.calls.recv()).await.context("no action was called")?;
        call.context("the worker has stopped")
    }

    pub(super) fn is_idle(&self) -> bool {
        self.calls.is_empty()
    }
}

/// An action that is running.
pub(super) struct Call {
    pub(super) task: Task,
    result: oneshot::Sender<Result<(), Nack>>,
}

impl Call {
    pub(super) fn end(self, result: Result<(), Nack>) -> Task {
        drop(self.result.send(result));
        self.task
    }
}

async fn forward(task: Task, State(calls): State<mpsc::Sender<Call>>) -> Result<(), Nack> {
    let (result, ended) = oneshot::channel();
    drop(calls.send(Call { task, result }).await);
    ended.await?
}

/// Waits until an instance has a state.
pub(super) async fn reaches(flow: &Flow, id: &str, state: FlowState) -> Result<Instance> {
    until(&format!("{id} to be {state}"), WAIT, async || {
        let instance = Box::pin(flow.get(id)).await?;
        ensure!(instance.state == state, "it is {}: {:?}", instance.state, instance.waits);
        Ok(instance)
    })
    .await
}

pub(super) fn fails_with(result: quipu_client::Result<impl Debug>, code: ErrorCode) -> Result<()> {
    ensure!(result.as_ref().is_err_and(|it| it.code() == Some(code)), "no {code:?}: {result:?}");
    Ok(())
}
