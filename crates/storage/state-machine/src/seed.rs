//! Derives the `random()` seed for each request of a log entry.

/// Returns the seed for the request at index `position` of an entry, which is the SplitMix64 output
/// at that index. This is part of statement mode's format, because all nodes must compute the same
/// seed.
#[must_use]
pub fn request_seed(seed: u64, position: usize) -> u64 {
    let steps = u64::try_from(position).expect("an index fits in 64 bits") + 1;
    let mut word = seed.wrapping_add(steps.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    word ^ (word >> 31)
}
