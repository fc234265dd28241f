//! The events that a handler returns. They are published before its event is acknowledged.

use std::time::Duration;

use aws_lc_rs::digest::{Context, SHA256};
use quipu_client::framework::with_jitter;
use quipu_client::{Error, Retry};
use quipu_worker::Nack;

use super::arguments::Call;
use crate::envelope::{EventId, Meta};
use crate::error::BusError;
use crate::event::{Event, EventType};
use crate::outgoing::Outgoing;

/// Pause before the handler is called again, if the cluster did not store its replies.
const UNAVAILABLE_PAUSE: Duration = Duration::from_secs(1);

/// What a handler returns: `Result<R, Nack>`, where `R` is a [`Reply`].
//
// A second implementation would stop the compiler from inferring the error type of a closure.
#[diagnostic::on_unimplemented(
    message = "a handler must return `Result<_, Nack>`, but this one returns `{Self}`",
    label = "change the return type of this handler",
    note = "`?` converts any error into a `Nack`, including `anyhow::Error`"
)]
pub trait Outcome {
    #[doc(hidden)]
    fn types() -> Vec<EventType>;

    #[doc(hidden)]
    fn into_replies(self) -> Result<Replies, Nack>;
}

impl<R: Reply> Outcome for Result<R, Nack> {
    fn types() -> Vec<EventType> {
        R::types()
    }

    fn into_replies(self) -> Result<Replies, Nack> {
        let mut replies = Replies(Vec::new());
        self?.add_to(&mut replies).map_err(not_published)?;
        Ok(replies)
    }
}

/// What a handler publishes by returning it: `()`, an event, or an `Option`, a `Vec` or a tuple of
/// up to four replies.
///
/// - Replies are published in order. The handled event is acknowledged after a quorum has all of
///   them on disk.
/// - A reply has the correlation id and the tenant of the handled event, and names it as its cause.
/// - Its id is a hash of the group, of what identifies the handled event, and of its own topic, key,
///   type and position among the replies. A handler that is called again therefore publishes events
///   with the same ids, by which readers can detect the repetition. A store drops it.
/// - While the cluster is unavailable, the event is deferred and the handler is called again. If a
///   reply is rejected permanently, for example because it is too large, the handled event becomes
///   a dead letter immediately. The other replies may then be stored.
#[diagnostic::on_unimplemented(
    message = "a handler cannot reply with `{Self}`",
    label = "this handler replies with `{Self}`",
    note = "reply with `()`, a type with `#[derive(Event)]`, or an `Option`, `Vec` or tuple of them"
)]
pub trait Reply {
    #[doc(hidden)]
    fn types() -> Vec<EventType>;

    #[doc(hidden)]
    fn add_to(self, replies: &mut Replies) -> Result<(), BusError>;
}

#[diagnostic::do_not_recommend]
impl Reply for () {
    fn types() -> Vec<EventType> {
        Vec::new()
    }

    fn add_to(self, _: &mut Replies) -> Result<(), BusError> {
        Ok(())
    }
}

#[diagnostic::do_not_recommend]
impl<E: Event> Reply for E {
    fn types() -> Vec<EventType> {
        vec![EventType::of::<E>()]
    }

    fn add_to(self, replies: &mut Replies) -> Result<(), BusError> {
        replies.0.push(Outgoing::encode(&self)?);
        Ok(())
    }
}

macro_rules! collection {
    ($collection:ident) => {
        #[diagnostic::do_not_recommend]
        impl<R: Reply> Reply for $collection<R> {
            fn types() -> Vec<EventType> {
                R::types()
            }

            fn add_to(self, replies: &mut Replies) -> Result<(), BusError> {
                self.into_iter().try_for_each(|reply| reply.add_to(replies))
            }
        }
    };
}

collection!(Option);
collection!(Vec);

macro_rules! tuple {
    ($($index:tt: $reply:ident),+) => {
        #[diagnostic::do_not_recommend]
        impl<$($reply: Reply),+> Reply for ($($reply,)+) {
            fn types() -> Vec<EventType> {
                [$($reply::types()),+].concat()
            }

            fn add_to(self, replies: &mut Replies) -> Result<(), BusError> {
                $(self.$index.add_to(replies)?;)+
                Ok(())
            }
        }
    };
}

tuple!(0: A, 1: B);
tuple!(0: A, 1: B, 2: C);
tuple!(0: A, 1: B, 2: C, 3: D);

/// The encoded replies of one call.
#[derive(Debug)]
pub struct Replies(pub(crate) Vec<Outgoing>);

impl Replies {
    /// Publishes the replies, and waits until all are stored.
    pub(super) async fn publish(self, call: &Call) -> Result<(), Nack> {
        let context = &call.context;
        let cause = call.event.meta();
        let mut deliveries = Vec::with_capacity(self.0.len());
        for (position, mut reply) in (0..).zip(self.0) {
            let topic = context.bus.prefixed(reply.event_type.topic);
            let key = reply.record_key().unwrap_or_default();
            reply.envelope.id =
                cause.reply_id(&context.group, position, &topic, &key, reply.event_type.name);
            let delivery =
                Box::pin(context.bus.send(reply).submit()).await.map_err(not_published)?;
            deliveries.push(delivery);
        }

        for delivery in deliveries {
            delivery.await.map_err(not_published)?;
        }
        Ok(())
    }
}

impl Meta {
    /// The id of the reply to this event that has the given topic, key and type.
    ///
    /// Never change the result: a new release must repeat the ids of the previous one. The hash is
    /// cryptographic, so that a publisher cannot suppress the replies to another topic's events.
    #[doc(hidden)]
    #[must_use]
    pub fn reply_id(
        &self,
        group: &str,
        position: u64,
        topic: &str,
        key: &[u8],
        event_type: &str,
    ) -> EventId {
        let parts = [
            group.as_bytes(),
            self.topic.as_bytes(),
            self.key.as_deref().unwrap_or_default(),
            self.event_type.as_bytes(),
            self.source.as_deref().unwrap_or_default().as_bytes(),
            self.id.as_str().as_bytes(),
            topic.as_bytes(),
            key,
            event_type.as_bytes(),
        ];
        let mut hash = Context::new(&SHA256);
        hash.update(&position.to_le_bytes());
        for part in parts {
            hash.update(&(part.len() as u64).to_le_bytes());
            hash.update(part);
        }

        let bytes = *hash.finish().as_ref().first_chunk().expect("SHA-256 has 32 bytes");
        EventId::of_uuid(uuid::Builder::from_custom_bytes(bytes).into_uuid())
    }
}

/// What happens to a handled event whose reply has failed.
pub fn not_published(error: BusError) -> Nack {
    let reason = format!("cannot publish the reply: {error}");
    let is_topic_deleted = matches!(&error, BusError::Client(error) if error.is_not_found());
    let nack = if is_topic_deleted {
        // Retry the handler, because its next attempt creates the topic again.
        Nack::from(reason)
    } else if error.retry() != Retry::Never || matches!(error, BusError::Client(Error::Closed)) {
        // An outage of the cluster is no reason to dead-letter the event.
        Nack::defer(with_jitter(UNAVAILABLE_PAUSE), reason)
    } else {
        Nack::dead_letter(reason)
    };
    nack.with_error_type("reply-rejected")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_permanent_rejection_of_a_reply_makes_a_dead_letter() {
        let timeout = quipu_client::TimeoutError {
            action: "deliver to fees/0".to_owned(),
            waited: Duration::from_secs(120),
            attempts: 9,
            effect: quipu_client::Effect::Unknown,
            last: None,
        };
        for (error, verdict) in [
            (Error::Timeout(timeout.into()), "Defer"),
            (Error::Closed, "Defer"),
            (Error::invalid("a compacted topic needs a key"), "DeadLetter"),
        ] {
            let nack = format!("{:?}", not_published(error.into()));
            assert!(nack.contains(&format!("action: {verdict}")), "{nack}");
        }
    }
}
