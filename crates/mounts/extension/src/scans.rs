//! Recognizes scans, for which the client requests several pages at once.

/// Maximum number of pages that a scan can skip, for example those of an index, and still count as
/// sequential.
pub(crate) const SCAN_GAP_MAX: u32 = 8;

/// The two most recent series of ascending reads, each as its next page and its last read size.
/// With two, the occasional interior page of a b-tree doesn't interrupt the scan of its leaves.
#[derive(Default)]
pub struct Scans([(u32, u32); 2]);

impl Scans {
    /// Returns how many pages to request after a cache miss on page `number`.
    pub fn read_size(&mut self, number: u32, size_max: u32) -> u32 {
        let continues = |(next, size): (u32, u32)| {
            size > 0
                && number
                    .checked_sub(next)
                    .is_some_and(|gap| gap <= SCAN_GAP_MAX)
        };
        if !continues(self.0[0]) {
            self.0.swap(0, 1);
        }
        let size = match self.0[0] {
            scan if continues(scan) => (scan.1 * 4).min(size_max),
            _ => 1,
        };
        self.0[0] = (number.saturating_add(size), size);
        size
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_ahead_grows_during_a_scan_and_survives_one_other_read() {
        let mut scans = Scans::default();
        let sizes = [100, 101, 107, 9_000, 123, 187, 5, 700, 251].map(|n| scans.read_size(n, 64));
        assert_eq!(sizes, [1, 4, 16, 1, 64, 64, 1, 1, 1]);
    }
}
