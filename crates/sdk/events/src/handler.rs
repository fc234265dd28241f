//! Handlers: the functions that a service calls for its events, and the code around them.

use std::any::type_name;
use std::fmt;
use std::sync::Arc;

use futures::future::BoxFuture;
use quipu_worker::Nack;

use crate::envelope::AnyEvent;
use crate::error::DecodeError;
use crate::event::{Event, EventType};

mod arguments;
mod reply;

pub use arguments::{Arguments, Call, FromEvent, State, Stopping};
pub(crate) use arguments::{Context, StateType};
pub(crate) use reply::Replies;
pub use reply::{Outcome, Reply, not_published};

/// A function or closure that takes a `First` argument and up to five more, and returns the future
/// `F`. See [`crate::Service::on`].
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a handler",
    note = "a handler is an async function of an event and at most 5 more arguments",
    note = "a closure must not lend what it captures to its future: clone the value first, as in \
            `move |event: E| {{ let db = db.clone(); async move {{ … }} }}`, or use `State`"
)]
pub trait Handler<First, Rest, F> {
    #[doc(hidden)]
    fn call(&self, first: First, rest: Rest) -> F;
}

// These implementations select only the number of arguments. All other bounds are on `Service::on`,
// so that the compiler reports the bound that fails, and not "this is not a handler".
macro_rules! handler {
    ($($name:ident: $argument:ident),*) => {
        #[diagnostic::do_not_recommend]
        impl<H, First, $($argument,)* F> Handler<First, ($($argument,)*), F> for H
        where
            H: Fn(First, $($argument),*) -> F,
        {
            fn call(&self, first: First, ($($name,)*): ($($argument,)*)) -> F {
                self(first, $($name),*)
            }
        }
    };
}

handler!();
handler!(a: A);
handler!(a: A, b: B);
handler!(a: A, b: B, c: C);
handler!(a: A, b: B, c: C, d: D);
handler!(a: A, b: B, c: C, d: D, e: E);

/// The first argument of a handler: an [`Event`](trait@Event), or [`AnyEvent`].
#[diagnostic::on_unimplemented(
    message = "the first argument of a handler must be an event, but it is `{Self}`",
    label = "this handler takes no event",
    note = "take a type with `#[derive(Event, Serialize, Deserialize)]` by value, or `AnyEvent`"
)]
pub trait Incoming: Sized + Send + 'static {
    #[doc(hidden)]
    const TYPE: Option<EventType>;

    #[doc(hidden)]
    fn of(event: &AnyEvent) -> Result<Self, DecodeError>;
}

#[diagnostic::do_not_recommend]
impl<E: Event> Incoming for E {
    const TYPE: Option<EventType> = Some(EventType::of::<E>());

    fn of(event: &AnyEvent) -> Result<Self, DecodeError> {
        event.decode()
    }
}

#[diagnostic::do_not_recommend]
impl Incoming for AnyEvent {
    const TYPE: Option<EventType> = None;

    fn of(event: &AnyEvent) -> Result<Self, DecodeError> {
        Ok(event.clone())
    }
}

/// The rest of an attempt, as passed to a function of [`crate::Service::around`]: the functions
/// that were added later, the handler, and the publishing of its replies.
#[must_use = "the handler is called only by `run().await`"]
pub struct Next(BoxFuture<'static, Result<(), Nack>>);

impl Next {
    /// Runs the rest of the attempt. Dropping the future cancels the handler.
    ///
    /// # Errors
    /// The handler's error, or the reason why a reply was not published.
    pub async fn run(self) -> Result<(), Nack> {
        self.0.await
    }
}

impl fmt::Debug for Next {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Next").finish_non_exhaustive()
    }
}

/// What the checks at startup need to know about a function.
#[derive(Clone, Debug)]
pub(crate) struct Signature {
    /// The function's path, for messages.
    pub(crate) name: &'static str,
    pub(crate) states: Vec<StateType>,
}

type Prepare<Input> = Box<dyn Fn(&Arc<Call>, Input) -> Result<Next, Nack> + Send + Sync>;

/// A handler, independent of its Rust types.
pub(crate) struct Route {
    pub(crate) signature: Signature,
    /// `None` for a handler of [`AnyEvent`].
    pub(crate) event_type: Option<EventType>,
    pub(crate) reply_types: Vec<EventType>,
    prepare: Prepare<()>,
}

impl Route {
    pub(crate) fn new<H, E, A, F>(handler: H) -> Self
    where
        H: Handler<E, A, F> + Send + Sync + 'static,
        E: Incoming,
        A: Arguments,
        F: Future<Output: Outcome> + Send + 'static,
    {
        let handler = Arc::new(handler);
        let prepare = move |call: &Arc<Call>, ()| {
            let event = E::of(call.event()).map_err(undecodable)?;
            let handler = Arc::clone(&handler);
            let rest = A::of(call)?;
            let call = Arc::clone(call);
            Ok(Next(Box::pin(async move {
                let replies = handler.call(event, rest).await.into_replies()?;
                replies.publish(&call).await
            })))
        };

        Self {
            signature: Signature { name: type_name::<H>(), states: A::states() },
            event_type: E::TYPE,
            reply_types: F::Output::types(),
            prepare: Box::new(prepare),
        }
    }

    /// Decodes the event and collects the arguments. The handler is not called yet.
    pub(crate) fn prepare(&self, call: &Arc<Call>) -> Result<Next, Nack> {
        (self.prepare)(call, ())
    }
}

/// A function of [`crate::Service::around`], independent of its Rust types.
pub(crate) struct Layer {
    pub(crate) signature: Signature,
    prepare: Prepare<Next>,
}

impl Layer {
    pub(crate) fn new<H, A, F>(function: H) -> Self
    where
        H: Handler<Next, A, F> + Send + Sync + 'static,
        A: Arguments,
        F: Future<Output = Result<(), Nack>> + Send + 'static,
    {
        let function = Arc::new(function);
        let prepare = move |call: &Arc<Call>, next| {
            let function = Arc::clone(&function);
            let rest = A::of(call)?;
            Ok(Next(Box::pin(async move { function.call(next, rest).await })))
        };

        let signature = Signature { name: type_name::<H>(), states: A::states() };
        Self { signature, prepare: Box::new(prepare) }
    }

    /// Puts this function around `next`. Neither is called yet.
    pub(crate) fn wrap(&self, call: &Arc<Call>, next: Next) -> Result<Next, Nack> {
        (self.prepare)(call, next)
    }
}

/// The `Nack` for an event that cannot be decoded. A retry would fail too, so the event becomes a
/// dead letter immediately.
fn undecodable(error: DecodeError) -> Nack {
    let is_newer = matches!(error, DecodeError::NewerVersion { .. });
    Nack::dead_letter(error).with_error_type(if is_newer { "newer-version" } else { "unparsable" })
}
