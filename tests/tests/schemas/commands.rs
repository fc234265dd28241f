//! `quipu schema`.

use anyhow::{Context, Result, ensure};
use quipu_testkit::SharedCluster;
use serde_json::{Value, json};

use crate::cli::operator::{Ended, Operator};

/// An operator whose schema is in the file `SUBJECT.avsc`.
struct Author {
    operator: Operator,
    subject: String,
}

impl Author {
    /// Saves a record whose fields have the type `kind` and no defaults.
    fn write(&self, fields: &[&str], kind: &str) -> Result<Value> {
        let fields: Vec<Value> =
            fields.iter().map(|it| json!({ "name": it, "type": kind })).collect();
        let schema = json!({ "type": "record", "name": "CommandsFee", "fields": fields });
        let file = self.operator.home().join(format!("{}.avsc", self.subject));
        std::fs::write(file, schema.to_string())?;
        Ok(schema)
    }

    /// Runs `quipu schema` and checks its exit code. In `line`, `@` stands for the subject.
    async fn run(&self, line: &str, code: i32) -> Result<Ended> {
        let line = format!("schema {}", line.replace('@', &self.subject));
        let ended = self.operator.run(&line.split(' ').collect::<Vec<_>>()).await?;
        ensure!(ended.code == Some(code), "{line} must exit with {code}: {ended:?}");
        Ok(ended)
    }
}

#[tokio::test]
async fn schemas_are_registered_checked_compared_and_deleted_with_the_documented_exit_codes()
-> Result<()> {
    let cluster = SharedCluster::join().await?;
    let subject = format!("{}-value", cluster.topic());
    let author = Author { operator: Operator::of(&cluster)?, subject };
    let first = author.write(&["amount", "payer", "note"], "int")?;
    ensure!(author.run("check @.avsc", 0).await?.stderr.contains("has no version"));
    let id = author.run("register @.avsc -o raw", 0).await?.stdout;
    ensure!(author.run("register @.avsc", 0).await?.stdout.starts_with("already registered"));
    author.write(&["amount", "payer"], "int")?;
    author.run("check @.avsc --against latest", 0).await?;
    ensure!(author.run("register @.avsc -o json", 0).await?.json()?["version"]["version"] == 2);
    ensure!(author.run("show @ 1", 0).await?.json()? == first);
    ensure!(author.run(&format!("show --id {}", id.trim()), 0).await?.json()? == first);

    author.write(&["amount", "payer", "note"], "int")?;
    ensure!(author.run("register @.avsc", 0).await?.stderr.contains("2 is still the latest"));

    let diff = author.run("diff @", 0).await?.stdout;
    ensure!(diff.lines().any(|it| it.starts_with('-') && it.contains("\"note\"")), "{diff}");
    ensure!(
        diff.contains("version 2 can read") && diff.contains("version 1 cannot read"),
        "{diff}"
    );

    author.write(&["amount", "payer"], "string")?;
    let checked = author.run("check @.avsc --against latest -o json", 6).await?.json()?;
    let findings = checked["findings"].as_array().context("no findings")?;
    ensure!(findings.len() == 2, "{checked}");
    let refused = author.run("register @.avsc", 6).await?.stderr;
    for finding in findings {
        let [path, cure] = ["path", "cure"].map(|key| finding[key].as_str().unwrap_or_default());
        ensure!(!cure.is_empty() && refused.contains(path) && refused.contains(cure), "{refused}");
    }
    author.run("set-compatibility none --subject @", 0).await?;
    author.run("register @.avsc", 0).await?;
    let listed = author.run("list @ -o json", 0).await?.json()?;
    ensure!(listed[0]["versions"] == 3 && listed[0]["effective"]["compatibility"] == "NONE");

    for (line, code) in [
        ("set-compatibility backwards --subject @", 2),
        ("set-compatibility full", 2),
        ("register @.txt", 2),
        ("register missing.avsc", 1),
        ("show @ 9", 3),
        ("delete @", 2),
        ("delete @ --yes", 0),
        ("show @", 3),
        ("delete @ --permanent --yes", 0),
    ] {
        author.run(line, code).await?;
    }
    ensure!(author.run("list @ --deleted -o raw", 0).await?.stdout.is_empty());
    Ok(())
}
