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

/// Limits the number of threads that compile schemas concurrently, in the whole process.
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
        let registered = match key {
            SchemaKey::Id(id) => self.registry.by_id(id).await?,
            SchemaKey::Guid(guid) => self.registry.by_guid(SchemaGuid::from_bytes(guid)).await?,
        };
        let id = registered.id;
        let format = registered.source.format;
        let text = registered.source.text;
        let references = self.fetch_references(registered.source.references).await?;

        let language = match format {
            SchemaFormat::Avro => Format::Avro,
            SchemaFormat::Json => Format::Json,
            SchemaFormat::Protobuf => Format::Protobuf,
        };

        let permit = THREADS.acquire().await;
        let cache = Arc::clone(&self.cache);
        let (sender, receiver) = oneshot::channel();
        let compile = move || {
            let _permit = permit;
            let result = Schema::parse(language, &text, &references).map(|schema| {
                let reference_bytes: usize = references.iter().map(|it| it.text.len()).sum();
                let bytes =
                    (text.len() + reference_bytes) * MEMORY_PER_BYTE + schema.pattern_bytes();
                Arc::new(Compiled { id, format, schema, bytes })
            });
            if let Ok(compiled) = &result {
                cache.insert(key, Arc::clone(compiled), compiled.bytes);
            }
            // The caller may have stopped waiting.
            drop(sender.send(result));
        };

        let compile_error =
            |why: String| Error::Invalid(format!("cannot compile schema {id}: {why}").into());
        let thread = std::thread::Builder::new().name("schemas".to_owned()).stack_size(STACK_BYTES);
        thread.spawn(compile).map_err(|error| compile_error(error.to_string()))?;
        let compiled =
            receiver.await.map_err(|_| compile_error("its thread has stopped".to_owned()))?;
        compiled.map_err(|error| compile_error(error.to_string()))
    }

    /// The texts of the direct and indirect references. Each follows the texts that it refers to.
    async fn fetch_references(
        &self,
        direct: Vec<SchemaReference>,
    ) -> Result<Vec<Reference>, Error> {
        let mut texts = Vec::new();
        let mut seen_names = BTreeSet::new();
        // A depth-first walk. Each level has the text of a schema and its unvisited references. The
        // first level is the schema itself, whose text is not needed.
        let mut path = vec![(None, direct.into_iter())];

        while let Some((_, unvisited)) = path.last_mut() {
            let Some(SchemaReference { name, subject, version }) = unvisited.next() else {
                if let Some((Some(text), _)) = path.pop() {
                    texts.push(text);
                }
                continue;
            };
            if seen_names.len() > REFERENCES_MAX || seen_names.contains(&name) {
                continue;
            }
            seen_names.insert(name.clone());

            let referenced = self.registry.version(&subject, VersionAt::Number(version)).await?;
            let source = referenced.schema.source;
            let text = Reference { name, text: source.text };
            path.push((Some(text), source.references.into_iter()));
        }
        Ok(texts)
    }
}
