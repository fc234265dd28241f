//! Black-box tests of the journal's guarantees, on a real disk and on one with seeded faults.

mod basics;
mod claims;
mod damage;
mod model;
mod newest;
mod rig;
mod seeds;
mod threads;
