//! Which role may make which call.

use std::collections::BTreeSet;

use anyhow::{Context, Result, bail, ensure};
use futures::TryFutureExt;
use futures::future::LocalBoxFuture;
use quipu_client::queue::Locked;
use quipu_client::stream::Expected;
use quipu_client::{ErrorCode, NewRecord};
use quipu_kafka_wire::KafkaError;
use quipu_testkit::{read_all, until};
use quipu_types::dead_letters::REDRIVE_COUNT;
use quipu_types::record::{BatchBuilder, Record, RecordHeader};
use quipu_workflow::{Filter, Flow, Outcome, Verb};
use serde_json::{Value, json};

use super::scene::Role::{self, Operator, Signaller, Starter, Worker};
use super::scene::{Login, Scene, WAIT};
use crate::http::curl::Curl;
use crate::kafka::requests as kafka;
use crate::security::log_in_to_kafka;

const STORE: &str = "flow.loan.events";
const QUEUE: &str = "flow.loan.work";
const STEPS: [&str; 3] = [
    "{id: check, action: work, compensation: work}",
    "{id: fee, signal: paid, timeout: 1d}",
    "{id: approval, signal: approved, timeout: 1d}",
];
const OTHER_VERSION: &str = "{flow: loan, steps: [{id: check, action: work}]}";
const POLL: &str = r#"{"actions":["work"],"max":1,"wait":"1s"}"#;
const STAFF: &[Role] = &[Operator, Worker];

#[derive(Debug)]
enum Call {
    Start,
    Send(Verb),
    SendToAll,
    /// Of an instance that another login has started.
    Status,
    Get,
    List,
    Count,
    ReadDefinition,
    ReadStream,
    Receive,
    Report,
    Append,
    Apply,
    DeleteStream,
    DeleteQueue,
}

/// Every call, with the roles that may make it.
fn calls() -> [(Call, &'static [Role]); 21] {
    let signal = |name: &str| Call::Send(Verb::Signal { name: name.to_owned(), data: Value::Null });
    [
        (Call::Start, [Starter, Operator, Worker].as_slice()),
        (signal("paid"), [Signaller, Operator, Worker].as_slice()),
        (signal("approved"), STAFF),
        (Call::SendToAll, STAFF),
        (Call::Send(Verb::Cancel { reason: None }), STAFF),
        (Call::Send(Verb::Retry), STAFF),
        (Call::Send(Verb::Skip { output: None }), STAFF),
        (Call::Send(Verb::Undo), STAFF),
        (Call::Send(Verb::Terminate { reason: None }), STAFF),
        (Call::Status, STAFF),
        (Call::Get, STAFF),
        (Call::List, STAFF),
        (Call::Count, STAFF),
        (Call::ReadDefinition, STAFF),
        (Call::ReadStream, STAFF),
        (Call::Report, [Worker].as_slice()),
        (Call::Receive, [Worker].as_slice()),
        (Call::Append, [Worker].as_slice()),
        (Call::Apply, [].as_slice()),
        (Call::DeleteStream, [].as_slice()),
        (Call::DeleteQueue, [].as_slice()),
    ]
}

pub(super) async fn each_role_tries_every_call_on_every_port(scene: &Scene) -> Result<()> {
    if quipu_testkit::skips_without("curl") {
        return Ok(());
    }
    let flow = scene.apply("loan", &STEPS).await?;
    let ports = Box::pin(Ports::new(scene, &flow)).await?;

    // The worker is last, so that the tasks have no result while the others report one.
    for role in [Starter, Signaller, Operator, Worker] {
        let login = scene.login(&flow, role).await?;
        let [grpc_key, http_key] = ["grpc", "http"].map(|port| format!("{role:?}-{port}"));
        flow.start(&()).key(&grpc_key).await?;
        flow.start(&()).key(&http_key).await?;

        for (call, roles) in calls() {
            let what = || format!("{role:?}, {call:?}");
            let grpc = Box::pin(ports.grpc(&login, &call, &grpc_key)).await.with_context(what)?;
            let http = ports.http(&login, &call, &http_key).await.with_context(what)?;
            let is_allowed = roles.contains(&role);
            ensure!([grpc, http] == [is_allowed; 2], "{}: gRPC {grpc}, HTTP {http}", what());
        }
        try_kafka(scene, &login, role).await?;
    }

    ensure!(flow.definition().await?.0 == 1, "the definition has changed");
    Box::pin(check_log(scene)).await
}

/// Makes calls, and returns whether they were allowed. Every caller has the receipt of a real task.
struct Ports {
    curl: Curl,
    grpc_task: Locked,
    http_receipt: String,
}

impl Ports {
    async fn new(scene: &Scene, flow: &Flow) -> Result<Self> {
        let worker = scene.login(flow, Worker).await?;
        flow.start(&()).key("locked").await?;
        let mut receiver = worker.client.queues().receiver([(STORE, QUEUE)]);
        let grpc_task = receiver.receive(1, WAIT).await?.pop().context("no task")?;
        receiver.close().await;

        let secured = &scene.site.secured;
        let curl = Curl::new(secured.cluster.http_url(2));
        let curl = curl.with("--cacert", secured.path("ca.crt").display());
        flow.start(&()).await?;
        let http_receipt = until("a task", WAIT, async || {
            let response = curl.bearer(&worker.token).post("/v1/flows/loan/tasks", POLL).await?;
            let body = response.json(200)?;
            body["tasks"][0]["receipt"].as_str().map(str::to_owned).context("there is none")
        })
        .await?;
        Ok(Self { curl, grpc_task, http_receipt })
    }

    async fn grpc(&self, login: &Login, call: &Call, key: &str) -> Result<bool> {
        let Login { flow, client, .. } = login;
        let streams = client.streams();
        let queues = client.queues();
        let mut receiver = queues.receiver([(STORE, QUEUE)]);
        let filter = Filter { prefix: Some(key.to_owned()), ..Filter::default() };
        let retry = Verb::Retry;

        let calling = match call {
            Call::Start => boxed(flow.start(&()).send()),
            Call::Send(verb) => boxed(flow.send(key, verb.clone(), None)),
            Call::SendToAll => boxed(flow.send_all(&filter, &retry, None, None, 10)),
            Call::Status => boxed(flow.status(key)),
            Call::Get => boxed(flow.get(key)),
            Call::List => boxed(flow.list(&filter, None, 10)),
            Call::Count => boxed(flow.count(&filter)),
            Call::ReadDefinition => boxed(flow.definition()),
            Call::ReadStream => boxed(streams.last(STORE, key)),
            Call::Receive => boxed(receiver.receive(1, WAIT)),
            Call::Report => {
                let Locked { record, receipt, .. } = &self.grpc_task;
                let task = record.revision().context("no revision")?;
                boxed(flow.report("locked", task, receipt, Outcome::Succeeded(Value::Null)))
            }
            Call::Append => {
                let events = vec![NewRecord::new(STORE, "{}")];
                boxed(streams.append(STORE, "forged", Expected::Any, events))
            }
            Call::Apply => boxed(flow.apply(OTHER_VERSION)),
            Call::DeleteStream => boxed(streams.delete(STORE, key, Expected::Any)),
            Call::DeleteQueue => boxed(queues.delete(STORE, QUEUE)),
        };

        let Err(error) = calling.await else { return Ok(true) };
        match error.code() {
            Some(ErrorCode::WrongFlowState) => Ok(true),
            // A login does not see the queues on which it has no right.
            Some(ErrorCode::Denied | ErrorCode::UnknownQueue) => Ok(false),
            Some(_) | None => Err(error.into()),
        }
    }

    async fn http(&self, login: &Login, call: &Call, key: &str) -> Result<bool> {
        let (method, path, body) = self.http_request(call, key);
        let response = self.curl.bearer(&login.token).send(method, &path, &body).await?;
        match response.status {
            200..300 => Ok(true),
            409 if response.body.contains("WRONG_FLOW_STATE") => Ok(true),
            403 => Ok(false),
            404 if response.body.contains("UNKNOWN_QUEUE") => Ok(false),
            _ => bail!("{response}"),
        }
    }

    fn http_request(&self, call: &Call, key: &str) -> (&'static str, String, String) {
        let flow = "/v1/flows/loan";
        let instance = format!("{flow}/instances/{key}");
        let store = format!("/v1/topics/{STORE}");
        let get = |path: String| ("GET", path, String::new());
        let post = |path: String, body: Value| ("POST", path, body.to_string());

        match call {
            Call::Start => post(format!("{flow}/instances"), json!({})),
            Call::Send(Verb::Signal { name, .. }) => {
                post(format!("{instance}/signal"), json!({ "name": name }))
            }
            Call::Send(verb) => post(format!("{instance}/{}", verb.name()), json!({})),
            Call::SendToAll => post(format!("{flow}/bulk/retry?prefix={key}"), json!({})),
            Call::Status => get(format!("{instance}/status")),
            Call::Get => get(instance),
            Call::List => get(format!("{flow}/instances")),
            Call::Count => get(format!("{flow}/counts")),
            Call::ReadDefinition => get(flow.to_owned()),
            Call::ReadStream => get(format!("{store}/streams/{key}")),
            Call::Receive => ("POST", format!("{flow}/tasks"), POLL.to_owned()),
            Call::Report => {
                let body = json!({ "receipt": self.http_receipt, "result": "succeeded" });
                post(format!("{flow}/results"), body)
            }
            Call::Append => {
                let body = json!({ "expected": "any", "events": [{ "value": 1 }] });
                post(format!("{store}/streams/forged"), body)
            }
            Call::Apply => ("PUT", flow.to_owned(), OTHER_VERSION.to_owned()),
            Call::DeleteStream => ("DELETE", format!("{store}/streams/{key}"), String::new()),
            Call::DeleteQueue => ("DELETE", format!("{store}/queues/{QUEUE}"), String::new()),
        }
    }
}

fn boxed<'a, T: 'a>(
    call: impl Future<Output = quipu_client::Result<T>> + 'a,
) -> LocalBoxFuture<'a, quipu_client::Result<()>> {
    Box::pin(call.map_ok(drop))
}

/// The Kafka port can only read a store, and add redriven copies to it. A node checks the rights
/// even if it is not the leader.
async fn try_kafka(scene: &Scene, login: &Login, role: Role) -> Result<()> {
    let mut port = log_in_to_kafka(&scene.site, &login.name, &login.token).await?;
    let timestamp = login.client.now();
    let headers = vec![RecordHeader::new(REDRIVE_COUNT, Some("1".into()))];
    let mut builder = BatchBuilder::new(timestamp);
    builder.push(&Record { timestamp, headers, ..Record::default() })?;
    let copy = builder.finish_plain().bytes().to_vec();

    for (topic, may_publish) in [(STORE, role == Worker), ("flow.loan.definition", false)] {
        let fetched = kafka::fetch(&mut port, kafka::fetch_request(topic, 0)).await?;
        let request = kafka::produce_request(topic, Some(copy.clone()));
        let produced = kafka::produce(&mut port, request).await?;

        let codes = [fetched.error_code, produced.error_code];
        let allowed = codes.map(|it| it != KafkaError::TopicAuthorizationFailed);
        ensure!(allowed == [STAFF.contains(&role), may_publish], "{role:?}, {topic}: {codes:?}");
    }
    Ok(())
}

/// No denied call has stored anything.
async fn check_log(scene: &Scene) -> Result<()> {
    let log = read_all(&scene.site.client, STORE).await?;
    for (author, expected) in [
        ("loan-starter", "start"),
        ("loan-signaller", "signal.paid"),
        ("loan-operator", "cancel signal.approved signal.paid start terminate undo"),
    ] {
        let written = log.iter().filter(|it| it.author() == Some(author));
        let subjects = BTreeSet::from_iter(written.map(|it| it.request_subject()));
        let expected = BTreeSet::from_iter(expected.split(' ').map(Some));
        ensure!(subjects == expected, "{author} has stored {subjects:?}");
    }
    Ok(())
}
