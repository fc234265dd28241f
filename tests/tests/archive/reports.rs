//! What `quipu doctor` and the console report about an archive.

use anyhow::{Context, Result, ensure};
use quipu_client::NewTopic;
use quipu_testkit::until;

use super::history::TOPIC;
use super::rig::{Rig, WAIT, archived};
use crate::cli::operator::Operator;
use crate::http::curl::Curl;

async fn wait_for_only_warning(operator: &Operator, expected: &str) -> Result<()> {
    until("the doctor's warning", WAIT, async || {
        let report =
            operator.run(&["doctor", "--interval", "100ms", "-o", "json"]).await?.json()?;
        let findings = report["findings"].as_array().context("the report has no findings")?;
        let warnings = Vec::from_iter(findings.iter().filter(|it| it["kind"] == "archive"));

        ensure!(warnings.len() == 1, "{findings:?}");
        ensure!(warnings[0]["what"].to_string().contains(expected), "{warnings:?}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: starts a cluster for one report"]
async fn the_doctor_warns_once_of_a_missing_backup_and_of_a_short_retention() -> Result<()> {
    let rig = Rig::with_topic(3, &[]).await?;
    let operator = Operator::of(&rig.cluster)?;
    wait_for_only_warning(&operator, "has never had a backup").await?;

    let backup = operator.run(&["backup", "create", "backups"]).await?;
    ensure!(backup.code == Some(0), "{backup:?}");
    rig.configure("local-retention-bytes", "unlimited").await?;
    rig.configure("retention-time", "1d").await?;
    wait_for_only_warning(&operator, "the retention of topic fees").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: starts a cluster for one report"]
async fn the_console_shows_where_the_records_are_also_after_uploads_are_turned_off() -> Result<()> {
    if quipu_testkit::skips_without("curl") {
        return Ok(());
    }
    let rig = Rig::start(&[]).await?;
    rig.client.admin().create_topic(archived(NewTopic::new(TOPIC).partitions(1))).await?;
    rig.extend(0..2).await?;
    rig.configure("archive", "off").await?;
    rig.fill(TOPIC, 2..3).await?;

    let curl = Curl::new(rig.cluster.http_url(1));
    until("the figures", WAIT, async || {
        let page = curl.get(&format!("/topics/{TOPIC}/partitions")).await?.is(200, "")?.body;
        for (label, kibibytes) in [("Local", 16), ("Archived", 32), ("Unarchived", 16)] {
            let figure = format!(r#">{label}</div><div class="value">{kibibytes}."#);
            ensure!(page.contains(&figure), "{figure} is not in {page}");
        }
        Ok(())
    })
    .await
}
