//! The key hash of KvDB, which is Java's `Arrays.hashCode(byte[])`: h = 1, then h = 31 * h + b for each signed byte,
//! in a wrapping int32. An empty key has the hash 0, as in KvDB, but no face accepts one.

pub fn key_hash(key: &[u8]) -> i32 {
    if key.is_empty() {
        return 0;
    }
    key.iter().fold(1, |hash: i32, byte| hash.wrapping_mul(31).wrapping_add(i32::from(*byte as i8)))
}

/// The index of a key's shard among `count` shards, or `None` if there are none.
pub fn shard_index(key: &[u8], has_tags: bool, count: u64) -> Option<u64> {
    let hash = i64::from(key_hash(if has_tags { tag(key) } else { key }));
    hash.checked_rem_euclid(i64::try_from(count).ok()?).map(|index| index as u64)
}

/// The text between the first `{` and the next `}`, or the whole key without such a text.
pub fn tag(key: &[u8]) -> &[u8] {
    let place = |byte: u8, from: usize| key[from..].iter().position(|one| *one == byte).map(|at| from + at);
    let Some(begin) = place(b'{', 0).map(|at| at + 1) else { return key };
    place(b'}', begin).filter(|end| *end > begin).map_or(key, |end| &key[begin..end])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tag_is_the_text_between_braces() {
        assert_eq!(tag(b"{ann}:name"), b"ann");
        for whole in [&b"ann"[..], b"{}x", b"{ann", b"}{", b"", b"a}b{c"] {
            assert_eq!(tag(whole), whole);
        }
    }

    #[test]
    fn hashes_are_those_of_java() {
        let known: [(&[u8], i32); 7] = [
            (b"", 0),
            (b"a", 128),
            (b"k-0", 134_061),
            (b"hello", 127_791_473),
            (b"bench-key", 469_728_865),
            (b"smoke-key10", -735_052_737),
            (b"\xff", 30),
        ];
        for (key, hash) in known {
            assert_eq!(key_hash(key), hash, "{key:?}");
        }
    }
}
