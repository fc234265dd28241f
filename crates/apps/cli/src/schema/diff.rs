//! `quipu schema diff`: the changed lines of two versions, and their incompatibilities.

use quipu_client::schemas::{Compatibility, SchemaCheck, Schemas, VersionAt};
use quipu_insight::diff::{changes, readable};
use serde_json::json;

use crate::args::{Format, Global};
use crate::exit::{Failure, NOT_FOUND};
use crate::output;

pub(super) async fn run(
    global: &Global,
    schemas: &Schemas,
    subject: &str,
    old: Option<VersionAt>,
    new: VersionAt,
) -> anyhow::Result<()> {
    let new = schemas.version(subject, new).await?;
    let old_at = match old {
        Some(at) => at,
        None => previous_version(schemas, subject, new.version.version).await?,
    };
    let old = schemas.version(subject, old_at).await?;

    let lines = changes(&readable(&old.schema.source), &readable(&new.schema.source));
    let check = SchemaCheck {
        against: Some(VersionAt::Number(old.version.version)),
        compatibility: Some(Compatibility::Full),
        ..SchemaCheck::new(subject, new.schema.source)
    };
    let findings = schemas.check(check).await?.findings;

    let old = old.version;
    let new = new.version;
    if global.output == Format::Json {
        return output::json(
            &json!({ "old": old, "new": new, "lines": lines, "findings": findings }),
        );
    }

    for (sign, side) in [("---", &old), ("+++", &new)] {
        output::line(&format!("{sign} version {} of {subject}, schema {}", side.version, side.id))?;
    }
    lines.iter().try_for_each(|line| output::lines(line))?;

    for (is_backward, reader, writer) in [(true, &new, &old), (false, &old, &new)] {
        let conflicts: Vec<_> =
            findings.iter().filter(|it| it.is_backward == is_backward).collect();
        let can = if conflicts.is_empty() { "can" } else { "cannot" };
        let reader = reader.version;
        let writer = writer.version;
        output::lines(&format!("\nversion {reader} {can} read all values of version {writer}"))?;
        conflicts.iter().try_for_each(|finding| output::line(&format!("  {finding}")))?;
    }
    Ok(())
}

async fn previous_version(
    schemas: &Schemas,
    subject: &str,
    version: u32,
) -> anyhow::Result<VersionAt> {
    let versions = schemas.versions(subject).await?;
    let before = versions.iter().map(|it| it.version).filter(|it| *it < version).max();
    before.map(VersionAt::Number).ok_or_else(|| {
        let message = format!("{subject} has no version before version {version}");
        Failure::with_code(NOT_FOUND, message)
    })
}
