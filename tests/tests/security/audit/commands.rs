//! `quipu audit tail`, `verify` and `export`.

use std::collections::BTreeSet;
use std::fs;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use quipu_audit::export::{Events, Header, Writer};
use quipu_audit::{Chain, Line};
use quipu_client::NewRecord;
use quipu_proto::v1;
use quipu_testkit::{document, metrics, package_dir, quipu_binary, until};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;
use tokio::time::timeout;

use crate::cli::operator::Ended;
use crate::security::Site;
use crate::security::access::commands::{quipu, try_quipu, with_token};
use crate::security::secured::WAIT;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: 20 s"]
async fn an_inspector_gets_a_file_that_shows_who_handled_a_complaint() -> Result<()> {
    if quipu_testkit::skips_without("python3") {
        return Ok(());
    }
    let site = Site::start(3, &[]).await?;
    cases! {
        site;
        an_export_lists_who_published_read_and_committed
        the_python_program_of_the_formats_page_agrees
        a_tampered_file_names_the_chain_and_the_number
        only_independent_heads_expose_a_forger_that_recomputes_the_hashes
        tail_filters_follows_and_escapes
        mistakes_and_missing_permissions_have_their_exit_codes
    }
    site.end();
    Ok(())
}

/// Runs `quipu` without a cluster or a login.
async fn offline(site: &Site, command: &str) -> Result<Ended> {
    site.secured.operator.run(&command.split(' ').collect::<Vec<_>>()).await
}

fn write(site: &Site, name: &str, text: impl AsRef<[u8]>) -> Result<()> {
    Ok(fs::write(site.secured.operator.home().join(name), text)?)
}

fn read(site: &Site, name: &str) -> Result<String> {
    Ok(fs::read_to_string(site.secured.operator.home().join(name))?)
}

fn parse(line: &str) -> Result<Line> {
    Ok(Line::parse(line.as_bytes())?)
}

/// Checks that a verification failed, and reported a defect of this record.
fn names(ended: &Ended, line: &str, defect: &str) -> Result<()> {
    let Line { chain, seq, .. } = parse(line)?;
    let starts =
        [format!("chain {chain}, record {seq}: "), format!("chain {chain}, records {seq} ")];
    let is_it = |it: &str| starts.iter().any(|start| it.starts_with(start)) && it.contains(defect);
    let is_named = ended.stderr.lines().any(is_it);
    ensure!(ended.code == Some(1) && is_named, "expected {seq} of {chain}: {defect}: {ended:?}");
    Ok(())
}

/// The kind, principal and offset of each act in a command's JSON.
fn acts(ended: &Ended) -> Result<BTreeSet<String>> {
    let text = |it: &Value| format!("{} {} {}", it["kind"], it["principal"], it["event"]["offset"]);
    let json = ended.json()?;
    Ok(json["acts"]
        .as_array()
        .context("no acts")?
        .iter()
        .map(|it| text(it).replace('"', ""))
        .collect())
}

/// Leaves `C-991.jsonl`, and in `nodes.log` the logs of the nodes.
async fn an_export_lists_who_published_read_and_committed(site: &Site) -> Result<()> {
    site.topic("complaints").await?;
    for (user, id) in [("intake", "C-991"), ("bystander", "C-992")] {
        site.set_rules(user, &["publish:complaints"], &[]).await?;
        let client = site.secured.client(site.secured.token(&site.token(user).await?)).await?;
        let event = NewRecord::new("complaints", "{}").header("ce_type", "ComplaintFiled");
        client.publish(event.header("ce_id", user).header("ce_correlationid", id)).await?;
    }
    site.set_rules("notifier", &["subscribe:complaints"], &[]).await?;
    let token = site.token("notifier").await?;
    with_token(site, &token, "sub complaints --group notifier -n 3").await?.good()?;

    // The search of the export counts as a read.
    let expected = ["publish intake 1", "read notifier 1", "commit notifier 1", "read admin 1"];
    let expected = BTreeSet::from(expected.map(str::to_owned));
    until("an export with the records of all nodes", WAIT, async || {
        let _ = fs::remove_file(site.secured.operator.home().join("C-991.jsonl"));
        let export = "audit export --correlation C-991 --since 1h -f C-991.jsonl -o json";
        let ended = try_quipu(site, export).await?.good()?;
        ensure!(acts(&ended)? == expected && !ended.stderr.contains("note:"), "{ended:?}");
        Ok(())
    })
    .await?;
    let file = read(site, "C-991.jsonl")?;
    ensure!(!file.contains("bystander") && !file.contains("\"login\""), "{file}");

    let alone = offline(site, "audit verify --file C-991.jsonl -o json").await?.good()?;
    ensure!(acts(&alone)? == expected && alone.json()?["is_confirmed"] == false, "{alone:?}");
    ensure!(
        alone.stderr.contains("a forger can") && alone.stderr.contains("complete"),
        "{alone:?}"
    );
    let logs = site.secured.cluster.nodes().iter().map(|node| node.log());
    write(site, "nodes.log", logs.collect::<String>())?;
    let compared = offline(site, "audit verify -f C-991.jsonl --heads nodes.log -o json").await?;
    ensure!(compared.clone().good()?.json()?["is_confirmed"] == true, "{compared:?}");
    let table = quipu(site, "audit verify -f C-991.jsonl --against-cluster").await?;
    ensure!(table.contains("complaints/0@1") && table.contains("ComplaintFiled"), "{table}");
    Ok(())
}

/// Leaves `all.jsonl`.
async fn the_python_program_of_the_formats_page_agrees(site: &Site) -> Result<()> {
    let page = fs::read_to_string(package_dir().join("../docs/formats/audit.md"))?;
    let block = document::blocks(&page).into_iter().find(|block| block.language == "python");
    write(site, "verify.py", block.context("the page has no program")?.text)?;
    let python = async |file: &str| {
        let mut command = Command::new("python3");
        command.args(["verify.py", file]).current_dir(site.secured.operator.home()).output().await
    };
    quipu(site, "audit export -f all.jsonl").await?;
    for file in ["C-991.jsonl", "all.jsonl"] {
        let ours = offline(site, &format!("audit verify -f {file} -o raw")).await?.good()?.stdout;
        let theirs = python(file).await?;
        ensure!(theirs.status.success() && theirs.stdout == ours.as_bytes(), "{ours} {theirs:?}");
        write(site, "changed.jsonl", read(site, file)?.replace("\"notifier\"", "\"other\""))?;
        let theirs = python("changed.jsonl").await?;
        ensure!(theirs.stderr.ends_with(b": changed\n"), "{theirs:?}");
    }
    Ok(())
}

/// The records of the chain in which an export has the most.
fn longest_chain(export: &str) -> Result<Vec<&str>> {
    let of_node = |node: u64| {
        let is_it = move |line: &&str| parse(line).is_ok_and(|it| it.chain.node.get() == node);
        export.lines().filter(is_it).collect::<Vec<_>>()
    };
    let chain = (1..=3).map(of_node).max_by_key(Vec::len).filter(|chain| chain.len() >= 5);
    chain.with_context(|| format!("the chains are short: {export}"))
}

async fn a_tampered_file_names_the_chain_and_the_number(site: &Site) -> Result<()> {
    let export = read(site, "all.jsonl")?;
    let chain = longest_chain(&export)?;
    let (second, third, last) = (chain[1], chain[2], chain[chain.len() - 1]);
    let without = |line: &str| export.replace(&format!("{line}\n"), "");
    let id = parse(second)?.chain.to_string();
    let others = export.lines().filter(|line| !line.contains(&id) || line.starts_with("{\"head"));
    let tampered = [
        (
            export.replace(second, &second.replacen("\"time\":\"2", "\"time\":\"1", 1)),
            second,
            "changed",
        ),
        (without(second), second, "missing"),
        (without(second).replace(third, &format!("{third}\n{second}")), second, "out of order"),
        (without(last), last, "missing at the end"),
        (others.map(|line| format!("{line}\n")).collect(), chain[0], "the whole chain is missing"),
    ];
    for (text, line, defect) in tampered {
        write(site, "tampered.jsonl", text)?;
        names(&offline(site, "audit verify -f tampered.jsonl").await?, line, defect)?;
    }
    Ok(())
}

async fn only_independent_heads_expose_a_forger_that_recomputes_the_hashes(
    site: &Site,
) -> Result<()> {
    let export = read(site, "all.jsonl")?;
    let genuine = longest_chain(&export)?;
    let id = parse(genuine[0])?.chain;
    let mut chain = Chain::new(id);
    let mut writer =
        Writer::new(Header::default(), &Events::default(), [(id, 1..=u64::MAX)].into());
    for line in &genuine {
        let mut record = parse(line)?.record;
        record.principal = Some("scapegoat".to_owned());
        let forged = chain.append(record).concat();
        writer.push(&parse(&forged)?, forged.as_bytes(), true);
    }
    write(site, "forged.jsonl", writer.finish().0)?;
    let alone = offline(site, "audit verify -f forged.jsonl").await?.good()?;
    ensure!(alone.stderr.contains("a forger can recompute"), "{alone:?}");
    let compared = offline(site, "audit verify -f forged.jsonl --heads nodes.log").await?;
    names(&compared, genuine[0], "not covered by any of the given heads")?;
    let compared = try_quipu(site, "audit verify -f forged.jsonl --against-cluster").await?;
    names(&compared, genuine[genuine.len() - 1], "differs from the head")?;
    quipu(site, "audit verify --heads nodes.log").await.map(drop)
}

async fn tail_filters_follows_and_escapes(site: &Site) -> Result<()> {
    let mallory = site.user("mallory", &[], &[]).await?;
    let forget = async |group: &str| {
        let request = v1::DeleteGroupRequest { group: group.to_owned(), ..Default::default() };
        crate::security::connection::refused(mallory.call(request).await, "DENIED")
    };
    forget("a\nforged\u{1b}[2J\u{202e}").await?;
    let tail = "audit tail --principal mall* --kind denial --action forget:* --node 1";
    let table = until("the denial", WAIT, async || {
        let table = quipu(site, tail).await?;
        ensure!(table.lines().count() == 2, "{table}");
        Ok(table)
    });
    let table = table.await?;
    ensure!(table.contains(r"a\nforged") && !table.contains(['\u{1b}', '\u{202e}']), "{table}");
    ensure!(quipu(site, &format!("{tail} --outcome ok -o json")).await?.is_empty());
    ensure!(quipu(site, "audit tail -n 3 -o json").await?.lines().count() == 3);

    let mut command = Command::new(quipu_binary()?);
    command.env_clear().current_dir(site.secured.operator.home()).args(tail.split(' '));
    command.args(["--follow", "-o", "json", "--servers", &site.secured.url()]);
    command.args(["--tls-ca", "certs/ca.crt"]).env("QUIPU_TOKEN", site.token("admin").await?);
    command.env("XDG_CONFIG_HOME", site.secured.operator.home());
    let mut child = command.stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
    let mut lines = BufReader::new(child.stdout.take().context("no pipe")?).lines();
    let mut next = async || -> Result<String> {
        let line = timeout(WAIT, lines.next_line()).await??.context("tail has exited")?;
        parse(&line)?.record.action.context("no action")
    };
    ensure!(next().await?.ends_with('\u{202e}'));
    forget("later").await?;
    ensure!(next().await? == "forget:later");
    Ok(())
}

async fn mistakes_and_missing_permissions_have_their_exit_codes(site: &Site) -> Result<()> {
    site.change(crate::security::user("ivy", &["auditor"])).await?;
    let (auditor, other) = (site.token("ivy").await?, site.token("notifier").await?);
    write(site, "empty", "")?;
    let outcomes = [
        (with_token(site, &auditor, "audit verify").await?, 0, "match their hashes"),
        (
            with_token(site, &auditor, "audit export --correlation C-991").await?,
            4,
            "subscribe:complaints",
        ),
        (with_token(site, &other, "audit tail").await?, 4, "__audit"),
        (try_quipu(site, "audit export --correlation C-0").await?, 3, "found no event"),
        (offline(site, "audit export -f all.jsonl").await?, 6, "already exists"),
        (offline(site, "audit export --since yesterday").await?, 2, "expected an age"),
        (offline(site, "audit verify -f all.jsonl --heads empty").await?, 2, "has no head"),
        (offline(site, "audit verify -f empty").await?, 1, "is empty"),
        (offline(site, "audit verify -f nodes.log").await?, 1, "not an audit record (line 1"),
    ];
    for (ended, code, text) in outcomes {
        ensure!(ended.code == Some(code) && ended.stderr.contains(text), "{text}: {ended:?}");
    }
    Ok(())
}

/// Replaces texts in a segment with others of the same length, and repairs the batches' checksums.
fn rewrite(segment: &mut [u8], replacements: &[(&str, String)]) -> Result<()> {
    let original = segment.to_vec();
    for (old, new) in replacements {
        ensure!(old.len() == new.len(), "{old} and {new} differ in length");
        let at = original.windows(old.len()).position(|bytes| bytes == old.as_bytes());
        let at = at.with_context(|| format!("the segment lacks {old}"))?;
        segment[at..at + new.len()].copy_from_slice(new.as_bytes());
    }
    let mut rest = segment;
    while let Some(length) = rest.get(8..12) {
        let length = usize::try_from(u32::from_be_bytes(length.try_into()?))?;
        let (batch, later) = rest.split_at_mut(12 + length);
        let checksum = crc32c::crc32c(&batch[21..]);
        batch[17..21].copy_from_slice(&checksum.to_be_bytes());
        rest = later;
    }
    Ok(())
}

/// The attacker can write the node's disk.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn verify_names_the_records_that_were_tampered_with_in_a_segment() -> Result<()> {
    let mut site =
        Site::start(1, &["audit.interval=1h", "storage.checkpoint-interval=300ms"]).await?;
    // The last of these have numbers of two digits, so that they are equally long.
    for user in 10..26 {
        site.change(crate::security::user(&format!("user-{user}"), &[])).await?;
    }
    until("the head of the last change", WAIT, async || {
        let verified = try_quipu(&site, "audit verify").await?.good()?;
        ensure!(!verified.stderr.contains("did not store"), "{verified:?}");
        Ok(())
    })
    .await?;
    let topic = site.client.admin().describe_topic("__audit").await?.topic_id;
    let data = site.secured.cluster.node(1).dir().join("data");
    let spool = data.join("audit/records.jsonl");
    let path = data.join(format!("partitions/{topic}-1/{:020}.log", 0));
    let records = fs::read_to_string(&spool)?;
    let last = records.lines().last().context("no records")?;
    // Without a checkpoint, the node would restore the records from its journal.
    until("a checkpoint of all records", WAIT, async || {
        ensure!(String::from_utf8_lossy(&fs::read(&path)?).contains(last), "they are buffered");
        let debt = metrics::sum(&site.secured.cluster, "quipu_shard_checkpoint_debt_bytes", &[]);
        ensure!(debt.await? == 0.0, "the checkpoint is not complete");
        Ok(())
    })
    .await?;
    let node = site.secured.cluster.node(1);
    node.kill()?;

    let mut segment = fs::read(&path)?;
    let changes: Vec<&str> = records.lines().filter(|line| line.contains("user-")).collect();
    let [.., changed, kept, removed, first, second, _, cut] = changes[..] else {
        anyhow::bail!("too few changes: {records}");
    };
    let mut replacements = vec![
        (changed, changed.replace("user-", "uxer-")),
        // A repeat takes the place of a removed record, and is ignored.
        (removed, kept.to_owned()),
        (first, second.to_owned()),
        (second, first.to_owned()),
    ];
    let tail = records.lines().skip_while(|line| *line != cut);
    replacements.extend(tail.map(|line| (line, " ".repeat(line.len()))));
    rewrite(&mut segment, &replacements)?;
    fs::write(path, segment)?;
    node.set_flag("audit.enabled=false");
    node.start()?;
    site.secured.wait_healthy().await?;

    let ended = try_quipu(&site, "audit verify").await?;
    names(&ended, changed, "changed")?;
    names(&ended, removed, "missing")?;
    names(&ended, first, "out of order")?;
    names(&ended, cut, "missing at the end")?;
    let export = try_quipu(&site, "audit export -f damaged.jsonl").await?;
    ensure!(export.code == Some(1) && export.stderr.contains("is damaged"), "{export:?}");
    // The node's own file is intact.
    offline(&site, &format!("audit verify -f {}", spool.display())).await?.good()?;
    site.end();
    Ok(())
}
