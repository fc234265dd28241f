//! Tests of the checker: handwritten histories, corrupted histories, and a cross-check against an
//! exhaustive search.
//!
//! The long set runs these: they test the suite, not the product.

mod agreement;
mod command;
mod damage;
mod histories;
mod page;
mod positions;
mod world;
