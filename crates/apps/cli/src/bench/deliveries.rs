//! Awaits the deliveries of a producer, so that a slow partition does not delay the others.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};

use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use tokio::sync::mpsc;
use tokio::time::Instant;

/// A record that was passed to the client.
pub(super) struct Sent<D> {
    pub(super) partition: u32,
    /// The intended send time.
    pub(super) intended: Instant,
    pub(super) delivery: D,
}

impl<D: Future> Sent<D> {
    async fn complete(self) -> (u32, Instant, D::Output) {
        (self.partition, self.intended, self.delivery.await)
    }
}

/// Passes each record's intended send time and result to `on_result`, as soon as the result exists.
///
/// A partition acknowledges its records in order, so only its oldest record is awaited. That costs
/// one wake-up per batch. An error of `on_result` ends the wait.
pub(super) async fn await_all<D: Future + Unpin>(
    mut receiver: mpsc::Receiver<Sent<D>>,
    mut on_result: impl FnMut(Instant, D::Output) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let mut oldest = FuturesUnordered::new();
    // The later records of each partition in `oldest`. The client's buffer bounds their number.
    let mut queues: BTreeMap<u32, VecDeque<Sent<D>>> = BTreeMap::new();
    loop {
        tokio::select! {
            biased;
            Some((partition, intended, result)) = oldest.next() => {
                on_result(intended, result)?;
                let queue = queues.get_mut(&partition).expect("an awaited partition has a queue");
                if let Some(sent) = pop_until_pending(queue, &mut on_result)? {
                    oldest.push(Sent::complete(sent));
                } else {
                    queues.remove(&partition);
                }
            }
            Some(sent) = receiver.recv() => match queues.entry(sent.partition) {
                Entry::Occupied(queue) => queue.into_mut().push_back(sent),
                Entry::Vacant(queue) => {
                    queue.insert(VecDeque::new());
                    oldest.push(Sent::complete(sent));
                }
            },
            else => return Ok(()),
        }
    }
}

/// Reports the leading records that have a result, and returns the first record without one.
fn pop_until_pending<D: Future + Unpin>(
    queue: &mut VecDeque<Sent<D>>,
    on_result: &mut impl FnMut(Instant, D::Output) -> anyhow::Result<()>,
) -> anyhow::Result<Option<Sent<D>>> {
    while let Some(mut sent) = queue.pop_front() {
        let Some(result) = (&mut sent.delivery).now_or_never() else { return Ok(Some(sent)) };
        on_result(sent.intended, result)?;
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use tokio::sync::oneshot;

    use super::*;

    #[test]
    fn a_slow_partition_does_not_delay_the_results_of_another() {
        let (sender, receiver) = mpsc::channel::<Sent<oneshot::Receiver<&str>>>(4);
        let [slow, first, second, third] = [0, 1, 1, 1].map(|partition| {
            let (acknowledge, delivery) = oneshot::channel();
            sender.try_send(Sent { partition, intended: Instant::now(), delivery }).unwrap();
            acknowledge
        });
        drop(sender);
        let results = RefCell::new(Vec::<&str>::new());
        let mut awaiting = Box::pin(await_all(receiver, |_, result| {
            results.borrow_mut().push(result?);
            Ok(())
        }));
        assert!(awaiting.as_mut().now_or_never().is_none());

        first.send("first").unwrap();
        second.send("second").unwrap();
        assert!(awaiting.as_mut().now_or_never().is_none());
        assert_eq!(*results.borrow(), ["first", "second"]);

        third.send("third").unwrap();
        assert!(awaiting.as_mut().now_or_never().is_none());
        slow.send("slow").unwrap();
        assert!(awaiting.as_mut().now_or_never().is_some());
        assert_eq!(*results.borrow(), ["first", "second", "third", "slow"]);
    }
}
