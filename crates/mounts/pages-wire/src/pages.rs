//! Page images in messages, and their digests.

/// Maximum total size of the page images in one message.
pub const IMAGE_BYTES_MAX: usize = 256 << 10;

/// Returns whether SQLite supports pages of `bytes` bytes.
#[must_use]
pub fn is_page_size(bytes: usize) -> bool {
    bytes.is_power_of_two() && (512..=65_536).contains(&bytes)
}

/// Page images of equal size, at most [`IMAGE_BYTES_MAX`] bytes in total.
///
/// The decoder checks the rules stated here. The receiver must still compare the size of the images
/// with the database's page size.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Pages {
    /// The page numbers, which start at 1, in strictly ascending order.
    pub numbers: Vec<u32>,
    /// The concatenated images, in the same order.
    pub images: Vec<u8>,
}

impl Pages {
    /// Appends a page.
    pub fn push(&mut self, number: u32, image: &[u8]) {
        self.numbers.push(number);
        self.images.extend_from_slice(image);
    }

    /// Returns the size of each image, or `None` if there are no pages.
    #[must_use]
    pub fn page_size(&self) -> Option<usize> {
        self.images.len().checked_div(self.numbers.len())
    }

    /// Returns each page's number and image.
    pub fn iter(&self) -> impl Iterator<Item = (u32, &[u8])> {
        let size = self.page_size().unwrap_or(1).max(1);
        (self.numbers.iter().copied()).zip(self.images.chunks_exact(size))
    }

    /// Returns the image of page `number`.
    #[must_use]
    pub fn get(&self, number: u32) -> Option<&[u8]> {
        let index = self.numbers.binary_search(&number).ok()?;
        let size = self.page_size()?;
        self.images.get(index * size..(index + 1) * size)
    }

    /// Returns the wrapping sum of the [`page_digest`] of each page.
    #[must_use]
    pub fn digest(&self) -> u64 {
        let digests = self.iter().map(|(n, image)| page_digest(n, image));
        digests.fold(0, u64::wrapping_add)
    }
}

impl std::fmt::Debug for Pages {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Pages({:?}, {} bytes)", self.numbers, self.images.len())
    }
}

/// Returns a hash that detects accidental changes to a page between SQLite's write and the leader.
/// The length of `image` must be a multiple of 32, as every page size is.
#[must_use]
pub fn page_digest(number: u32, image: &[u8]) -> u64 {
    // Each step is a bijection of either argument, so a change to one word changes the result.
    let mix = |hash: u64, word: u64| {
        (hash ^ word)
            .wrapping_mul(0x9e37_79b9_7f4a_7c15)
            .rotate_left(29)
    };
    // Independent lanes let the processor overlap the multiplications.
    let mut lanes = [1, 2, 3, 4];
    for block in image.as_chunks::<32>().0 {
        for (lane, word) in lanes.iter_mut().zip(block.as_chunks::<8>().0) {
            *lane = mix(*lane, u64::from_le_bytes(*word));
        }
    }
    lanes.into_iter().fold(u64::from(number), mix)
}
