//! Page 1 of a mirror. It equals page 1 of the database, except for the header fields that readers
//! need in WAL mode.
//!
//! The field offsets are specified in <https://sqlite.org/fileformat2.html#the_database_header>.

/// Offset of the schema cookie.
const COOKIE: usize = 40;

/// Returns the schema cookie stored in page 1.
pub(crate) fn cookie(image: &[u8]) -> u32 {
    u32::from_be_bytes(
        image[COOKIE..COOKIE + 4]
            .try_into()
            .expect("the slice is four bytes long"),
    )
}

/// Converts page 1 of the database into page 1 of the mirror.
pub(crate) fn adapt(image: &mut [u8], pages: u32, cookie: u32) {
    // Setting the file format's read and write versions to 2 selects WAL mode.
    image[18..20].fill(2);
    image[28..32].copy_from_slice(&pages.to_be_bytes());
    image[COOKIE..COOKIE + 4].copy_from_slice(&cookie.to_be_bytes());
    // SQLite trusts the size in the header only if this field equals the change counter.
    image.copy_within(24..28, 92);
}

/// Fills `image` with page 1 of an empty database.
pub(crate) fn empty(image: &mut [u8]) {
    image.fill(0);
    let page_bytes = image.len();
    image[..16].copy_from_slice(b"SQLite format 3\0");
    // A page size of 65,536 is encoded as 1 here, and as 0 in the b-tree header below.
    let [_, _, high, low] = u32::try_from(page_bytes).unwrap_or(0).to_be_bytes();
    image[16..18].copy_from_slice(&if page_bytes == 65_536 {
        [0, 1]
    } else {
        [high, low]
    });
    // The payload fractions, which have fixed values.
    image[21..24].copy_from_slice(&[64, 32, 32]);
    // An empty table b-tree leaf, whose cell content area starts at the end of the page.
    image[100] = 13;
    image[105..107].copy_from_slice(&[high, low]);
}
