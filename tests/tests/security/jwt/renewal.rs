//! Quipu's client, worker and command line with JWTs that expire while they run.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use quipu_client::{
    AccessChange, Client, ConsumerState, Error, ErrorCode, NewRecord, NewTopic, Rebalance, Record,
    Security, TokenSource,
};
use quipu_proto::v1::ProduceRequest;
use quipu_testkit::{metrics, read_all, until};
use quipu_worker::{Attempt, Worker};
use serde_json::json;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep, timeout};

use super::{Site, trusted};
use crate::security::access::streams::LIFETIMES;
use crate::security::connection::{EXPIRED, decoded, refused};
use crate::security::issuer::Issuer;
use crate::security::secured::WAIT;
use crate::security::{requests, role, user};

const PARTITIONS: u32 = 3;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_renew_their_jwts_before_they_expire() -> Result<()> {
    let site = Site::start(1, &[]).await?;
    cases! {
        site;
        streams_move_to_new_jwts_without_an_error
        a_disabled_user_is_notified_although_its_jwts_are_new
        the_command_line_takes_a_jwt_from_a_file_a_command_or_a_context
    }
    site.end();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_continue_after_an_expiry_unless_their_jwt_is_fixed() -> Result<()> {
    let site = Site::start(1, &[]).await?;
    let (issuer, _) = trusted(&site, "corp").await?;
    tokio::try_join!(
        Box::pin(a_source_may_fail_and_hang_past_the_expiry(&site, &issuer)),
        Box::pin(a_fixed_jwt_ends_with_an_error_that_names_the_remedy(&site, &issuer)),
        Box::pin(a_stream_answers_all_that_it_has_stored_before_it_ends(&site, &issuer)),
    )?;
    site.end();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: over two minutes, because nodes limit how often they fetch keys"]
async fn jwts_of_20_s_carry_a_worker_through_ten_renewals_and_three_new_keys() -> Result<()> {
    // A node fetches unknown keys at most every 30 s, and a new key is first used at the next
    // renewal, which is up to 10 s later.
    const KEY_LIFETIME: Duration = Duration::from_secs(45);
    let site = Site::start(3, &[]).await?;
    let (issuer, _) = trusted(&site, "corp").await?;
    let source = Source::lasting(&issuer, "sms", 20);
    let rotate_keys = async {
        for id in ["second", "third", "fourth"] {
            issuer.withdraw(&issuer.rotate(id));
            sleep(KEY_LIFETIME).await;
        }
        Ok(())
    };
    let pause = Duration::from_millis(200);
    let events = Box::pin(carry(&site, ("corp", "sms"), &source, pause, rotate_keys)).await?.events;
    let (jwts, expiries) = (source.issued(), expiries(&site).await?);
    println!("{events} events, {jwts} JWTs, {expiries} requests failed with CREDENTIAL_EXPIRED");
    ensure!(jwts >= 10 && expiries < 0.5, "{jwts} JWTs, {expiries} expiries");
    site.end();
    Ok(())
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Works,
    Fails,
    Hangs,
}

/// A token callback that counts its JWTs, and that can fail or hang.
struct Source {
    callback: TokenSource,
    mode: watch::Sender<Mode>,
    issued: Arc<AtomicU32>,
}

impl Source {
    fn new(sign: impl Fn() -> String + Clone + Send + Sync + 'static) -> Self {
        let ((mode, modes), issued) = (watch::channel(Mode::Works), Arc::new(AtomicU32::new(0)));
        let count = Arc::clone(&issued);
        let callback = TokenSource::callback(move || {
            let (mut modes, sign, count) = (modes.clone(), sign.clone(), Arc::clone(&count));
            async move {
                let mode = *modes.wait_for(|mode| *mode != Mode::Hangs).await?;
                ensure!(mode == Mode::Works, "the identity provider is down");
                count.fetch_add(1, Ordering::Relaxed);
                Ok(sign())
            }
        });
        Self { callback, mode, issued }
    }

    fn lasting(issuer: &Issuer, subject: &str, seconds: u64) -> Self {
        let (issuer, subject) = (issuer.clone(), subject.to_owned());
        Self::new(move || issuer.jwt_lasting(&subject, Duration::from_secs(seconds)))
    }

    fn issued(&self) -> u32 {
        self.issued.load(Ordering::Relaxed)
    }

    async fn issues(&self, count: u32) -> Result<()> {
        let wanted = self.issued() + count;
        until("new JWTs", WAIT, async || (self.issued() >= wanted).then_some(()).context("too few"))
            .await
    }

    /// On a busy machine, the first JWT may expire before the login.
    async fn client(&self, site: &Site) -> Result<Client> {
        let security = Security { token: Some(self.callback.clone()), ..site.secured.anonymous() };
        until("a login", WAIT, || Box::pin(site.secured.client(security.clone()))).await
    }
}

/// Creates a topic, and a user of the issuer `prefix` that may use it. Both are called `name`, and so
/// is the user's group.
async fn prepare(site: &Site, (prefix, name): (&str, &str), partitions: u32) -> Result<()> {
    let rules = ["publish", "subscribe", "join"].map(|action| format!("{action}:{name}"));
    let role = role(name, &rules.each_ref().map(String::as_str), &[]);
    let admin = site.client.admin();
    admin.change_access(vec![role, user(&format!("{prefix}/{name}"), &[name])]).await?;
    admin.create_topic(NewTopic::new(name).partitions(partitions)).await?;
    Ok(())
}

/// The number of requests that were still open when their credential expired.
async fn expiries(site: &Site) -> Result<f64> {
    metrics::sum(&site.secured.cluster, "quipu_requests_total", &[EXPIRED]).await
}

/// The numbers in the records of each partition, in their order.
fn numbers(records: &[Record]) -> Result<Vec<Vec<u32>>> {
    let mut numbers = vec![Vec::new(); PARTITIONS as usize];
    for record in records {
        let text = str::from_utf8(record.value.as_deref().unwrap_or_default())?;
        numbers[record.partition as usize].push(text.parse()?);
    }
    Ok(numbers)
}

struct Carried {
    events: u32,
    has_reconnected: bool,
}

/// Runs a producer and a worker until `script` ends. Checks that neither gets an error, that each
/// event is stored and handled once and in order, and that the group never changes.
async fn carry(
    site: &Site,
    names: (&str, &str),
    source: &Source,
    pause: Duration,
    script: impl Future<Output = Result<()>>,
) -> Result<Carried> {
    let name = names.1;
    prepare(site, names, PARTITIONS).await?;
    let client = source.client(site).await?;
    let (handled, changes) = (Arc::new(Mutex::new(Vec::new())), Arc::new(Mutex::new(Vec::new())));
    let (all_handled, all_changes) = (Arc::clone(&handled), Arc::clone(&changes));
    let handler = move |event: Attempt| {
        all_handled.lock().expect("it is not poisoned").push(Record::clone(&event));
        std::future::ready(Ok(()))
    };
    let consumer = client.subscribe([name]).group(name).concurrency(1);
    let consumer = consumer
        .on_rebalance(move |change| all_changes.lock().expect("it is not poisoned").push(change));
    let ((stop, stopped), (joined, states)) = (oneshot::channel(), oneshot::channel());
    let on_joined = |states| drop(joined.send(states));
    let worker =
        Worker::new(consumer).run_observed(handler, stopped, watch::Sender::new(false), on_joined);

    let has_handled = async |count: u32| {
        let is_done = async || {
            let done = handled.lock().expect("it is not poisoned").len();
            ensure!(done >= count as usize, "it has handled {done} of {count}");
            Ok(())
        };
        until("the worker", WAIT, is_done).await
    };
    let epoch = async || anyhow::Ok(site.client.admin().describe_group(name).await?.summary.epoch);
    let driver = async {
        let mut states: watch::Receiver<ConsumerState> = states.await?;
        let producer = client.producer().build()?;
        let mut events = 0;
        let mut publish = async || {
            let mut deliveries = Vec::new();
            for _ in 0..4 * PARTITIONS {
                let record =
                    NewRecord::new(name, events.to_string()).partition(events % PARTITIONS);
                deliveries.push(producer.enqueue(record).await?);
                events += 1;
            }
            for delivery in deliveries {
                delivery.await?;
            }
            anyhow::Ok(events)
        };
        has_handled(publish().await?).await?;
        let first_epoch = epoch().await?;
        let (ended, mut has_ended) = oneshot::channel();
        let publishing = async {
            while has_ended.try_recv().is_err() {
                publish().await?;
                sleep(pause).await;
            }
            publish().await
        };
        let scripted = async { script.await.map(|()| ended.send(()).is_ok()) };
        let mut running = Box::pin(async { tokio::try_join!(publishing, scripted) });
        let is_broken = |state: &ConsumerState| matches!(state, ConsumerState::Reconnecting { .. });
        let broken = async { states.wait_for(is_broken).await.is_ok() };
        let ((events, _), has_reconnected) = tokio::select! {
            ran = &mut running => (ran?, false),
            _ = broken => (running.await?, true),
        };
        has_handled(events).await?;
        ensure!(epoch().await? == first_epoch, "the group has changed");
        let changes = changes.lock().expect("it is not poisoned").clone();
        ensure!(matches!(changes[..], [Rebalance::Assigned(_)]), "{changes:?}");
        let _ = stop.send(());
        Ok(Carried { events, has_reconnected })
    };
    let working = async { Box::pin(worker).await.context("the worker failed") };
    let ((), carried) = tokio::try_join!(Box::pin(working), Box::pin(driver))?;

    let of_partition = |first| (first..carried.events).step_by(PARTITIONS as usize).collect();
    let expected: Vec<Vec<u32>> = (0..PARTITIONS).map(of_partition).collect();
    ensure!(numbers(&read_all(&site.client, name).await?)? == expected, "other events are stored");
    let committed = site.client.admin().fetch_offsets(name).await?;
    ensure!(committed.values().map(|it| it.offset).sum::<u64>() == u64::from(carried.events));
    let handled = numbers(&handled.lock().expect("it is not poisoned"))?;
    ensure!(handled == expected, "the worker has handled other events");
    Ok(carried)
}

/// No stream reaches the expiry of its JWT. On a busy machine, that needs longer JWTs.
async fn streams_move_to_new_jwts_without_an_error(site: &Site) -> Result<()> {
    let (issuer, _) = trusted(site, "corp").await?;
    for seconds in [2, 8, 32] {
        let (name, before) = (format!("sms-{seconds}"), expiries(site).await?);
        let source = Source::lasting(&issuer, &name, seconds);
        let pause = Duration::from_millis(10);
        let carried =
            Box::pin(carry(site, ("corp", &name), &source, pause, source.issues(4))).await?;
        if !carried.has_reconnected && expiries(site).await? <= before {
            return Ok(());
        }
    }
    bail!("streams ended because their JWT expired")
}

async fn a_source_may_fail_and_hang_past_the_expiry(site: &Site, issuer: &Issuer) -> Result<()> {
    let source = Source::lasting(issuer, "mail", 2);
    let becomes = async |is_connected: bool| {
        let check = async || {
            let members = site.client.admin().describe_group("mail").await?.members;
            ensure!(members.iter().any(|it| it.is_connected) == is_connected, "{members:?}");
            Ok(())
        };
        until("the worker's stream to start or end", WAIT, check).await
    };
    let script = async {
        for mode in [Mode::Fails, Mode::Hangs] {
            source.mode.send_replace(mode);
            becomes(false).await?;
            // The producer's next attempts are rejected, too.
            let rejections = async || {
                let cluster = &site.secured.cluster;
                metrics::sum(cluster, "quipu_auth_failures_total", &["expired"]).await
            };
            let before = rejections().await?;
            let has_grown =
                async || (rejections().await? > before + 4.0).then_some(()).context("no");
            until("rejected logins", WAIT, has_grown).await?;
            source.mode.send_replace(Mode::Works);
            becomes(true).await?;
        }
        Ok(())
    };
    Box::pin(carry(site, ("corp", "mail"), &source, Duration::from_millis(10), script))
        .await
        .map(drop)
}

async fn a_fixed_jwt_ends_with_an_error_that_names_the_remedy(
    site: &Site,
    issuer: &Issuer,
) -> Result<()> {
    prepare(site, ("corp", "fixed"), 1).await?;
    for seconds in LIFETIMES {
        let starting = async {
            let jwt = issuer.jwt_lasting("fixed", Duration::from_secs(seconds));
            let client = site.secured.client(site.secured.token(&jwt)).await?;
            anyhow::Ok((client.reader("fixed").open().await?, client))
        };
        let Ok((mut reader, client)) = Box::pin(starting).await else { continue };
        let read = timeout(WAIT, reader.next()).await?.context("the reader has no error")?;
        let published = timeout(WAIT / 2, client.publish(NewRecord::new("fixed", "late"))).await?;
        for error in [read.err(), published.err()] {
            let error = error.context("it succeeded")?;
            let is_expiry = error.is_denied() && error.code() == Some(ErrorCode::CredentialExpired);
            ensure!(is_expiry && error.to_string().contains("use a token file"), "{error}");
        }
        return Ok(());
    }
    bail!("no login succeeded")
}

async fn a_stream_answers_all_that_it_has_stored_before_it_ends(
    site: &Site,
    issuer: &Issuer,
) -> Result<()> {
    prepare(site, ("corp", "busy"), 1).await?;
    let id =
        site.as_admin(1).await?.call(requests::metadata("busy")).await?.topics.remove(0).topic_id;
    let mut acknowledged = 0;
    for seconds in LIFETIMES {
        let jwt = issuer.jwt_lasting("busy", Duration::from_secs(seconds));
        let Ok(mut stream) = site.with_token(1, &jwt).await?.open::<ProduceRequest>().await else {
            continue;
        };
        let (request, begun) = (requests::produce(&[&id]), Instant::now());
        (0..4).try_for_each(|_| stream.send(&request))?;
        let end = loop {
            ensure!(begun.elapsed() < WAIT, "the stream does not end");
            match stream.next_raw().await {
                Ok(bytes) => {
                    acknowledged += usize::from(decoded::<ProduceRequest>(bytes).is_ok());
                    // This fails once the node has stopped reading.
                    let _ = stream.send(&request);
                }
                end @ Err(_) => break end,
            }
        };
        refused(end, EXPIRED)?;
        if acknowledged > 0 {
            let stored = read_all(&site.client, "busy").await?.len();
            ensure!(stored == acknowledged, "{stored} are stored, {acknowledged} acknowledged");
            return Ok(());
        }
    }
    bail!("nothing was stored")
}

async fn a_disabled_user_is_notified_although_its_jwts_are_new(site: &Site) -> Result<()> {
    let (issuer, _) = trusted(site, "staff").await?;
    prepare(site, ("staff", "leaver"), 1).await?;
    let source = Source::lasting(&issuer, "leaver", 3_600);
    let client = source.client(site).await?;
    let mut reader = client.reader("leaver").open().await?;
    site.change(AccessChange::DisableUser("staff/leaver".into())).await?;
    let read = timeout(WAIT, reader.next()).await?.context("the reader has no error")?;
    ensure!(read.as_ref().is_err_and(Error::is_denied), "{read:?}");
    Ok(())
}

async fn the_command_line_takes_a_jwt_from_a_file_a_command_or_a_context(
    site: &Site,
) -> Result<()> {
    let (issuer, _) = trusted(site, "people").await?;
    let (secured, whoami) = (&site.secured, ["access", "whoami", "-o", "json"]);
    let jwt = issuer.jwt(json!({}));
    std::fs::write(secured.operator.home().join("jwt"), format!("{jwt}\n"))?;
    for login in [("QUIPU_TOKEN", &*jwt), ("QUIPU_TOKEN_FILE", "jwt")] {
        ensure!(secured.run(&whoami, &[login]).await?.good()?.json()?["principal"] == "people/ana");
    }
    let expired = issuer.jwt(json!({"exp": 1}));
    let ended = secured.run(&whoami, &[("QUIPU_TOKEN", &expired)]).await?;
    ensure!(ended.code == Some(4) && ended.stderr.contains("has expired"), "{ended:?}");

    let url = secured.url();
    let add = ["context", "add", "prod", &url, "--tls-ca=certs/ca.crt", "--token-command=cat jwt"];
    secured.operator.run(&add).await?.good()?;
    secured.operator.run(&["context", "use", "prod"]).await?.good()?;
    ensure!(secured.operator.run(&whoami).await?.good()?.json()?["principal"] == "people/ana");
    Ok(())
}
