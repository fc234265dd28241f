//! How events change the state of an aggregate.

use std::any::type_name;
use std::collections::BTreeMap;
use std::fmt;

use crate::error::{DecodeError, QUOTED_CHARS_MAX, shorten};
use crate::event::Event;

/// Parses data of a version, and applies the event if a state is given.
type Apply<A> = Box<dyn Fn(Option<&mut A>, u32, &[u8]) -> Result<(), DecodeError> + Send + Sync>;

/// The function of each event type of an [`Aggregate`](crate::Aggregate).
pub struct Fold<A>(BTreeMap<&'static str, Apply<A>>);

impl<A> Fold<A> {
    pub(super) const fn new() -> Self {
        Self(BTreeMap::new())
    }

    /// Adds an event type. Its older versions are converted to `E`. `apply` runs at every load, so
    /// it must depend only on its arguments.
    ///
    /// # Panics
    /// If the fold already has a type of this name.
    #[must_use]
    #[track_caller]
    pub fn event<E: Event>(mut self, apply: impl Fn(&mut A, E) + Send + Sync + 'static) -> Self {
        let erased: Apply<A> = Box::new(move |state, version, data| {
            let event = E::decode(version, data)?;
            if let Some(state) = state {
                apply(state, event);
            }
            Ok(())
        });
        let is_new = self.0.insert(E::NAME, erased).is_none();
        assert!(is_new, "the fold has {} twice: keep only its newest version", E::NAME);
        self
    }

    /// Parses an event, and applies it to `state`.
    pub(super) fn apply(
        &self,
        state: &mut A,
        name: &str,
        version: u32,
        data: &[u8],
    ) -> Result<(), String> {
        let apply = self.function_of(name)?;
        apply(Some(state), version, data).map_err(|error| error.to_string())
    }

    /// Checks that [`Self::apply`] could parse an event.
    pub(super) fn check(&self, name: &str, version: u32, data: &[u8]) -> Result<(), String> {
        let apply = self.function_of(name)?;
        apply(None, version, data).map_err(|error| error.to_string())
    }

    fn function_of(&self, name: &str) -> Result<&Apply<A>, String> {
        self.0.get(name).ok_or_else(|| {
            let aggregate = type_name::<A>();
            let name = shorten(name, QUOTED_CHARS_MAX);
            format!("the fold of {aggregate} does not know the type {name:?}: add it to the fold")
        })
    }
}

impl<A> fmt::Debug for Fold<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}
