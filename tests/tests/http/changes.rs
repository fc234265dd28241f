//! A change acts on what its preview has shown, whatever has happened since.

use anyhow::{Context, Result, ensure};
use quipu_client::TransactionState;
use quipu_proto::v1;
use quipu_proto::v1::transactions_client::TransactionsClient;
use quipu_testkit::{read_all, until};

use super::curl::{Response, encoded, parameter};
use super::{AVRO, Plain, WAIT, dead_letter, numbered, sorted};

/// The action and the fields of a preview's form.
pub(super) struct Preview<'p>(&'p Plain, String, String);

/// Waits for a preview with this text at node 1, which may not know the latest change yet.
pub(super) async fn preview<'p>(
    plain: &'p Plain,
    path: &str,
    fields: &str,
    text: &str,
) -> Result<Preview<'p>> {
    until("a preview", WAIT, async || {
        let page =
            plain.at(1).post(path, &format!("{fields}&step=preview")).await?.is(200, text)?;
        Ok(Preview(plain, path.to_owned(), page.form(path)))
    })
    .await
}

impl Preview<'_> {
    /// Submits the form at node 2, after the same fields in a link have had no result.
    pub(super) async fn confirm(&self, typed: &str, status: u16, result: &str) -> Result<Response> {
        let (curl, form) = (self.0.at(2), format!("{}&typed={typed}", self.2));
        let link = curl.get(&format!("{}?{form}", self.1)).await?;
        ensure!(!link.text().contains(result), "{link}");
        curl.post(&self.1, &form).await?.is(status, result)
    }
}

pub(super) async fn a_topic_is_changed_as_previewed(plain: &Plain) -> Result<()> {
    let (admin, schema) =
        (plain.client.admin(), format!("subject=new-value&schema={}", encoded(AVRO)));
    for (path, fields, button, result) in [
        (
            "/create-topic",
            "name=new&partitions=2&settings=segment-time%3D2h",
            "Create new",
            "Created",
        ),
        ("/topics/new/alter", "key=retention-time&value=3h", "Change retention-time", "is now 3h"),
        ("/register-schema", &schema, "Register under new-value", "is version 1"),
        (
            "/topics/new/publish",
            r#"key=k&partition=1&value={"amount":7}"#,
            "Avro",
            "Published new/1@0",
        ),
    ] {
        preview(plain, path, fields, button).await?.confirm("", 200, result).await?;
    }
    let config = admin.describe_topic("new").await?.config.into_iter().filter(|it| !it.is_default);
    ensure!(sorted(config.map(|it| it.value)) == ["2h", "3h"]);
    let record = plain.quipu("replay new").await?;
    ensure!(record["key"] == "k" && record["decoded"]["amount"] == 7, "{record}");

    // A link must not show one value, and publish the record that it names.
    let path = "/topics/cases/publish";
    let link = plain.at(1).get(&format!("{path}?at=new/1@0&value=shown&step=preview")).await?;
    ensure!(parameter(&link.form(path), "value") == "shown");

    let outdated = preview(plain, "/topics/new/delete", "", "deletes 1 record").await?;
    admin.delete_topic("new").await?;
    plain.topic("new", 1, []).await?;
    outdated.confirm("new", 409, "nothing was changed").await?;
    let delete = preview(plain, "/topics/new/delete", "", "Delete new").await?;
    delete.confirm("other", 400, "nothing was deleted").await?;
    delete.confirm("new", 200, "Deleted").await?;
    ensure!(admin.delete_topic("new").await.is_err_and(|it| it.is_not_found()));
    Ok(())
}

pub(super) async fn a_group_is_changed_as_previewed(plain: &Plain) -> Result<()> {
    plain.topic("moved", 2, 0..10).await?;
    plain.client.admin().commit_offsets("a/b", [("moved", 0, 1), ("moved", 1, 2)]).await?;
    let reset =
        preview(plain, "/groups/a%2Fb/reset", "to=end&partitions=1", "Skip 3 records").await?;
    plain.publish([numbered("moved", 10).partition(1)]).await?;
    reset.confirm("", 200, "Moved 1 position").await?;
    ensure!(plain.positions("a/b").await? == [1, 5]);
    let delete = preview(plain, "/groups/a%2Fb/delete", "", "2 positions").await?;
    delete.confirm("a/b", 200, "Deleted").await?;
    ensure!(plain.positions("a/b").await?.is_empty());
    Ok(())
}

/// Opens a transaction with the group `payers`, and aborts the earlier one of that id.
async fn open_transaction(plain: &Plain, id: &str) -> Result<()> {
    until("a transaction", WAIT, async || {
        let mut opened = None;
        for node in plain.cluster.nodes() {
            let mut node =
                TransactionsClient::connect(format!("http://{}", node.client_address())).await?;
            let init = v1::InitTransactionsRequest {
                transactional_id: id.to_owned(),
                transaction_timeout_ms: 3_600_000,
                ..<_>::default()
            };
            let Ok(Some(producer)) = node.init(init).await.map(|it| it.into_inner().producer)
            else {
                continue;
            };
            let add = v1::AddToTransactionRequest {
                transactional_id: id.to_owned(),
                producer: Some(producer),
                group: "payers".to_owned(),
                ..<_>::default()
            };
            opened = node.add(add).await?.into_inner().error.is_none().then_some(());
        }
        opened.context("no node has opened it")
    })
    .await
}

pub(super) async fn only_the_previewed_transaction_is_aborted(plain: &Plain) -> Result<()> {
    let (id, admin) = ("a/<b>", plain.client.admin());
    let path = format!("/transactions/{}/abort", encoded(id));
    open_transaction(plain, id).await?;
    let list = plain.at(1).get("/transactions").await?.is(200, "payers")?;
    ensure!(list.attributes("href").contains(&path), "{list}");
    let outdated = preview(plain, &path, "", "Abort the transaction").await?;
    open_transaction(plain, id).await?;
    outdated.confirm("", 409, "nothing was aborted").await?;
    ensure!(admin.list_transactions().await?.iter().any(|it| it.state() == TransactionState::Open));
    preview(plain, &path, "", "Abort the transaction").await?.confirm("", 200, "Aborted").await?;
    ensure!(admin.list_transactions().await?.iter().all(|it| it.state() != TransactionState::Open));
    Ok(())
}

pub(super) async fn only_the_previewed_dead_letters_are_settled(plain: &Plain) -> Result<()> {
    dead_letter(&plain.client, "dead", &["timeout 1", "no phone", "timeout 2"]).await?;
    let path = "/dead-letters/dead.fees.dlq";
    let links = plain.at(1).get(path).await?.attributes("href");
    let queries = links.iter().filter_map(|it| Some(it.split_once("/discard?")?.1));
    let causes = Vec::from_iter(queries.filter(|it| it.starts_with("cause=")));
    ensure!(causes.len() == 2, "{links:?}");
    let redrive = preview(plain, &format!("{path}/redrive"), causes[0], "Redrive 2 events").await?;
    let discard = preview(plain, &format!("{path}/discard"), causes[1], "Discard 1 event").await?;
    dead_letter(&plain.client, "dead", &["timeout 3", "no phone"]).await?;
    redrive.confirm("", 200, "Redrove 2 events").await?;
    redrive.confirm("", 200, "Redrove 0 events").await?;
    discard.confirm("", 200, "Discarded 1 event").await?;
    let values = plain.values("dead.fees").await?;
    ensure!(values[5..].iter().eq([&values[0], &values[2]]), "{values:?}");
    ensure!(
        sorted(plain.at(1).get(path).await?.records())
            == ["dead.fees.dlq/0@3", "dead.fees.dlq/0@4"]
    );
    Ok(())
}

pub(super) async fn a_replay_copies_the_previewed_records(plain: &Plain) -> Result<()> {
    plain.topic("past", 3, 0..1_300).await?;
    plain.topic("by-page", 2, []).await?;
    plain.topic("by-command", 2, []).await?;
    let path = "/topics/past/replay";
    plain.at(1).post(path, "target=past&step=preview").await?.is(400, "both source and target")?;
    let replay = preview(plain, path, "target=by-page&q=n>99", "Copy 1,200 events").await?;
    let forged = format!("{path}?{}", replay.2.replace("total=1200", "total=1"));
    ensure!(!plain.at(1).get(&forged).await?.is(200, "")?.text().contains("Copy 1 event"));
    let many = String::from_iter((0..2_000).map(|n| format!("q={n}&")));
    ensure!(
        plain
            .at(1)
            .get(&format!("/topics/past?{many}"))
            .await?
            .is(200, "at most 16 terms")?
            .body
            .len()
            < 1 << 20
    );
    // A position that is relative to the end has moved when a copy continues, so it is ignored.
    for flags in
        ["--dry-run".to_owned(), format!("--from=-1 --resume {}", parameter(&replay.2, "start"))]
    {
        let copied = plain
            .quipu(&format!("replay past --to-topic by-command --filter n>99 {flags}"))
            .await?;
        ensure!(copied["events"] == 1_200, "{copied}");
    }
    plain.publish([numbered("past", 1_300)]).await?;
    let (mut page, mut steps) = (replay.confirm("", 200, "of 1,200 events").await?, 0);
    while page.form(path).ends_with("step=apply") && steps < 50 {
        page = plain.at(steps % 2 + 1).post(path, &page.form(path)).await?;
        steps += 1;
    }
    page.is(200, "Copied 1,200 events")?;
    let original = |n| (Some(format!("past/{}@{}", n % 3, n / 3)), numbered("past", n).value);
    for target in ["by-page", "by-command"] {
        let copies = read_all(&plain.client, target).await?.into_iter();
        let copies = copies.map(|it| (it.header_text("quipu-replay").map(str::to_owned), it.value));
        ensure!(sorted(copies) == sorted((100..1_300).map(original)), "{target}");
    }
    Ok(())
}
