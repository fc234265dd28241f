//! The arguments that a handler may take after its event.

use std::any::{Any, TypeId, type_name};
use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;

use quipu_worker::{Attempt, Nack};
use tokio::sync::watch;

use crate::bus::Bus;
use crate::envelope::{AnyEvent, Meta};

/// A value that a handler may take after its event.
///
/// | Argument | Content |
/// |---|---|
/// | [`Meta`] | the attributes and the position of the event |
/// | [`State<T>`] | a clone of the value that was passed to [`crate::Service::state`] |
/// | [`Bus`] | the service's bus |
/// | [`Stopping`] | whether the service is stopping |
/// | [`Attempt`] | the number of the attempt, and the record as it is stored |
///
/// Implement it for values that several handlers derive from the envelope:
///
/// ```
/// use quipu_events::{Call, FromEvent, Nack};
///
/// struct Tenant(String);
///
/// impl FromEvent for Tenant {
///     fn from_event(call: &Call) -> Result<Self, Nack> {
///         let tenant = call.event().meta().tenant.clone();
///         tenant.map(Self).ok_or_else(|| Nack::dead_letter("the event has no tenant"))
///     }
/// }
/// ```
#[diagnostic::on_unimplemented(
    message = "a handler cannot take `{Self}` as an argument",
    label = "this handler takes `{Self}`",
    note = "after the event, a handler takes `Meta`, `State<T>`, `Bus`, `Stopping` or `Attempt`",
    note = "to share a value, pass it to `Service::state` and take `State<{Self}>`"
)]
pub trait FromEvent: Sized + Send + 'static {
    /// Creates the argument, once per attempt.
    ///
    /// # Errors
    /// The handler is then not called, and the error counts as its result.
    fn from_event(call: &Call) -> Result<Self, Nack>;

    /// The state that must exist when the service starts.
    #[doc(hidden)]
    fn state() -> Option<StateType> {
        None
    }
}

/// One attempt at an event, from which [`FromEvent`] creates arguments.
#[derive(Debug)]
pub struct Call {
    pub(crate) event: AnyEvent,
    pub(crate) attempt: Attempt,
    pub(crate) context: Arc<Context>,
}

impl Call {
    /// The event.
    #[must_use]
    pub const fn event(&self) -> &AnyEvent {
        &self.event
    }
}

/// What all calls of a service share.
#[derive(Debug)]
pub(crate) struct Context {
    pub(crate) bus: Bus,
    pub(crate) group: String,
    pub(crate) states: BTreeMap<TypeId, Box<dyn Any + Send + Sync>>,
    /// Set when no further event may be started.
    pub(crate) stopping: watch::Sender<bool>,
}

/// The type of a value that handlers share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateType {
    pub(crate) id: TypeId,
    pub(crate) name: &'static str,
}

impl StateType {
    pub(crate) fn of<T: 'static>() -> Self {
        Self { id: TypeId::of::<T>(), name: type_name::<T>() }
    }
}

/// A clone of the value of type `T` that was passed to [`crate::Service::state`]. If there is none,
/// the service does not start.
#[derive(Clone, Copy, Debug, Default)]
pub struct State<T>(pub T);

impl<T> Deref for State<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

/// Lets a handler that runs for a long time notice that its service is stopping. To leave the event
/// to the next member of the group, return [`Nack::defer`].
#[derive(Clone, Debug)]
pub struct Stopping(watch::Receiver<bool>);

impl Stopping {
    pub(crate) fn new(stopping: &watch::Sender<bool>) -> Self {
        Self(stopping.subscribe())
    }

    /// Whether the service is stopping.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        // An error means that the service no longer exists.
        *self.0.borrow() || self.0.has_changed().is_err()
    }

    /// Resolves when the service is stopping. Cancel-safe.
    pub async fn wait(&self) {
        // An error means that the service no longer exists.
        let _ = self.0.clone().wait_for(|is_stopping| *is_stopping).await;
    }
}

#[diagnostic::do_not_recommend]
impl<T: Clone + Send + 'static> FromEvent for State<T> {
    fn from_event(call: &Call) -> Result<Self, Nack> {
        let entry = call.context.states.get(&TypeId::of::<T>());
        let Some(state) = entry.and_then(|state| state.downcast_ref::<T>()) else {
            // The check at startup normally finds a missing state. It misses a state that is used
            // only inside an application's own `FromEvent`.
            let reason = format!("no state of type {}: call Service::state", type_name::<T>());
            return Err(reason.into());
        };
        Ok(Self(state.clone()))
    }

    fn state() -> Option<StateType> {
        Some(StateType::of::<T>())
    }
}

#[diagnostic::do_not_recommend]
impl FromEvent for Meta {
    fn from_event(call: &Call) -> Result<Self, Nack> {
        Ok(call.event.meta().clone())
    }
}

#[diagnostic::do_not_recommend]
impl FromEvent for Bus {
    fn from_event(call: &Call) -> Result<Self, Nack> {
        Ok(call.context.bus.clone())
    }
}

#[diagnostic::do_not_recommend]
impl FromEvent for Stopping {
    fn from_event(call: &Call) -> Result<Self, Nack> {
        Ok(Self::new(&call.context.stopping))
    }
}

#[diagnostic::do_not_recommend]
impl FromEvent for Attempt {
    fn from_event(call: &Call) -> Result<Self, Nack> {
        Ok(call.attempt.clone())
    }
}

/// The arguments of a handler after the first: a tuple of up to five [`FromEvent`].
pub trait Arguments: Sized + Send + 'static {
    #[doc(hidden)]
    fn of(call: &Call) -> Result<Self, Nack>;

    #[doc(hidden)]
    fn states() -> Vec<StateType>;
}

impl Arguments for () {
    fn of(_: &Call) -> Result<Self, Nack> {
        Ok(())
    }

    fn states() -> Vec<StateType> {
        Vec::new()
    }
}

macro_rules! arguments {
    ($($argument:ident),+) => {
        impl<$($argument: FromEvent),+> Arguments for ($($argument,)+) {
            fn of(call: &Call) -> Result<Self, Nack> {
                Ok(($($argument::from_event(call)?,)+))
            }

            fn states() -> Vec<StateType> {
                [$($argument::state()),+].into_iter().flatten().collect()
            }
        }
    };
}

arguments!(A);
arguments!(A, B);
arguments!(A, B, C);
arguments!(A, B, C, D);
arguments!(A, B, C, D, E);
