//! Tink's AES-GCM-HKDF Streaming AEAD, with the parameters of `AES256_GCM_HKDF_1MB`.
//!
//! A file is divided into segments of 1 MiB. Each ends in a tag, and the first starts with the header.
//!
//! Source: <https://developers.google.com/tink/streaming-aead/aes_gcm_hkdf_streaming>

use std::ops::Range;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::{hkdf, rand};

const SEGMENT_BYTES: usize = 1 << 20;
const TAG_BYTES: usize = 16;
/// The header has its own length in one byte, the salt, and the prefix of all nonces.
const HEADER_LENGTH: u8 = 40;
const HEADER_BYTES: usize = HEADER_LENGTH as usize;
const SALT: Range<usize> = 1..33;
const NONCE_PREFIX: Range<usize> = 33..HEADER_BYTES;

/// The size of the file for a content of this size.
pub(crate) fn encrypted_bytes(content_bytes: usize) -> usize {
    let untagged = content_bytes.saturating_add(HEADER_BYTES);
    untagged.saturating_add(untagged.div_ceil(SEGMENT_BYTES - TAG_BYTES) * TAG_BYTES)
}

/// The inverse of [`encrypted_bytes`].
pub(super) fn content_bytes(file_bytes: u64) -> u64 {
    let tag_bytes = file_bytes.div_ceil(SEGMENT_BYTES as u64) * TAG_BYTES as u64;
    file_bytes.saturating_sub(HEADER_BYTES as u64 + tag_bytes)
}

/// Encrypts in place.
pub(super) fn encrypt(secret: &[u8], name: &str, buffer: Vec<u8>) -> Vec<u8> {
    let mut header = [HEADER_LENGTH; HEADER_BYTES];
    rand::fill(&mut header[1..]).expect("the system has a source of randomness");
    encrypt_with(header, secret, name, buffer)
}

fn encrypt_with(
    header: [u8; HEADER_BYTES],
    secret: &[u8],
    name: &str,
    mut buffer: Vec<u8>,
) -> Vec<u8> {
    let key = file_key(secret, name, &header);

    let mut content_end = buffer.len();
    let file_bytes = encrypted_bytes(content_end);
    buffer.reserve_exact(file_bytes - content_end);
    buffer.resize(file_bytes, 0);

    // The content moves towards the end, so the last segment must move first.
    for (segment, nonce) in segments(header, file_bytes).rev() {
        let text_bytes = segment.len() - TAG_BYTES;
        buffer.copy_within(content_end - text_bytes..content_end, segment.start);
        content_end -= text_bytes;

        let (text, tag) = buffer[segment].split_at_mut(text_bytes);
        let sealed = key.seal_in_place_separate_tag(nonce, Aad::empty(), text);
        tag.copy_from_slice(sealed.expect("a segment is within the limit of AES-GCM").as_ref());
    }
    assert_eq!(content_end, 0, "the segments cover the content");

    buffer[..HEADER_BYTES].copy_from_slice(&header);
    buffer
}

/// Decrypts in place. Returns `None` unless the whole file was written with this secret and name.
pub(super) fn decrypt(secret: &[u8], name: &str, mut buffer: Vec<u8>) -> Option<Vec<u8>> {
    let header = *buffer.first_chunk::<HEADER_BYTES>()?;
    if header[0] != HEADER_LENGTH {
        return None;
    }
    let key = file_key(secret, name, &header);

    let mut content_end = 0;
    for (segment, nonce) in segments(header, buffer.len()) {
        let start = segment.start;
        let text_bytes = key.open_in_place(nonce, Aad::empty(), &mut buffer[segment]).ok()?.len();
        buffer.copy_within(start..start + text_bytes, content_end);
        content_end += text_bytes;
    }
    buffer.truncate(content_end);
    Some(buffer)
}

fn file_key(secret: &[u8], name: &str, header: &[u8; HEADER_BYTES]) -> LessSafeKey {
    let extracted = hkdf::Salt::new(hkdf::HKDF_SHA256, &header[SALT]).extract(secret);
    let info = [name.as_bytes()];
    let key = extracted.expand(&info, &AES_256_GCM).expect("a key is within the limit of HKDF");
    LessSafeKey::new(UnboundKey::from(key))
}

/// The position of each segment's text and tag, and its nonce.
fn segments(
    header: [u8; HEADER_BYTES],
    file_bytes: usize,
) -> impl DoubleEndedIterator<Item = (Range<usize>, Nonce)> {
    (0..file_bytes.div_ceil(SEGMENT_BYTES)).map(move |index| {
        let start = (index * SEGMENT_BYTES).max(HEADER_BYTES);
        let end = ((index + 1) * SEGMENT_BYTES).min(file_bytes);
        let number = u32::try_from(index).expect("the file fits into memory");

        let mut nonce = [0; NONCE_LEN];
        nonce[..7].copy_from_slice(&header[NONCE_PREFIX]);
        nonce[7..11].copy_from_slice(&number.to_be_bytes());
        nonce[11] = u8::from(end == file_bytes);
        (start..end, Nonce::assume_unique_for_key(nonce))
    })
}

#[cfg(test)]
mod tests {
    use aws_lc_rs::digest::{SHA256, digest};
    use base64::prelude::{BASE64_STANDARD, Engine};

    use super::*;

    const SECRET: &[u8] = &[7; 32];
    const FIRST: usize = SEGMENT_BYTES - HEADER_BYTES - TAG_BYTES;
    const LATER: usize = SEGMENT_BYTES - TAG_BYTES;

    #[test]
    fn a_content_of_any_size_is_decrypted_as_it_was() {
        for bytes in [0, 1, FIRST - 1, FIRST, FIRST + 1, FIRST + LATER, FIRST + LATER + 1] {
            let mut content = vec![0; bytes];
            rand::fill(&mut content).unwrap();
            let file = encrypt(SECRET, "a", content.clone());
            assert_eq!(content_bytes(file.len() as u64), bytes as u64);
            assert!(decrypt(SECRET, "a", file) == Some(content), "{bytes} bytes");
        }
        assert_ne!(encrypt(SECRET, "a", Vec::new()), encrypt(SECRET, "a", Vec::new()));
    }

    /// The header and the hash are those of a file from the Python package `tink` 1.16.1.
    #[test]
    fn a_file_of_three_segments_is_the_one_that_tink_writes() {
        let decode = |text: &str| BASE64_STANDARD.decode(text).unwrap();
        let secret = decode("bKRaEOMTNtS6MVrGNTGsentl6Ywo3WNvC17x9BLugVE=");
        let header = decode("KG81MM/Ie5bDilU3ZQi4ez/8tyD8XfdKCQBbrc/LWM/3mSrrvm46hg==");
        let hash = decode("T0p6OU3aiHiKfGfaprmJlFOIyCDdmUT2WHecN12mFXI=");

        let file = encrypt_with(header.try_into().unwrap(), &secret, "a", vec![0; 2 << 20]);
        assert_eq!(digest(&SHA256, &file).as_ref(), hash.as_slice());
    }

    #[test]
    fn segments_cannot_be_cut_off_or_reordered() {
        let mut file = encrypt(SECRET, "a", vec![0; 3 * SEGMENT_BYTES]);
        for end in (0..64).chain([SEGMENT_BYTES, SEGMENT_BYTES + 1, 3 * SEGMENT_BYTES]) {
            assert!(decrypt(SECRET, "a", file[..end].to_vec()).is_none(), "{end} bytes");
        }
        file[SEGMENT_BYTES..3 * SEGMENT_BYTES].rotate_left(SEGMENT_BYTES);
        assert!(decrypt(SECRET, "a", file).is_none());
    }
}
