//! The entry point of libFuzzer, for the target that `QUIPU_FUZZ_TARGET` names. One program serves
//! all targets, because each would take seconds to link. `cargo xtask fuzz` builds and runs it.

#![no_main]

use std::sync::LazyLock;

use quipu_fuzz::{Target, find};

static TARGET: LazyLock<&Target> = LazyLock::new(|| {
    let name = std::env::var("QUIPU_FUZZ_TARGET").unwrap_or_default();
    find(&name).unwrap_or_else(|| panic!("QUIPU_FUZZ_TARGET={name:?} is not a target"))
});

libfuzzer_sys::fuzz_target!(
    // libFuzzer's own hook aborts at every panic, even at one that the product catches because it
    // comes from a library. A panic that reaches libFuzzer still aborts.
    init: drop(std::panic::take_hook()),
    |input: &[u8]| {
        (TARGET.run)(input);
    }
);
