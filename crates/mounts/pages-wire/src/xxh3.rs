//! The page store's hash of a page: XXH3 with 64 bits, seeded with the page number.
//!
//! This crate can't have dependencies. The module follows the specification of xxHash, and omits
//! its cases for inputs that are smaller than a page or don't consist of whole stripes.

const LANES: usize = 8;
const STRIPE_BYTES: usize = 8 * LANES;

/// The number of stripes after which the lanes are scrambled.
const BLOCK_STRIPES: usize = 16;

/// The specification's default secret, as little-endian words.
const SECRET: [u64; 24] = [
    0xbe4b_a423_396c_feb8,
    0x1cad_21f7_2c81_017c,
    0xdb97_9083_e96d_d4de,
    0x1f67_b3b7_a4a4_4072,
    0x78e5_c0cc_4ee6_79cb,
    0x2172_ffcc_7dd0_5a82,
    0x8e24_43f7_7446_08b8,
    0x4c26_3a81_e690_35e0,
    0xcb00_c391_bb52_283c,
    0xa32e_531b_8b65_d088,
    0x4ef9_0da2_9748_6471,
    0xd8ac_dea9_46ef_1938,
    0x3f34_9ce3_3f76_faa8,
    0x1d4f_0bc7_c7bb_dcf9,
    0x3159_b4cd_4be0_518a,
    0x6473_78d9_c97e_9fc8,
    0xc3eb_d334_83ac_c5ea,
    0xeb63_13fa_ffa0_81c5,
    0x49da_f0b7_51dd_0d17,
    0x9e68_d429_2655_16d3,
    0xfca1_477d_58be_162b,
    0xce31_d07a_d1b8_f88f,
    0x2804_1695_8f3a_cb45,
    0x7e40_4bbb_cafb_d7af,
];

/// The byte offsets in the secret of the keys for the last stripe, and for merging the lanes.
const LAST_KEYS_OFFSET: usize = 121;
const MERGE_KEYS_OFFSET: usize = 11;

const PRIME_32: u64 = 0x9e37_79b1;
const PRIME_64: u64 = 0x9e37_79b1_85eb_ca87;
const AVALANCHE_PRIME: u64 = 0x1656_6791_9e37_79f9;

const INITIAL_LANES: [u64; LANES] = [
    0xc2b2_ae3d,
    PRIME_64,
    0xc2b2_ae3d_27d4_eb4f,
    0x1656_67b1_9e37_79f9,
    0x85eb_ca77_c2b2_ae63,
    0x85eb_ca77,
    0x27d4_eb2f_1656_67c5,
    PRIME_32,
];

type Stripe = [u8; STRIPE_BYTES];

/// Returns the bytes of the secret for a seed.
fn derive_secret(seed: u64) -> [[u8; 8]; 24] {
    std::array::from_fn(|at| match at % 2 {
        0 => SECRET[at].wrapping_add(seed).to_le_bytes(),
        _ => SECRET[at].wrapping_sub(seed).to_le_bytes(),
    })
}

/// Reads one word for each lane from the start of `bytes`.
#[inline]
fn words(bytes: &[u8]) -> [u64; LANES] {
    let (words, _) = bytes[..STRIPE_BYTES].as_chunks();
    std::array::from_fn(|lane| u64::from_le_bytes(words[lane]))
}

#[inline]
fn accumulate(lanes: &mut [u64; LANES], stripe: &Stripe, keys: &[u8]) {
    let (input, keys) = (words(stripe), words(keys));
    for lane in 0..LANES {
        let keyed = input[lane] ^ keys[lane];
        let product = (keyed & 0xffff_ffff).wrapping_mul(keyed >> 32);
        lanes[lane] = lanes[lane]
            .wrapping_add(product)
            .wrapping_add(input[lane ^ 1]);
    }
}

fn scramble(lanes: &mut [u64; LANES], keys: &[u8]) {
    for (lane, key) in lanes.iter_mut().zip(words(keys)) {
        *lane = (*lane ^ (*lane >> 47) ^ key).wrapping_mul(PRIME_32);
    }
}

#[expect(clippy::cast_possible_truncation, reason = "the halves are combined")]
fn merge(lanes: &[u64; LANES], keys: &[u8], length: usize) -> u64 {
    let keys = words(keys);
    let mut hash = (length as u64).wrapping_mul(PRIME_64);
    for lane in (0..LANES).step_by(2) {
        let left = u128::from(lanes[lane] ^ keys[lane]);
        let product = left * u128::from(lanes[lane + 1] ^ keys[lane + 1]);
        hash = hash.wrapping_add(product as u64 ^ (product >> 64) as u64);
    }
    hash = (hash ^ (hash >> 37)).wrapping_mul(AVALANCHE_PRIME);
    hash ^ (hash >> 32)
}

/// Returns the hash that the node's store has for a page. `image` must have a valid page size.
#[must_use]
pub fn page_hash(number: u32, image: &[u8]) -> u64 {
    let secret = derive_secret(number.into());
    let secret = secret.as_flattened();
    let mut lanes = INITIAL_LANES;
    if let Some((last, stripes)) = image.as_chunks().0.split_last() {
        for block in stripes.chunks(BLOCK_STRIPES) {
            for (at, stripe) in block.iter().enumerate() {
                accumulate(&mut lanes, stripe, &secret[8 * at..]);
            }
            if block.len() == BLOCK_STRIPES {
                scramble(&mut lanes, &secret[8 * BLOCK_STRIPES..]);
            }
        }
        accumulate(&mut lanes, last, &secret[LAST_KEYS_OFFSET..]);
    }
    merge(&lanes, &secret[MERGE_KEYS_OFFSET..], image.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use xxhash_rust::xxh3::xxh3_64_with_seed;

    proptest! {
        #[test]
        fn every_page_size_has_the_hash_of_the_stores_library(
            number in 1..=u32::MAX,
            pattern in prop::collection::vec(any::<u8>(), 1..700),
        ) {
            let bytes = Vec::from_iter(pattern.into_iter().cycle().take(65_536));
            for image in (9..=16).map(|bits| &bytes[..1 << bits]) {
                prop_assert_eq!(page_hash(number, image), xxh3_64_with_seed(image, number.into()));
            }
        }
    }
}
