//! The names of all failpoints. They are not in `quipu-failpoint`, because most crates depend on
//! that crate and would be rebuilt for every new name.
//!
//! - Every name appears both in a table ([`POINTS`], [`PLANTS`], [`EMULATIONS`]) and in the code.
//!   A test compares the two.
//! - A name gives the component and the boundary, as in `journal.flush.before`.

mod emulations;
mod plants;
mod points;

pub use emulations::EMULATIONS;
pub use plants::{Finder, Nodes, PLANTS, Plant};
pub use points::POINTS;

/// Whether a failpoint of any kind has this name.
#[must_use]
pub fn is_known(name: &str) -> bool {
    POINTS.contains(&name) || EMULATIONS.contains(&name) || PLANTS.iter().any(|it| it.name == name)
}
