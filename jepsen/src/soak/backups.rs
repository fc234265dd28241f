//! Creates and verifies encrypted backups with `quipu backup`, as an operator's schedule would.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::process::Command;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::cluster::Servers;
use crate::cluster::command::{run, text};
use crate::nemesis::Remarks;
use crate::say::say;

/// The pause before each backup under load.
const PAUSE: Duration = Duration::from_secs(20);
/// Timeout for one command.
const COMMAND_WAIT: Duration = Duration::from_secs(300);
/// The names of the location and of the key file in the run's directory.
const LOCATION: &str = "backups";
const KEY_FILE: &str = "backup.key";

/// The schedule of backups. Dropping this value stops it.
#[derive(Debug)]
pub(crate) struct Backups {
    operator: Operator,
    schedule: JoinSet<Vec<Attempt>>,
}

/// The result of one backup.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Attempt {
    Verified,
    /// No complete backup was created, which a fault may explain.
    Failed(String),
    /// The backup was reported as complete, but its verification failed. No fault explains that.
    Damaged(String),
}

impl Backups {
    /// Creates a key, and then backs up repeatedly until `end`.
    pub(crate) fn start(servers: Servers, dir: &Path, end: Instant) -> Result<Self> {
        let program = std::path::absolute(quipu_testkit::quipu_binary()?)?;
        run(text(&program)?, &["backup", "keygen", text(&dir.join(KEY_FILE))?])?;
        let operator = Operator { program, dir: dir.to_owned(), servers };

        let mut schedule = JoinSet::new();
        schedule.spawn(operator.clone().repeat(end));
        Ok(Self { operator, schedule })
    }

    /// Creates a last backup of the healed cluster, and reports the results of all.
    pub(crate) async fn finish(mut self, remarks: &mut Remarks) -> Result<()> {
        let under_load = self.schedule.join_next().await.context("the schedule is missing")??;
        let last = self.operator.back_up().await;
        judge(&under_load, &last, remarks);
        Ok(())
    }
}

fn judge(under_load: &[Attempt], last: &Attempt, remarks: &mut Remarks) {
    let all = under_load.len();
    let verified = under_load.iter().filter(|attempt| **attempt == Attempt::Verified).count();
    let summary = format!("{verified} of {all} backups under load were created and verified");
    if verified == 0 {
        remarks.deaths.push(summary.clone());
    }
    remarks.measurements.push(summary);

    for attempt in under_load.iter().chain([last]) {
        if let Attempt::Damaged(why) = attempt {
            remarks.deaths.push(format!("a complete backup failed its verification: {why}"));
        }
    }
    if let Attempt::Failed(why) = last {
        remarks.deaths.push(format!("the backup of the healed cluster failed: {why}"));
    }
}

/// Runs the commands in the run's directory.
#[derive(Clone, Debug)]
struct Operator {
    program: PathBuf,
    dir: PathBuf,
    servers: Servers,
}

impl Operator {
    /// A command that still runs at `end` is killed. The last backup continues its work.
    async fn repeat(self, end: Instant) -> Vec<Attempt> {
        let mut attempts = Vec::new();
        loop {
            let next = async {
                sleep(PAUSE).await;
                self.back_up().await
            };
            let Ok(attempt) = timeout_at(end, next).await else { return attempts };
            say(&format!("backup: {attempt:?}"));
            attempts.push(attempt);
        }
    }

    async fn back_up(&self) -> Attempt {
        let create = ["create", LOCATION, "--servers", self.servers.url.as_str()];
        if let Err(error) = self.run(&create).await {
            return Attempt::Failed(format!("{error:#}"));
        }
        match self.run(&["verify", LOCATION, "--thorough"]).await {
            Ok(()) => Attempt::Verified,
            Err(error) => Attempt::Damaged(format!("{error:#}")),
        }
    }

    async fn run(&self, args: &[&str]) -> Result<()> {
        let mut command = Command::new(&self.program);
        command.arg("backup").args(args).current_dir(&self.dir).kill_on_drop(true);
        command.envs(self.servers.variables()).env("QUIPU_BACKUP_KEY_FILE", KEY_FILE);

        let output = timeout(COMMAND_WAIT, Box::pin(command.output())).await??;
        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{}: {}", output.status, errors.trim());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn passes(under_load: &[Attempt], last: &Attempt) -> bool {
        let mut remarks = Remarks::default();
        judge(under_load, last, &mut remarks);
        remarks.deaths.is_empty()
    }

    fn failed() -> Attempt {
        Attempt::Failed("no leader".to_owned())
    }

    #[test]
    fn some_backups_under_load_may_fail_but_not_all() {
        assert!(passes(&[failed(), Attempt::Verified], &Attempt::Verified));
        assert!(!passes(&[failed(), failed()], &Attempt::Verified));
        assert!(!passes(&[], &Attempt::Verified));
    }

    #[test]
    fn the_last_backup_must_succeed() {
        assert!(!passes(&[Attempt::Verified], &failed()));
    }

    #[test]
    fn no_backup_may_be_damaged() {
        let damaged = Attempt::Damaged("an object is missing".to_owned());
        assert!(!passes(&[Attempt::Verified], &damaged));
        assert!(!passes(&[Attempt::Verified, damaged], &Attempt::Verified));
    }
}
