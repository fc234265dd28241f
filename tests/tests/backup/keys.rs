//! `quipu backup keygen`, and the key flags of the commands.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use anyhow::{Result, ensure};
use quipu_testkit::package_dir;

use super::expect;
use crate::cli::operator::Operator;

#[tokio::test]
async fn a_key_file_is_private_and_is_never_overwritten() -> Result<()> {
    let operator = Operator::new()?;
    let file = operator.home().join("new.key");
    expect(&operator, "backup keygen new.key", 0, "keep a copy").await?;
    assert_eq!(fs::metadata(&file)?.permissions().mode() & 0o777, 0o600);

    let key = fs::read(&file)?;
    expect(&operator, "backup keygen new.key", 6, "exists").await?;
    assert_eq!(fs::read(&file)?, key);
    Ok(())
}

#[tokio::test]
async fn a_command_with_a_wrong_or_lost_key_says_what_to_do() -> Result<()> {
    let operator = Operator::new()?;
    let archive = package_dir().join("golden/backup-1.tar.gz");
    let tar = Command::new("tar").arg("-xzf").arg(archive).current_dir(operator.home()).status()?;
    ensure!(tar.success());
    expect(&operator, "backup keygen other.key", 0, "").await?;

    for command in
        ["backup list b", "backup verify b", "backup prune b --keep 0s", "export fees --backup b"]
    {
        for (flags, code, advice) in [
            ("--backup-key-file other.key", 4, "give the right file"),
            ("--unencrypted", 4, "are encrypted with key"),
            ("--backup-key-file lost.key", 2, "if the key is lost"),
            ("--backup-key-file /dev/zero", 2, "not a backup key"),
        ] {
            expect(&operator, &format!("{command} {flags}"), code, advice).await?;
        }
    }
    Ok(())
}

#[tokio::test]
async fn without_a_key_and_without_the_flag_nothing_is_written_or_read() -> Result<()> {
    let operator = Operator::new()?;
    for verb in ["create", "restore", "list", "verify"] {
        let mut command = operator.command(&["backup", verb, "b"])?;
        let output = command.env_remove("QUIPU_BACKUP_KEY_FILE").output().await?;
        let stderr = String::from_utf8(output.stderr)?;
        ensure!(output.status.code() == Some(2) && stderr.contains("backup keygen"), "{stderr}");
    }
    ensure!(!operator.home().join("b").exists());
    Ok(())
}
