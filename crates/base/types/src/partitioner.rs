//! Which partition a record goes to.

/// The partition of a key. Uses murmur2 exactly as Kafka's Java client does, so that both choose
/// the same partition.
///
/// Adding partitions changes the mapping. Order per key holds only while the number of partitions
/// stays the same.
///
/// # Panics
/// When there are no partitions.
#[must_use]
pub fn partition_for_key(key: &[u8], partitions: u32) -> u32 {
    assert!(partitions > 0, "a topic has at least one partition");
    key_hash(key) % partitions
}

/// The hash that [`partition_for_key`] divides by the number of partitions.
#[must_use]
pub fn key_hash(key: &[u8]) -> u32 {
    murmur2(key) & 0x7FFF_FFFF
}

/// MurmurHash2, 32 bits, little-endian, with Kafka's seed (`Utils.murmur2`).
fn murmur2(data: &[u8]) -> u32 {
    const SEED: u32 = 0x9747_b28c;
    const M: u32 = 0x5bd1_e995;
    let length = u32::try_from(data.len()).expect("a key is far below 4 GiB");
    let mut hash = SEED ^ length;

    let (chunks, rest) = data.as_chunks();
    for chunk in chunks {
        let mut k = u32::from_le_bytes(*chunk);
        k = k.wrapping_mul(M);
        k ^= k >> 24;
        k = k.wrapping_mul(M);
        hash = hash.wrapping_mul(M) ^ k;
    }

    if !rest.is_empty() {
        let mut word = [0; 4];
        word[..rest.len()].copy_from_slice(rest);
        hash = (hash ^ u32::from_le_bytes(word)).wrapping_mul(M);
    }

    hash ^= hash >> 13;
    hash = hash.wrapping_mul(M);
    hash ^ (hash >> 15)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// From Kafka's `UtilsTest.testMurmur2`.
    #[test]
    fn hashes_are_those_of_the_java_client() {
        let cases: [(&[u8], i32); 7] = [
            (b"21", -973_932_308),
            (b"foobar", -790_332_482),
            (b"a-little-bit-long-string", -985_981_536),
            (b"a-little-bit-longer-string", -1_486_304_829),
            (b"lkjh234lh9fiuh90y23oiuhsafujhadof229phr9h19h89h8", -58_897_971),
            (b"abc", 479_470_107),
            (b"", 275_646_681),
        ];
        for (key, expected) in cases {
            let found = i32::from_ne_bytes(murmur2(key).to_ne_bytes());
            assert_eq!(found, expected, "{:?}", String::from_utf8_lossy(key));
        }
    }

    #[test]
    fn negative_hashes_lose_their_sign_bit_and_no_more() {
        // As Java: toPositive(murmur2("foobar")) = -790332482 & 0x7fffffff = 1357151166.
        assert_eq!(partition_for_key(b"foobar", 1_000), 166);
        assert_eq!(partition_for_key(b"abc", 10), 7);
        assert_eq!(partition_for_key(b"anything", 1), 0);
    }
}
