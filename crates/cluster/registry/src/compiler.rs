//! Runs the schema libraries on threads with large stacks, and caches the compiled schemas.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use quipu_metadata::schemas::{Registry, SchemaRecord};
use quipu_schema::limits::STACK_BYTES;
use quipu_schema::{InvalidSchema, Schema};
use quipu_types::schema::{SchemaGuid, SchemaId};
use tokio::sync::{Semaphore, oneshot};

use crate::error::SchemaError;
use crate::source::compile_record;

/// Maximum total weight of the cached schemas. A weight is an estimate of memory in bytes, because
/// the libraries do not report it.
const CACHE_WEIGHT_MAX: usize = 256 << 20;
/// The weight of each byte of a schema's text and of the texts of its references.
const WEIGHT_PER_BYTE: usize = 16;
/// Minimum weight of a schema, which limits the cache to 4,096 schemas.
const WEIGHT_MIN: usize = 64 << 10;
/// Maximum number of registry requests that wait for their thread. Each holds request memory that
/// producers need too.
const WAITING_MAX: usize = 32;

/// The cached result of a compilation. A failure is cached too, so that the compilation is not
/// repeated for each record.
type Compiled = Result<Arc<Schema>, InvalidSchema>;

/// What a job is for. Each purpose has one thread, so requests to the registry never delay a
/// producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Compiling a registered schema to validate records.
    Produce,
    /// Serving a request to the registry.
    Registry,
}

/// The threads and the cache of one node.
#[derive(Debug)]
pub(crate) struct Compiler {
    /// One permit, which the running job for producers holds.
    produce: Arc<Semaphore>,
    /// One permit, which the running job for the registry holds.
    registry: Arc<Semaphore>,
    /// One permit for each request to the registry that waits for a job.
    waiting: Semaphore,
    cache: Arc<Mutex<Cache>>,
}

impl Default for Compiler {
    fn default() -> Self {
        Self {
            produce: Arc::new(Semaphore::new(1)),
            registry: Arc::new(Semaphore::new(1)),
            waiting: Semaphore::new(WAITING_MAX),
            cache: Arc::default(),
        }
    }
}

impl Compiler {
    /// Runs a job after the earlier jobs of the same purpose. Dropping the future cancels a job that
    /// is waiting. A job that has started runs to its end, and the next one waits for it.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        purpose: Purpose,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, SchemaError> {
        let (semaphore, _waiting_permit) = match purpose {
            Purpose::Produce => (&self.produce, None),
            Purpose::Registry => {
                let permit = self.waiting.try_acquire().map_err(|_| SchemaError::Busy)?;
                (&self.registry, Some(permit))
            }
        };
        let thread_permit =
            Arc::clone(semaphore).acquire_owned().await.expect("the semaphore is never closed");

        let (sender, receiver) = oneshot::channel();
        let builder =
            std::thread::Builder::new().name("schemas".to_owned()).stack_size(STACK_BYTES);
        let thread = builder.spawn(move || {
            let _thread_permit = thread_permit;
            // Sending fails only if the caller no longer waits for the result.
            drop(sender.send(job()));
        });
        if let Err(error) = thread {
            tracing::error!(%error, "cannot start the thread that compiles schemas");
        }
        // If the thread did not start or has panicked, the sender was dropped.
        receiver.await.map_err(|_| SchemaError::Lost)
    }

    /// The compiled schema with this GUID, if it is in the cache. Only [`Self::compiled`] reports a
    /// cached failure.
    pub(crate) fn cached(&self, guid: SchemaGuid) -> Option<Arc<Schema>> {
        self.cache.lock().get(guid)?.ok()
    }

    /// The registered schema with this id, compiled. Cancel-safe.
    ///
    /// # Errors
    /// `UnknownId` if `registry` does not have it, `Stored` if it does not compile, `Busy` or `Lost`.
    pub(crate) async fn compiled(
        &self,
        purpose: Purpose,
        registry: &Arc<Registry>,
        id: SchemaId,
    ) -> Result<Arc<Schema>, SchemaError> {
        let record = registry.schema(id).ok_or(SchemaError::UnknownId(id))?;
        let cached = self.cache.lock().get(record.guid);
        let compiled = match cached {
            Some(compiled) => compiled,
            None => {
                let cache = Arc::clone(&self.cache);
                let registry = Arc::clone(registry);
                let record = Arc::clone(record);
                self.run(purpose, move || compile_into_cache(&cache, &registry, &record)).await?
            }
        };
        compiled.map_err(|reason| SchemaError::Stored { id, reason })
    }
}

/// Compiles a registered schema, and caches the result. Blocks, and needs a large stack.
fn compile_into_cache(
    cache: &Mutex<Cache>,
    registry: &Registry,
    record: &SchemaRecord,
) -> Compiled {
    // An earlier job may have compiled the schema while this job was waiting.
    let cached = cache.lock().get(record.guid);
    if let Some(compiled) = cached {
        return compiled;
    }

    let (compiled, weight) = match compile_record(registry, record) {
        Ok((schema, text_bytes)) => {
            let weight = text_bytes * WEIGHT_PER_BYTE + schema.pattern_bytes();
            (Ok(Arc::new(schema)), weight)
        }
        Err(error) => (Err(error), WEIGHT_MIN),
    };
    let evicted = cache.lock().insert(record.guid, compiled.clone(), weight);
    // Freeing a large schema takes time, so the lock is released first.
    drop(evicted);
    compiled
}

/// The most recently used schemas. The key is the GUID, because an import can give the id of a
/// deleted schema to another one.
#[derive(Debug, Default)]
struct Cache {
    entries: BTreeMap<SchemaGuid, Entry>,
    weight: usize,
    /// Counts the uses of the cache. `Entry::used_at` is its value at the entry's last use.
    access_count: u64,
}

#[derive(Debug)]
struct Entry {
    compiled: Compiled,
    weight: usize,
    used_at: u64,
}

impl Cache {
    fn get(&mut self, guid: SchemaGuid) -> Option<Compiled> {
        let entry = self.entries.get_mut(&guid)?;
        self.access_count += 1;
        entry.used_at = self.access_count;
        Some(entry.compiled.clone())
    }

    /// Returns the entries that were removed to stay within the limit.
    fn insert(&mut self, guid: SchemaGuid, compiled: Compiled, weight: usize) -> Vec<Entry> {
        let weight = weight.max(WEIGHT_MIN);
        let mut evicted = Vec::new();
        if let Some(replaced) = self.remove(guid) {
            evicted.push(replaced);
        }
        while self.weight + weight > CACHE_WEIGHT_MAX {
            let Some(oldest) = self.remove_least_recently_used() else { break };
            evicted.push(oldest);
        }

        self.access_count += 1;
        self.weight += weight;
        self.entries.insert(guid, Entry { compiled, weight, used_at: self.access_count });
        evicted
    }

    fn remove_least_recently_used(&mut self) -> Option<Entry> {
        let (&guid, _) = self.entries.iter().min_by_key(|(_, entry)| entry.used_at)?;
        self.remove(guid)
    }

    fn remove(&mut self, guid: SchemaGuid) -> Option<Entry> {
        let entry = self.entries.remove(&guid)?;
        self.weight -= entry.weight;
        Some(entry)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn a_full_cache_evicts_the_schema_that_was_used_longest_ago() {
        let guid = |byte| SchemaGuid::from_bytes([byte; 16]);
        let mut cache = Cache::default();
        let insert = |cache: &mut Cache, byte| {
            cache.insert(
                guid(byte),
                Err(InvalidSchema::TooLarge { bytes: 0 }),
                CACHE_WEIGHT_MAX / 2,
            )
        };
        for byte in [1, 2, 2] {
            insert(&mut cache, byte);
        }
        assert!(cache.get(guid(1)).is_some(), "a schema that is inserted twice counts once");
        insert(&mut cache, 3);
        assert_eq!([1, 2, 3].map(|byte| cache.get(guid(byte)).is_some()), [true, false, true]);
        assert_eq!(cache.weight, CACHE_WEIGHT_MAX);
    }

    #[tokio::test]
    async fn an_abandoned_job_keeps_its_thread_and_does_not_delay_producers() {
        let compiler = Compiler::default();
        let (release, released) = std::sync::mpsc::channel::<()>();
        assert!(compiler.run(Purpose::Registry, move || released.recv()).now_or_never().is_none());
        assert_eq!(compiler.registry.available_permits(), 0);
        assert_eq!(compiler.run(Purpose::Produce, || 1).await, Ok(1));
        drop(release);
        assert_eq!(compiler.run(Purpose::Registry, || 2).await, Ok(2));
    }

    #[tokio::test]
    async fn a_registry_request_is_rejected_when_too_many_are_waiting() {
        let compiler = Compiler::default();
        let _running = compiler.registry.acquire().await.expect("the semaphore is open");
        let mut waiting = Vec::from_iter(
            (0..WAITING_MAX).map(|_| Box::pin(compiler.run(Purpose::Registry, || 1))),
        );
        assert!(waiting.iter_mut().all(|job| job.now_or_never().is_none()));
        let rejected = compiler.run(Purpose::Registry, || 2).now_or_never();
        assert_eq!(rejected, Some(Err(SchemaError::Busy)));
        assert_eq!(compiler.run(Purpose::Produce, || 3).await, Ok(3));
    }

    #[tokio::test]
    async fn a_panic_fails_one_job_only() {
        let compiler = Compiler::default();
        let panicked = compiler.run(Purpose::Registry, || panic!("on purpose")).await;
        assert_eq!(panicked, Err::<(), _>(SchemaError::Lost));
        assert_eq!(compiler.run(Purpose::Registry, || 2).await, Ok(2));
    }
}
