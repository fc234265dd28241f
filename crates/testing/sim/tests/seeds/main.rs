//! Seeded fault simulations: no violation occurs, and planted bugs are detected. The quick set runs
//! a few seeds of each layer. `cargo xtask test --all` runs the wide seed ranges and the tests of
//! the simulator itself.

mod found;
mod l0;
mod l1;
mod l2;

use std::path::Path;

fn program() -> &'static Path {
    Path::new(env!("CARGO_BIN_EXE_quipu-sim"))
}
