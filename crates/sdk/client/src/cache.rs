//! A short-lived cache of lookups, from which no failure is ever reported.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tokio::time::Instant;

use crate::Result;

/// How long a value is used.
const LIFETIME: Duration = Duration::from_secs(5);

type Cell<V> = Arc<OnceCell<Result<V>>>;

#[derive(Debug, Default)]
pub(crate) struct Cache<K, V>(Mutex<BTreeMap<K, (Instant, Cell<V>)>>);

impl<K: Ord + Clone, V> Cache<K, V> {
    /// Applies `check` to the value of `key`. Concurrent callers share one `look_up`. If the result
    /// is an error, and the lookup started before this call, it is repeated.
    pub(crate) async fn check<T, F: Future<Output = Result<V>>>(
        &self,
        key: &K,
        look_up: impl Fn() -> F,
        check: impl Fn(&V) -> Result<T>,
    ) -> Result<T> {
        let is_fresh = |(at, _): &(Instant, Cell<V>)| at.elapsed() < LIFETIME;
        let checked = |value: &Result<V>| value.as_ref().map_err(Clone::clone).and_then(&check);
        let known = self.0.lock().get(key).cloned().filter(is_fresh);
        if let Some((_, cell)) = known
            && let Ok(found) = checked(cell.get_or_init(&look_up).await)
        {
            return Ok(found);
        }

        let cell = Cell::default();
        self.0.lock().retain(|_, it| is_fresh(it) && !matches!(it.1.get(), Some(Err(_))));
        self.0.lock().insert(key.clone(), (Instant::now(), Arc::clone(&cell)));
        checked(cell.get_or_init(&look_up).await)
    }

    pub(crate) fn clear(&self) {
        self.0.lock().clear();
    }
}
