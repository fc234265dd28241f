//! What a publisher does with queues: delay a record, and wait until it is handled.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quipu_proto::v1::{self, Queue};
use quipu_types::queue::Handling;
use quipu_types::{ErrorCode, Retry, TimestampMs};
use tokio::time::{Instant, sleep, timeout_at};

use super::calls::{
    ALL_QUEUES, Queues, WAIT_MAX, find_queue, is_permanent, millis, reference, type_filter,
};
use super::ticket::Ticket;
use crate::record::{NewRecord, Receipt};
use crate::stall::StallWarning;
use crate::{Error, Result, backoff};

/// How long after its timeout [`Queues::wait_settled`] waits for the leader's response.
const RESPONSE_GRACE: Duration = Duration::from_secs(2);

/// When queues may deliver a record. A time in the past means now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Due {
    /// This long from now, by the client's clock.
    After(Duration),
    /// At this time, by the cluster's clock.
    At(SystemTime),
}

impl Due {
    /// The due time if it is `now`, rounded up.
    #[must_use]
    pub fn time(self, now: TimestampMs) -> TimestampMs {
        let due_ms = self.resolve(now);
        TimestampMs::new(due_ms.try_into().unwrap_or(i64::MAX))
    }

    /// The due time in milliseconds, rounded up.
    fn resolve(self, now: TimestampMs) -> u64 {
        let now_ms = now.get().unsigned_abs();
        match self {
            // `now_ms` is rounded down, so one more millisecond keeps the record from being early.
            Self::After(delay) => millis(delay).saturating_add(now_ms + 1),
            Self::At(time) => time.duration_since(UNIX_EPOCH).map_or(0, millis),
        }
    }
}

impl From<Duration> for Due {
    fn from(delay: Duration) -> Self {
        Self::After(delay)
    }
}

impl From<SystemTime> for Due {
    fn from(time: SystemTime) -> Self {
        Self::At(time)
    }
}

impl From<TimestampMs> for Due {
    fn from(time: TimestampMs) -> Self {
        let since = Duration::from_millis(time.get().max(0).unsigned_abs());
        UNIX_EPOCH.checked_add(since).map_or(Self::After(Duration::MAX), Self::At)
    }
}

impl Queues {
    /// Gives a record its due time. Only queues obey it: groups and readers get the record as soon
    /// as it is published.
    ///
    /// Returns the record to publish, and the ticket for [`Self::cancel`]. Do not change the record's
    /// topic, key or partition afterwards.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`; `INVALID_DELAY` if the topic has no queue. The leader checks `delay-max`
    /// when the record is published.
    pub async fn delay(
        &self,
        mut record: NewRecord,
        due: impl Into<Due>,
    ) -> Result<(NewRecord, Ticket)> {
        let topic = self.shared.written_topic(&record.topic).await?;
        record.topic = Arc::clone(&topic.name);
        let due = self.due_time(&record.topic, due).await?;
        let ticket = Ticket::new(&record, due);
        Ok((ticket.spread(ticket.attach(record)?, &topic, self.shared.channels.now()), ticket))
    }

    /// Checks a delay as [`Self::delay`] does, and returns its due time.
    ///
    /// # Errors
    /// As [`Self::delay`].
    pub async fn due_time(&self, topic: &str, due: impl Into<Due>) -> Result<TimestampMs> {
        let due: Due = due.into();
        let now = self.shared.channels.now();
        let topic = &self.shared.written_topic(topic).await?.name;
        let check = |list: &v1::ListQueuesResponse| {
            if list.queues.is_empty() {
                let text = format!(
                    "topic {topic} has no queue, and only queues obey a delay: create one with \
                     `quipu queue create`"
                );
                return Err(Error::local(ErrorCode::InvalidDelay, text));
            }
            Ok(due.time(now))
        };
        self.check(topic, ALL_QUEUES, check).await
    }

    /// Looks up the queue to pass to [`Self::wait_settled`], and checks that it delivers events of
    /// `event_type`. Call it before the event is published.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`, `UNKNOWN_QUEUE`; `INVALID_QUEUE` if its `types` exclude the event.
    pub async fn handler(
        &self,
        topic: &str,
        name: &str,
        event_type: Option<&str>,
    ) -> Result<Queue> {
        let topic = &self.shared.written_topic(topic).await?.name;
        let check = |list: &v1::ListQueuesResponse| {
            let queue = find_queue(&list.queues, topic, name)?;
            if type_filter(&queue)?.delivers(event_type.map(str::as_bytes)) {
                return Ok(queue);
            }

            let types = queue.settings.get("types").map_or("", String::as_str);
            let text = format!(
                "queue {name:?} of topic {topic} delivers only the types {types}, so it would \
                 never handle {:.255}: name another queue",
                event_type.unwrap_or("an event without a type")
            );
            Err(Error::local(ErrorCode::InvalidQueue, text))
        };
        self.check(topic, name, check).await
    }

    /// Waits until a published record has left a queue. It can be called again at any time.
    ///
    /// The record is stored, so a failure is logged and not returned. The result is `Pending` if no
    /// leader responds in time, and `Unknown` if the receipt has no offset or the call is rejected.
    pub async fn wait_settled(
        &self,
        queue: &Queue,
        receipt: &Receipt,
        timeout: Duration,
    ) -> Handling {
        let Some(offset) = receipt.offset else { return Handling::Unknown };
        let Receipt { topic, partition, .. } = receipt;

        let deadline = Instant::now() + timeout.min(WAIT_MAX);
        let mut failures = 0_u32;
        let mut responded_at = Instant::now();
        let mut stall = StallWarning::default();
        let mut queue = queue.clone();

        loop {
            let polling = Box::pin(self.poll_settled(&mut queue, receipt, offset, deadline));
            let Ok(result) = timeout_at(deadline + RESPONSE_GRACE, polling).await else {
                return Handling::Pending;
            };
            match result {
                Ok(Handling::Pending) if Instant::now() < deadline => {
                    failures = 0;
                    responded_at = Instant::now();
                    stall = StallWarning::default();
                }
                Ok(handling) => return handling,
                Err(error) => {
                    let is_final =
                        is_permanent(&error) || self.shared.channels.check_not_replaced().is_err();
                    if is_final || stall.claim_warning(responded_at.elapsed()) {
                        let queue = &queue.name;
                        tracing::warn!(%topic, partition, offset, queue, %error, "cannot check whether the event is handled");
                    }

                    failures = failures.saturating_add(1);
                    let pause =
                        backoff::pause(failures, error.throttle_pause().unwrap_or_default());
                    if is_final {
                        return Handling::Unknown;
                    }
                    if Instant::now() + pause >= deadline + RESPONSE_GRACE {
                        return Handling::Pending;
                    }
                    sleep(pause).await;
                }
            }
        }
    }

    /// What a queue has done with a record so far.
    ///
    /// # Errors
    /// `UNKNOWN_QUEUE`, `UNKNOWN_PARTITION`, `DENIED`.
    pub async fn handling(&self, queue: &Queue, partition: u32, offset: u64) -> Result<Handling> {
        let request =
            v1::WaitSettledRequest { queue: Some(reference(queue)), partition, offset, wait_ms: 0 };
        self.shared
            .call_leader("check a record of", (&queue.topic, partition), request)
            .await
            .map(handling_from_proto)
    }

    /// Makes one `WaitSettled` call, and follows redirects and changes of the queue's id.
    async fn poll_settled(
        &self,
        queue: &mut Queue,
        &Receipt { ref topic, partition, .. }: &Receipt,
        offset: u64,
        deadline: Instant,
    ) -> Result<Handling> {
        // If an alias has changed since the queue was looked up, the record went to another topic.
        // Use the queue of that topic.
        if *queue.topic != **topic {
            *queue = self.cached_queue(topic, &queue.name).await?;
        }
        loop {
            let leader = self.shared.topic(topic).await?.leader(partition);
            let Some(node) = leader.or_else(|| self.shared.view.next_node()) else {
                return Err(Error::invalid("no node is known"));
            };

            let left_ms = millis(deadline.saturating_duration_since(Instant::now()));
            let wait_ms =
                u32::try_from(left_ms).unwrap_or(u32::MAX).min(self.shared.channels.long_poll_ms());
            let request = v1::WaitSettledRequest {
                queue: Some(reference(queue)),
                partition,
                offset,
                wait_ms,
            };

            let result = tokio::select! {
                biased;
                result = self.shared.long_poll(node, wait_ms, request) => result,
                () = self.shared.leader_changed(topic, partition, leader) => continue,
            };
            let error = match result {
                Ok(response) => return Ok(handling_from_proto(response)),
                Err(error) => error,
            };

            if error.is_not_found() {
                self.shared.queues.clear();
                let current = self.cached_queue(topic, &queue.name).await?;
                // A recreated queue has a new id, so retry with that id. Do not retry if the
                // topic was created again, because `offset` then names another record.
                if current.topic_id == queue.topic_id && current.queue_id != queue.queue_id {
                    *queue = current;
                    continue;
                }
            } else if let Retry::At(node) = error.retry() {
                self.shared.note_leader(topic, partition, node);
            } else {
                self.shared.want_refresh();
            }
            return Err(error);
        }
    }
}

fn handling_from_proto(response: v1::WaitSettledResponse) -> Handling {
    v1::wait_settled_response::Handling::decode(response.handling).unwrap_or(Handling::Unknown)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::FOREVER;

    #[test]
    fn a_due_time_is_rounded_up_and_does_not_overflow() {
        let now = TimestampMs::new(1);
        let short = Duration::from_micros(2_001);
        assert_eq!(Due::After(short).resolve(now), 5);
        assert_eq!(Due::At(UNIX_EPOCH + short).resolve(now), 3);
        assert_eq!(Due::After(Duration::MAX).resolve(now), u64::MAX);
        assert_eq!(Due::from(TimestampMs::new(i64::MIN)).resolve(now), 0);
        assert!(Due::from(TimestampMs::new(i64::MAX)).resolve(now) > millis(FOREVER));
    }
}
