//! Packing several values into one fuzz input.

use std::path::Path;

use bytes::Bytes;
use quipu_disk::{Disk, Faults, FaultyDisk, OpenMode};

use crate::Verdict;

/// Bytes of a part's length.
const LENGTH_BYTES: usize = 2;

/// Splits an input into parts. Each part except the last is prefixed with its length (two bytes,
/// big-endian). Lengths beyond the end of the input are clamped, and missing parts are empty.
pub(crate) fn parts<const N: usize>(mut input: &[u8]) -> [&[u8]; N] {
    let mut parts = [&input[..0]; N];
    let Some((last, before)) = parts.split_last_mut() else { return parts };
    for part in before {
        *part = first_part(&mut input);
    }
    *last = input;
    parts
}

/// Splits an input into at most `max` length-prefixed parts.
pub(crate) fn all_parts(mut input: &[u8], max: usize) -> Vec<&[u8]> {
    let mut parts = Vec::new();
    while !input.is_empty() && parts.len() < max {
        parts.push(first_part(&mut input));
    }
    parts
}

fn first_part<'a>(input: &mut &'a [u8]) -> &'a [u8] {
    let Some((length, rest)) = input.split_first_chunk::<LENGTH_BYTES>() else {
        *input = &[];
        return &[];
    };
    let length = usize::from(u16::from_be_bytes(*length)).min(rest.len());
    let (part, rest) = rest.split_at(length);
    *input = rest;
    part
}

/// Joins parts into an input, with a length prefix on all but the last.
pub(crate) fn joined(parts: &[&[u8]]) -> Vec<u8> {
    let Some((last, before)) = parts.split_last() else { return Vec::new() };
    let mut input = all_joined(before);
    input.extend_from_slice(last);
    input
}

/// Joins parts into an input, with a length prefix on each.
pub(crate) fn all_joined(parts: &[&[u8]]) -> Vec<u8> {
    let mut input = Vec::new();
    for part in parts {
        let length = u16::try_from(part.len()).expect("corpus inputs are small");
        input.extend_from_slice(&length.to_be_bytes());
        input.extend_from_slice(part);
    }
    input
}

/// Runs an input unchanged, and again with its checksums recomputed. Otherwise almost no mutation
/// would get past the checksums.
pub(crate) fn also_resealed(
    input: &[u8],
    reseal: impl FnOnce(&mut [u8]),
    check: impl Fn(&[u8]) -> Verdict,
) -> Verdict {
    let verdict = check(input);
    let mut resealed = input.to_vec();
    reseal(&mut resealed);
    if resealed == input { verdict } else { verdict.or(check(&resealed)) }
}

/// The input as text, or `None` if it is not UTF-8.
pub(crate) fn text(input: &[u8]) -> Option<&str> {
    std::str::from_utf8(input).ok()
}

/// Copies an input into a `Bytes`.
pub(crate) fn shared(input: &[u8]) -> Bytes {
    Bytes::copy_from_slice(input)
}

/// A disk without faults.
pub(crate) fn disk() -> FaultyDisk {
    FaultyDisk::new(1, Faults::default())
}

/// Creates a file and its directory.
pub(crate) fn put_file(disk: &dyn Disk, path: &Path, bytes: &[u8]) {
    let dir = path.parent().expect("the path has a parent directory");
    disk.create_dir_all(dir).expect("the disk has no faults");
    let file = disk.open(path, OpenMode::CreateNew).expect("the file does not exist yet");
    file.write_all_at(bytes, 0).expect("the disk has no faults");
}

/// Reads a whole file. Returns no bytes if the file does not exist.
pub(crate) fn file_bytes(disk: &dyn Disk, path: &Path) -> Vec<u8> {
    let Ok(file) = disk.open(path, OpenMode::Read) else { return Vec::new() };
    let length = file.len().expect("the disk has no faults");
    let mut bytes =
        vec![0; usize::try_from(length).expect("the length of an in-memory file fits in usize")];
    file.read_exact_at(&mut bytes, 0).expect("the disk has no faults");
    bytes
}

/// Converts a size to `usize`. Quipu runs only on 64-bit machines.
pub(crate) fn size(count: u64) -> usize {
    usize::try_from(count).expect("usize has 64 bits")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_round_trip_and_excessive_lengths_are_clamped() {
        assert_eq!(parts::<3>(&joined(&[b"a", b"", b"rest"])), [&b"a"[..], b"", b"rest"]);
        assert_eq!(all_parts(&all_joined(&[b"a", b"bc"]), 9), [&b"a"[..], b"bc"]);
        assert_eq!(parts::<2>(&[0xFF, 0xFF, 7]), [&[7][..], &[]]);
        let nothing: &[u8] = &[];
        assert_eq!(parts::<3>(&[9]), [nothing; 3]);
    }
}
