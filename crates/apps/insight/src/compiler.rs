//! Fetches schemas with their references, compiles them, and keeps the results.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quipu_client::Error;
use quipu_client::schemas::{SchemaFormat, SchemaGuid, SchemaReference, Schemas, VersionAt};
use quipu_schema::limits::{REFERENCES_MAX, STACK_BYTES};
use quipu_schema::wire::SchemaKey;
use quipu_schema::{Format, Reference, Schema};
use tokio::sync::{Semaphore, oneshot};

use crate::cache::Cache;

/// A schema is fetched again after this time, because an import can reuse the id of a deleted one.
const SCHEMA_LIFETIME: Duration = Duration::from_secs(600);
/// The estimated memory of the schemas that are kept for one credential.
const CACHE_BYTES_MAX: usize = 16 << 20;
/// The estimated memory for each byte of a schema's text. The libraries do not report it.
const MEMORY_PER_BYTE: usize = 16;

/// The threads that compile, in the whole process.
static THREADS: Semaphore = Semaphore::const_new(2);

pub(crate) struct Compiled {
    pub(crate) id: u32,
    pub(crate) format: SchemaFormat,
    pub(crate) schema: Schema,
    /// Its estimated memory.
    pub(crate) bytes: usize,
}

pub(crate) struct Compiler {
    registry: Schemas,
    cache: Arc<Cache<SchemaKey, Arc<Compiled>>>,
}

impl Compiler {
    pub(crate) fn new(registry: &Schemas) -> Self {
        let cache = Arc::new(Cache::new(SCHEMA_LIFETIME, CACHE_BYTES_MAX));
        Self { registry: registry.include_deleted(true), cache }
    }

    pub(crate) fn cached(&self, key: SchemaKey) -> Option<Arc<Compiled>> {
        self.cache.get(&key)
    }

    /// If the future is dropped, a compilation that has started still adds its result to the cache.
    pub(crate) async fn get(&self, key: SchemaKey) -> Result<Arc<Compiled>, Error> {
        match self.cached(key) {
            Some(compiled) => Ok(compiled),
            None => self.load(key).await,
        }
    }

    async fn load(&self, key: SchemaKey) -> Result<Arc<Compiled>, Error> {
        let found = match key {
            SchemaKey::Id(id) => self.registry.by_id(id).await?,
            SchemaKey::Guid(guid) => self.registry.by_guid(SchemaGuid::from_bytes(guid)).await?,
        };
        let id = found.id;
        let format = found.source.format;
        let text = found.source.text;
        let references = self.texts(found.source.references).await?;

        let language = match format {
            SchemaFormat::Avro => Format::Avro,
            SchemaFormat::Json => Format::Json,
            SchemaFormat::Protobuf => Format::Protobuf,
        };

        let turn = THREADS.acquire().await;
        let cache = Arc::clone(&self.cache);
        let (done, result) = oneshot::channel();
        let compile = move || {
            let _turn = turn;
            let compiled = Schema::parse(language, &text, &references).map(|schema| {
                let texts = text.len() + references.iter().map(|it| it.text.len()).sum::<usize>();
                let bytes = texts * MEMORY_PER_BYTE + schema.pattern_bytes();
                let compiled = Arc::new(Compiled { id, format, schema, bytes });
                cache.insert(key, Arc::clone(&compiled), bytes);
                compiled
            });
            drop(done.send(compiled));
        };

        let failed =
            |why: String| Error::Invalid(format!("cannot compile schema {id}: {why}").into());
        let thread = std::thread::Builder::new().name("schemas".to_owned()).stack_size(STACK_BYTES);
        thread.spawn(compile).map_err(|error| failed(error.to_string()))?;
        let compiled = result.await.map_err(|_| failed("its thread has stopped".to_owned()))?;
        compiled.map_err(|error| failed(error.to_string()))
    }

    /// The texts of the direct and indirect references, each after those that it refers to.
    async fn texts(&self, direct: Vec<SchemaReference>) -> Result<Vec<Reference>, Error> {
        let mut texts = Vec::new();
        let mut seen = BTreeSet::new();
        let mut path = vec![(None, direct.into_iter())];
        while let Some((_, references)) = path.last_mut() {
            let Some(SchemaReference { name, subject, version }) = references.next() else {
                texts.extend(path.pop().and_then(|(text, _)| text));
                continue;
            };
            if seen.len() <= REFERENCES_MAX && seen.insert(name.clone()) {
                let found = self.registry.version(&subject, VersionAt::Number(version)).await?;
                let source = found.schema.source;
                path.push((
                    Some(Reference { name, text: source.text }),
                    source.references.into_iter(),
                ));
            }
        }
        Ok(texts)
    }
}
