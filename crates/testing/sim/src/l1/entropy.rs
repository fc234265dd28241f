//! Replaces the system's randomness with randomness from the seed.
//!
//! Hash maps and openraft's election timers get their randomness from `getrandom`. The standard
//! library and the `getrandom` crate look that function up by its symbol, and this file defines the
//! symbol for the whole program. A seeded thread gets bytes from the seed, and other threads get
//! bytes from the system.

use std::cell::RefCell;
use std::hint::black_box;
use std::mem::MaybeUninit;
use std::slice;

use quipu_runtime::Rng;

thread_local! {
    static SEEDED: RefCell<Option<Rng>> = const { RefCell::new(None) };
}

/// Makes this thread's randomness come from the seed. Call it before anything else, because values
/// drawn earlier are unaffected.
pub(crate) fn seed_thread(seed: u64) {
    // Reference the symbol, so that the linker keeps it.
    black_box(getrandom as unsafe extern "C" fn(*mut u8, usize, u32) -> isize);
    SEEDED.replace(Some(Rng::seeded(seed)));
}

/// Replaces libc's `getrandom(2)`. Returns the number of bytes written, or -1.
#[expect(
    unsafe_code,
    reason = "replacing one symbol takes three lines, which does not justify a dependency"
)]
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut u8, bytes: usize, flags: u32) -> isize {
    // SAFETY: callers of getrandom(2) pass a buffer of `bytes` bytes, which may be uninitialized.
    let buffer = unsafe { slice::from_raw_parts_mut(buffer.cast::<MaybeUninit<u8>>(), bytes) };
    let is_seeded = SEEDED.try_with(|seeded| {
        let mut seeded = seeded.borrow_mut();
        seeded.as_mut().map(|rng| fill(rng, buffer)).is_some()
    });
    if is_seeded == Ok(true) {
        return isize::try_from(bytes).unwrap_or(-1);
    }
    let flags = rustix::rand::GetRandomFlags::from_bits_retain(flags);
    match rustix::rand::getrandom(&mut *buffer, flags) {
        Ok((given, _)) => isize::try_from(given.len()).unwrap_or(-1),
        Err(_) => -1,
    }
}

fn fill(rng: &mut Rng, buffer: &mut [MaybeUninit<u8>]) {
    for chunk in buffer.chunks_mut(8) {
        let drawn = rng.next_u64().to_le_bytes();
        chunk.iter_mut().zip(drawn).for_each(|(byte, drawn)| *byte = MaybeUninit::new(drawn));
    }
}

#[cfg(test)]
mod tests {
    use std::hash::{BuildHasher, RandomState};
    use std::thread;

    use super::*;

    fn drawn(seed: Option<u64>) -> (u64, u64) {
        let draw = move || {
            if let Some(seed) = seed {
                seed_thread(seed);
            }
            (RandomState::new().hash_one(0), Rng::from_entropy().next_u64())
        };
        thread::spawn(draw).join().unwrap()
    }

    #[test]
    fn only_a_seeded_thread_has_deterministic_randomness() {
        assert_eq!(drawn(Some(7)), drawn(Some(7)));
        assert_ne!(drawn(Some(7)), drawn(Some(8)));
        assert_ne!(drawn(None), drawn(None));
    }
}
