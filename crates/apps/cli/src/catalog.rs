//! `quipu catalog build`: the event types of a cluster as AsyncAPI, Markdown and HTML.

mod asyncapi;
mod model;
mod page;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::Context as _;
use futures::{StreamExt, stream};
use indicatif::{ProgressBar, ProgressDrawTarget};
use quipu_client::framework;
use quipu_client::schemas::{Schemas, VersionedSchema};
use quipu_types::limits::REGISTRY_BYTES_MAX;
use serde_json::json;

use crate::args::{CatalogVerb, Format, Global};
use crate::{connect, output, start_point};
use model::{Catalog, Topic};

const DAY_MS: i64 = 24 * 3_600_000;
/// The number of schemas that are requested concurrently.
const REQUESTS_MAX: usize = 8;

/// Runs the subcommand.
pub fn run(global: &Global, verb: CatalogVerb) -> anyhow::Result<()> {
    let CatalogVerb::Build { out, title, since } = verb;
    let first_day =
        start_point::since(&since, framework::wall())?.map_or(0, |it| it.get() / DAY_MS);
    let catalog = connect::block_on(async {
        let client = connect::client(global).await?;
        let mut announcements = client.schemas().announcements().await?;
        announcements.retain(|it| it.last_day.get() / DAY_MS >= first_day);
        let topics = client.admin().list_topics().await?.into_iter().map(|topic| {
            let settings = topic.config.into_iter().map(|it| (it.key, it.value)).collect();
            (topic.name, Topic { partitions: topic.partitions.len(), settings })
        });
        let schemas = latest_schemas(&client.schemas()).await?;
        Ok(Catalog::new(topics.collect(), announcements, schemas))
    })?;

    let blocks = page::blocks(&catalog);
    let files = [
        write(&out, "asyncapi.json", &format!("{:#}\n", asyncapi::document(&catalog, &title)))?,
        write(&out, "catalog.md", &page::markdown(&title, &blocks))?,
        write(&out, "index.html", &page::html(&title, &blocks))?,
    ];

    let types = catalog.types.len();
    let topics = catalog.topics.len();
    if global.output == Format::Json {
        return output::json(&json!({ "types": types, "topics": topics, "files": files }));
    }
    output::note(&format!("{types} event type(s), {topics} topic(s)"));
    files.iter().try_for_each(|file| output::line(file))
}

/// The latest version of each subject, by subject. Many subjects can share one large schema, so the
/// texts are omitted after a total of [`REGISTRY_BYTES_MAX`].
async fn latest_schemas(schemas: &Schemas) -> anyhow::Result<BTreeMap<String, VersionedSchema>> {
    // The empty prefix selects all subjects.
    let subjects = schemas.subjects("").await?;
    let total = u64::try_from(subjects.len()).ok();
    let bar = ProgressBar::with_draw_target(total, ProgressDrawTarget::stderr());

    let mut responses = stream::iter(subjects)
        .map(|subject| async move {
            let schema = schemas.by_id(subject.latest.id).await?;
            anyhow::Ok(VersionedSchema { version: subject.latest, schema })
        })
        .buffered(REQUESTS_MAX);

    let mut latest_by_subject = BTreeMap::new();
    let mut text_bytes = 0;
    while let Some(mut latest) = responses.next().await.transpose()? {
        text_bytes += latest.schema.source.text.len();
        if text_bytes > REGISTRY_BYTES_MAX {
            latest.schema.source.text = String::new();
        }
        latest_by_subject.insert(latest.version.subject.clone(), latest);
        bar.inc(1);
    }
    bar.finish_and_clear();

    if text_bytes > REGISTRY_BYTES_MAX {
        output::note("the schemas have more than 64 MiB, so the texts of some are omitted");
    }
    Ok(latest_by_subject)
}

/// Writes a file, and returns its path.
fn write(dir: &Path, name: &str, text: &str) -> anyhow::Result<String> {
    let path = dir.join(name);
    std::fs::create_dir_all(dir)
        .and_then(|()| std::fs::write(&path, text))
        .with_context(|| format!("write {}", path.display()))?;
    Ok(path.display().to_string())
}
