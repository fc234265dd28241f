//! Stores and flows, in the command line and in the console.

use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Result, ensure};
use futures::future::try_join_all;
use quipu_client::{NewRecord, NewTopic, Start};
use quipu_events::{AnyEvent, Bus, Nack, Service};
use quipu_testkit::{read_all, until};
use quipu_workflow::{Filter, Flow, FlowState, Task};
use serde_json::{Value, json};

use super::changes::preview;
use super::{Plain, WAIT};
use crate::cli::operator::Operator;

const ADMISSION: &str = "flow: admission
steps:
  - {id: check-bed, action: work, compensation: undo}
  - {id: create-admission, action: work, compensation: undo}
  - {id: assign-bed, action: assign, compensation: undo}
  - {id: consent, signal: signed, timeout: 1d}
";

/// Runs lines of the form `COMMAND => EXIT-CODE TEXT`. The output must contain the text.
async fn check(operator: &Operator, lines: &str) -> Result<()> {
    for (command, expected) in lines.lines().filter_map(|it| it.trim().split_once(" => ")) {
        let ended = operator.run(&Vec::from_iter(command.split(' '))).await?;
        let (code, text) = expected.split_once(' ').unwrap_or((expected, ""));
        let has_text = ended.stdout.contains(text) || ended.stderr.contains(text);
        ensure!(ended.code == code.parse().ok() && has_text, "{command}: {ended:?}");
    }
    Ok(())
}

pub(super) async fn a_saga_opens_at_its_failed_step(plain: &Plain) -> Result<()> {
    let operator = Operator::of(&plain.cluster)?;
    std::fs::write(operator.home().join("admission.yaml"), ADMISSION)?;
    let lines = "flow apply admission.yaml => 0 is now at version 1
        flow start admission 3 --key 4711 => 0 admission/4711
        queue purge flow.admission.work --yes --dry-run => 0 sagas of flow admission
        topic alter flow.admission.definition --config retention-time=1m --yes --dry-run => 0 sagas of
        flow get admission/4711 => 0 no worker polls for work";
    check(&operator, lines).await?;
    let flow = Flow::new(&Bus::new(plain.client.clone()), "admission");
    // The input is the ward. Only ward 1 has a bed, and ward 4 cannot release its hold.
    let worker = flow.worker().action("work", async |_: Task<u32>| Ok::<Value, Nack>(json!({})));
    let worker = worker.action("assign", async |task: Task<u32>| match task.input {
        1 => Ok(()),
        ward => Err(Nack::dead_letter(format!("no bed in ward {ward}"))),
    });
    let worker = worker.action("undo", async |task: Task<u32>| match (task.input, &*task.step) {
        (4, "check-bed") => Err(Nack::dead_letter("the hold is locked")),
        _ => Ok(()),
    });
    let _running = worker.start();
    ensure!(flow.finished("4711").await?.state == FlowState::Compensated);
    let page = plain.at(2).get("/flows/admission/instance?key=4711").await?;
    let open = page.tags().filter(|(tag, _)| tag.contains("lane") && tag.ends_with(" open"));
    ensure!(Vec::from_iter(open.map(|(tag, _)| tag.contains("assign-bed"))) == [true], "{page}");
    let mut rest = &*page.text();
    for part in [
        "assign-bed failed",
        "no bed in ward 3",
        "undo create-admission compensated",
        "undo check-bed compensated",
    ] {
        rest = rest.split_once(part).ok_or_else(|| anyhow::anyhow!("no {part} in {page}"))?.1;
    }

    let lines = "flow start admission 4 --key stuck --wait 1m => 1 the hold is locked
        flow get admission/stuck => 0 undo   the compensation of check-bed failed: the hold is locked
        flow list admission --unfinished => 0 admission/stuck
        flow retry admission/4711 => 6 COMPENSATED
        flow start admission 1 --key good => 0
        flow signal admission/good signed => 0
        flow start admission 1 --key good --wait 1m => 0 COMPLETED";
    check(&operator, lines).await?;
    // Both limit the time for which they count.
    until("the failed compensation", WAIT, async || {
        check(&operator, "doctor --interval 10ms => 1 failed compensation in 1 instance: stuck")
            .await?;
        let list = plain.at(1).get("/flows/admission").await?;
        list.is(200, "stuck compensation failed")?.is(200, "the hold is locked")?;
        let page = plain.at(1).get("/flows/admission/instance?key=stuck").await?;
        page.is(200, "The compensation of check-bed has failed: the hold is locked")
    })
    .await?;
    let skip = preview(
        plain,
        "/flows/admission/send",
        "key=stuck&verb=skip",
        "check-bed Failed compensation",
    )
    .await?;
    skip.confirm("", 200, "The state is now compensated").await?;
    skip.confirm("", 409, "changed since the preview").await.map(drop)
}

pub(super) async fn paused_instances_are_counted_and_repaired_as_previewed(
    plain: &Plain,
) -> Result<()> {
    let flow = Flow::new(&Bus::new(plain.client.clone()), "dues");
    Box::pin(flow.apply("{flow: dues, steps: [{id: bill, action: bill, on_failure: pause}]}"))
        .await?;
    let fail = async |_: Task<u32>| Err::<(), _>(Nack::dead_letter("the card has expired"));
    let _running = flow.worker().action("bill", fail).start();
    pause(&flow, &["a1", "a2", "b1"]).await?;

    let list = until("the counts", WAIT, async || {
        let page = plain.at(1).get("/flows/dues?state=paused&prefix=a").await?;
        page.is(200, "is paused in 3 instances")?.is(200, "unfinished 2 overdue 0 paused 2")
    })
    .await?;
    ensure!(list.body.contains("Select a2") && !list.body.contains("Select b1"), "{list}");
    ensure!(list.body.contains("instance?key=b1"), "the finding has no link: {list}");
    for bad in ["?state=asleep", "?older=soon", "?cursor=x", "/send-all?verb=skip"] {
        plain.at(1).get(&format!("/flows/dues{bad}")).await?.is(400, "")?;
    }

    // After the preview, `a1` stops matching, and `a3` starts to match.
    let fields = "state=paused&prefix=a&verb=terminate";
    let bulk = preview(plain, "/flows/dues/send-all", fields, "Terminate 2 instances").await?;
    let fields = "key=a1&state=paused&verb=skip&output=[7]";
    let skip = preview(plain, "/flows/dues/send", fields, "Output [7]").await?;
    skip.confirm("", 200, "The state is now completed").await?;
    pause(&flow, &["a3"]).await?;
    bulk.confirm("", 200, "Sent to 1 instance. 1 instance no longer matched.").await?;
    for (key, state) in
        [("a2", FlowState::Terminated), ("a3", FlowState::Paused), ("b1", FlowState::Paused)]
    {
        ensure!(flow.status(key).await?.state == state, "{key}");
    }

    let page = plain.at(2).get("/flows/dues/instance?key=a1").await?;
    page.is(200, "counted as done")?.is(200, "Output [7]")?.is(200, "skip anonymous accepted")?;
    Ok(())
}

pub(super) async fn an_instance_is_started_signalled_and_retried_from_its_row(
    plain: &Plain,
) -> Result<()> {
    let flow = Flow::new(&Bus::new(plain.client.clone()), "loans");
    let definition = "{flow: loans, steps: [{id: pay, action: pay, on_failure: pause, if: input == 1}, \
                      {id: sign, signal: signed, timeout: 1d}]}";
    Box::pin(flow.apply(definition)).await?;
    let fail = async |_: Task<u32>| Err::<(), _>(Nack::dead_letter("the bank is down"));
    let _running = flow.worker().action("pay", fail).start();
    pause(&flow, &["a", "b"]).await?;

    plain
        .at(1)
        .get("/flows/loans/send?verb=cancel&key=a%0Db")
        .await?
        .is(400, "control character")?;
    let start = preview(plain, "/flows/loans/start", "key=new&input=2", "1: pay, sign").await?;
    for _ in 0..2 {
        start.confirm("", 200, "Started loans/new").await?;
    }
    for (path, text) in [
        ("", "loans 3 1 (1 waiting) 2 0 0"),
        ("/loans", "waits for the signal signed"),
        ("/loans/start?key=new&step=preview", "Use another key"),
        ("/loans/send?key=new&verb=signal", "Signal signed"),
        ("/loans/send?key=new&verb=signal&signal=singed&step=preview", "Awaited signals: signed"),
        ("/loans/send-all?verb=signal&signal=singed&step=preview", "Awaited signals: signed"),
        ("/loans/send-all?verb=retry&picked=1", "No unfinished instance matches"),
    ] {
        let path = format!("/flows{path}");
        until(&path, WAIT, async || plain.at(1).get(&path).await?.is(200, text)).await?;
    }

    let unpicked = flow.status("b").await?;
    let fields = "verb=retry&picked=1&pick=a&pick=new";
    let retry = preview(plain, "/flows/loans/send-all", fields, "allows no retry: new").await?;
    retry.confirm("", 200, "Sent to 1 instance.").await?;
    ensure!(flow.status("a").await?.revision > unpicked.revision);
    ensure!(flow.status("b").await? == unpicked);

    let fields = "key=new&verb=signal&signal=signed";
    let signal = preview(plain, "/flows/loans/send", fields, "completes the step").await?;
    signal.confirm("", 200, "The state is now completed").await.map(drop)
}

pub(super) async fn one_dialog_retries_200_paused_instances(plain: &Plain) -> Result<()> {
    static IS_UP: AtomicBool = AtomicBool::new(false);
    let flow = Flow::new(&Bus::new(plain.client.clone()), "rents");
    Box::pin(flow.apply("{flow: rents, steps: [{id: pay, action: pay, on_failure: pause}]}"))
        .await?;
    let pay = async |_: Task<u32>| {
        if IS_UP.load(Ordering::Relaxed) { Ok(()) } else { Err(Nack::dead_letter("it is down")) }
    };
    let _running = flow.worker().action("pay", pay).start();
    let all_are = async |state: FlowState| {
        let counts = Box::pin(flow.count(&Filter::default())).await?;
        ensure!(counts.of(state) == 200, "{counts:?}");
        anyhow::Ok(())
    };
    for batch in 0..8 {
        let starts = (0..25).map(|it| flow.start(&1).key(format!("{batch}-{it}")).send());
        try_join_all(starts).await?;
    }
    until("the pauses", WAIT, async || all_are(FlowState::Paused).await).await?;

    IS_UP.store(true, Ordering::Relaxed);
    let path = "/flows/rents/send-all";
    let mut page = plain.at(1).get(&format!("{path}?state=paused&verb=retry")).await?;
    for sent in (25..=200).step_by(25) {
        let text = format!("Sent to {sent} instances.");
        page = plain.at(2).post(path, &page.form(path)).await?.is(200, &text)?;
    }
    page.is(200, "Done")?;
    until("the retries", WAIT, async || all_are(FlowState::Completed).await).await
}

async fn pause(flow: &Flow, keys: &[&str]) -> Result<()> {
    for key in keys {
        flow.start(&1).key(*key).await?;
        ensure!(Box::pin(flow.finished(key)).await?.state == FlowState::Paused);
    }
    Ok(())
}

pub(super) async fn a_claimed_user_is_never_shown_as_the_author(plain: &Plain) -> Result<()> {
    let admin = plain.client.admin();
    admin.create_topic(NewTopic::store("signed").partitions(1)).await?;
    admin.create_topic(NewTopic::new("unsigned").partitions(1)).await?;
    let forged = NewRecord::new("unsigned", "{}").header("quipu-author", "admin");
    for record in [NewRecord::new("signed", "{}"), forged] {
        let record = quipu_events::add_envelope(record.key("a"), "Paid", "Paid")?;
        plain.client.publish(record.header("ce_authid", "admin")).await?;
    }

    for (path, has_author) in [
        ("/stores/signed/stream?key=a", true),
        ("/record?at=signed/0@0", true),
        ("/record?at=unsigned/0@0", false),
    ] {
        let claim = async || plain.at(1).get(path).await?.is(200, "claims to be admin");
        let text = until(path, WAIT, claim).await?.text().to_lowercase();
        ensure!(
            text.contains("by anonymous") == has_author && !text.contains("by admin"),
            "{text}"
        );
    }
    Ok(())
}

pub(super) async fn a_stream_is_the_same_in_the_command_and_in_the_timeline(
    plain: &Plain,
) -> Result<()> {
    let operator = Operator::of(&plain.cluster)?;
    std::fs::write(operator.home().join("lines"), "[3]\n[4]\n")?;
    let lines = "topic create stays -p 1 -c streams=on => 0 an event store
        stream append stays a [1] [2] --type In --tenant north --id x --expect 0 => 0 revisions 1 to 2
        stream append stays a [1] [2] --id x => 0 appended nothing
        stream append stays a [0] --expect 1 => 6
        pub stays --key a --type Out --file lines => 0 published 2 events
        stream read stays a --from last => 0 Out  [4]
        stream read stays b => 3 no stream";
    check(&operator, lines).await?;

    // A redriven copy reaches the groups that it is for, and no other reader.
    let service =
        Service::new(&Bus::new(plain.client.clone())).group("wards").start_at(Start::Earliest);
    let service =
        service.topics(["stays"]).on(async |_: AnyEvent| Err::<(), _>(Nack::dead_letter("closed")));
    let failed = until("the dead letters", WAIT, async || {
        ensure!(plain.positions("wards").await? == [4]);
        Ok(())
    });
    Box::pin(service.dead_letters("stays.dlq").run_until(failed)).await?;
    check(&operator, "dlq redrive stays.dlq --for-all => 0 redriven 4").await?;
    ensure!(read_all(&plain.client, "stays").await?.len() == 4);
    let curl = plain.at(2);
    for (response, count) in [
        (curl.get("/v1/topics/stays/records").await?, 4),
        (curl.post("/v1/groups/beds/receive?topic=stays&from=start", "").await?, 8),
    ] {
        let page = response.json(200)?;
        ensure!(page["records"].as_array().map(Vec::len) == Some(count), "{page}");
    }
    for (command, values) in [
        ("stream read stays a", "[1][2][3][4]"),
        ("replay stays", "[1][2][3][4]"),
        ("replay stays --tenant north --type In,Out", "[1][2]"),
        ("replay stays --type Out", "[3][4]"),
    ] {
        let ended = operator.run(&Vec::from_iter(command.split(' ').chain(["-o", "raw"]))).await?;
        ensure!(ended.stdout.replace('\n', "") == values, "{command}: {ended:?}");
    }
    plain.at(2).get("/stores/stays").await?.is(200, "a 4 Out")?;
    let timeline = plain.at(2).get("/stores/stays/stream?key=a").await?.records();
    ensure!(timeline == [3, 2, 1, 0].map(|it| format!("stays/0@{it}")), "{timeline:?}");
    check(&operator, "stream delete stays a --yes => 0\nstream read stays a => 3 deleted").await
}
