//! One value for each minute of a day, in at most two bytes each.

use std::iter::repeat_n;

use quipu_types::limits::HISTORY_MINUTES;
use serde::{Deserialize, Serialize};

/// A code above this repeats the previous value `code - REPEAT` times. Any other code is the upper
/// half of an `f32`, whose sign bit is free because no figure is negative.
const REPEAT: u16 = 0x8000;
/// The upper half of a NaN.
const GAP: u16 = 0x7FC0;

const _: () = assert!(HISTORY_MINUTES < REPEAT as usize);

/// The values of consecutive minutes, or NaN for a gap. They are rounded by at most 0.4%, and whole
/// numbers up to 256 are exact. A run of equal values needs four bytes.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Day {
    codes: Vec<u16>,
    minutes: usize,
}

impl Day {
    pub(super) fn is_valid(&self) -> bool {
        let lengths = self.codes.iter().map(|code| usize::from(code.saturating_sub(REPEAT).max(1)));
        self.minutes <= HISTORY_MINUTES
            && self.minutes == lengths.sum::<usize>()
            && self.codes.first().is_none_or(|code| *code < REPEAT)
    }

    /// Appends a minute, and drops the oldest if the day is full.
    pub(super) fn push(&mut self, value: f32) {
        if self.minutes == HISTORY_MINUTES {
            self.drop_oldest();
        }
        self.minutes += 1;

        let code = encode(value);
        match self.codes.as_mut_slice() {
            [.., last, repeat] if *last == code && *repeat > REPEAT => *repeat += 1,
            [.., last] if *last == code => self.push_code(REPEAT + 1),
            _ => self.push_code(code),
        }
    }

    fn push_code(&mut self, code: u16) {
        // Doubling the capacity would waste a third of a full day's memory.
        if self.codes.len() == self.codes.capacity() {
            self.codes.reserve_exact(self.codes.len().clamp(4, 32));
        }
        self.codes.push(code);
    }

    fn drop_oldest(&mut self) {
        self.minutes -= 1;
        if self.codes[1] > REPEAT + 1 {
            self.codes[1] -= 1;
        } else if self.codes[1] == REPEAT + 1 {
            self.codes.remove(1);
        } else {
            self.codes.remove(0);
        }
        self.codes.shrink_to(4 * self.codes.len());
    }

    pub(super) fn drop_newest(&mut self, minutes: usize) {
        let values = std::mem::take(self).values();
        for value in &values[..values.len().saturating_sub(minutes)] {
            self.push(*value);
        }
    }

    /// The values, oldest first.
    pub(super) fn values(&self) -> Vec<f32> {
        let mut values = Vec::with_capacity(self.minutes);
        let mut value = f32::NAN;
        for &code in &self.codes {
            if code > REPEAT {
                values.extend(repeat_n(value, usize::from(code - REPEAT)));
            } else {
                value = f32::from_bits(u32::from(code) << 16);
                values.push(value);
            }
        }
        values
    }
}

fn encode(value: f32) -> u16 {
    if value.is_nan() {
        return GAP;
    }
    let rounded = value.abs().to_bits() + (1 << 15);
    u16::try_from(rounded >> 16).expect("16 bits remain")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_day_keeps_its_newest_minutes_and_a_constant_needs_two_codes() {
        for run in [1, 2, 3, 500] {
            let values = Vec::from_iter((0..4_000_u16).map(|it| f32::from(it / run % 200)));
            let mut day = Day::default();
            values.iter().for_each(|value| day.push(*value));
            assert_eq!(day.values(), values[values.len() - HISTORY_MINUTES..]);
            assert!(day.codes.capacity() <= HISTORY_MINUTES);

            (0..2_000).for_each(|_| day.push(0.0));
            assert_eq!(day.codes.len(), 2);
            assert!(day.codes.capacity() <= 8);
        }
    }
}
