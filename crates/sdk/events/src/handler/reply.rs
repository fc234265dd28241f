//! The events that a handler returns. They are published before its event is acknowledged.

use std::time::Duration;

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
/// The parameters of the hash function FNV-1a with 128 bits.
const FNV_OFFSET_BASIS: u128 = 0x6c62_272e_07bb_0142_62b8_2175_6295_c58d;
const FNV_PRIME: u128 = 0x0000_0000_0100_0000_0000_0000_0000_013b;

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
/// - Its id is a hash of the group, the source and the id of the handled event, its own type, and
///   its position among the replies. A handler that is called again therefore publishes events with
///   the same ids, by which readers can detect the repetition. A store drops it.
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
            reply.envelope.id = cause.reply_id(&context.group, position, reply.event_type.name);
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
    /// The id of a reply to this event.
    #[doc(hidden)]
    #[must_use]
    pub fn reply_id(&self, group: &str, position: u64, event_type: &str) -> EventId {
        let source = self.source.as_deref().unwrap_or_default();
        let event_type = event_type.as_bytes();
        let id = self.id.as_str();
        // In a store, an event id is unique only within its stream, so hash the stream's name too.
        if self.revision().is_some()
            && let Some(key) = &self.key
        {
            let stream = String::from_utf8_lossy(key);
            reply_id(position, event_type, [group, source, id, &*stream])
        } else {
            reply_id(position, event_type, [group, source, id])
        }
    }
}

/// A version 8 UUID from a hash. `cause` is the group, and the source, id and any stream of the
/// handled event; `CloudEvents` makes an id unique only within its source.
///
/// Never change this function: a new release must repeat the ids of the previous one.
fn reply_id<const N: usize>(position: u64, event_type: &[u8], cause: [&str; N]) -> EventId {
    let mut hash = FNV_OFFSET_BASIS;
    let mut add = |bytes: &[u8]| {
        for byte in bytes {
            hash = (hash ^ u128::from(*byte)).wrapping_mul(FNV_PRIME);
        }
    };

    add(&position.to_le_bytes());
    for part in [event_type].into_iter().chain(cause.map(str::as_bytes)) {
        add(part);
        add(&(part.len() as u64).to_le_bytes());
    }

    let builder = uuid::Builder::from_custom_bytes(hash.to_be_bytes());
    EventId::of_uuid(builder.into_uuid())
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
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn the_id_of_a_reply_is_the_same_in_every_release() {
        let id = reply_id(0, b"RiskScored", ["youth-eval-consumer", "court", "E-1"]);
        assert_eq!(id.as_str(), "c3e84a9b-a70c-8a77-91c4-dc882503b1e2");
    }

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

    #[test]
    fn every_part_changes_the_id_of_a_reply() {
        let ids = [
            reply_id(0, b"T", ["g", "s", "1"]),
            reply_id(1, b"T", ["g", "s", "1"]),
            reply_id(0, b"U", ["g", "s", "1"]),
            reply_id(0, b"T", ["h", "s", "1"]),
            reply_id(0, b"T", ["g", "t", "1"]),
            reply_id(0, b"T", ["g", "s", "2"]),
            reply_id(0, b"T", ["g", "", "s1"]),
        ];
        assert_eq!(ids.iter().collect::<BTreeSet<_>>().len(), ids.len());
    }
}
