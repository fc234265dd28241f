//! Renders the metrics page. Only one rendering runs at a time, and concurrent scrapes share its
//! result.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use axum::body::Bytes;
use quipu_runtime::run_blocking;
use tokio::sync::Mutex;

/// Renders metrics pages on a blocking thread.
#[derive(Clone, Default)]
pub(crate) struct Pages {
    renderings_started: Arc<AtomicU64>,
    last: Arc<Mutex<Page>>,
}

#[derive(Default)]
struct Page {
    /// The sequence number of this rendering, counted from 1.
    number: u64,
    text: Bytes,
}

impl Pages {
    /// Returns a page whose rendering began after this call. At most one page is rendered at a
    /// time, even if its caller has stopped waiting.
    pub(crate) async fn next(&self, render: impl FnOnce() -> String + Send + 'static) -> Bytes {
        let started_before = self.renderings_started.load(Ordering::Acquire);
        let mut last = Arc::clone(&self.last).lock_owned().await;
        if last.number > started_before {
            return last.text.clone();
        }

        let number = self.renderings_started.fetch_add(1, Ordering::AcqRel) + 1;
        let rendering = run_blocking(move || {
            *last = Page { number, text: render().into() };
            last.text.clone()
        });
        rendering.await.expect("rendering the metrics page does not panic")
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;

    use super::*;

    #[tokio::test]
    async fn fifty_concurrent_scrapes_share_two_renderings_and_the_next_gets_a_new_one() {
        let pages = Pages::default();
        let made = Arc::new(AtomicU64::new(0));
        let ask = || {
            let made = Arc::clone(&made);
            pages.next(move || (made.fetch_add(1, Ordering::SeqCst) + 1).to_string())
        };
        let answers = join_all((0..50).map(|_| ask())).await;
        assert_eq!(
            made.load(Ordering::SeqCst),
            2,
            "the first rendering began before the other requests arrived"
        );
        assert_eq!(answers.iter().filter(|page| *page == "2").count(), 49);
        assert_eq!(ask().await, "3");
    }
}
