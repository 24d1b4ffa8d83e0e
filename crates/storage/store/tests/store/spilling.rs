//! What a transaction that exceeds the memory writes to the spill file.

use crate::model::{Model, Pages, SIZE, check_pin, options, page};
use sqlrep_disk::SimulatedDisk;
use sqlrep_store::{Image, PageCount, PinKind, Store};

const PAGES: u32 = 4096;

/// Commits one transaction with memory for a quarter of its pages. Returns the spill file and the
/// number of disk calls.
fn commit(byte_of: impl Fn(u32) -> u8) -> (Vec<u8>, u64) {
    let disk = SimulatedDisk::new(1);
    let memory = u64::from(PAGES / 4 * SIZE);
    let mut model = Model::new(Store::open(options(&disk, memory, 1 << 30)).unwrap());
    let pages = Pages {
        count: PAGES,
        images: (1..=PAGES).map(|it| (it, byte_of(it))).collect(),
    };
    let image = |byte: &u8| Image::from(vec![*byte; SIZE as usize]);
    let images = pages
        .images
        .iter()
        .map(|(number, byte)| Ok((page(*number), image(byte))));
    let before = disk.calls();
    model.version = model.store.publish_pages(PageCount(PAGES), images).unwrap();
    let calls = disk.calls() - before;
    model.newest = pages.clone();
    model.finish(true);
    check_pin(&model.store.pin(PinKind::Backup), &pages);
    (disk.read_file("tmp/spill").unwrap(), calls)
}

#[test]
fn pages_are_spilled_in_long_runs_and_nearly_in_their_order() {
    let (spilled, calls) = commit(|number| u8::try_from(1 + number / 32).unwrap());
    assert!(spilled.len() >= (PAGES / 4 * 3 * SIZE) as usize);
    assert!(calls < 50, "{calls}");
    let fills = Vec::from_iter(spilled.iter().step_by(SIZE as usize));
    let descents = fills.windows(2).filter(|pair| pair[0] > pair[1]).count();
    assert!(descents < 50, "{descents}");
}

#[test]
fn pages_of_zeros_take_no_space() {
    let (spilled, _) = commit(|number| u8::from(number % 8 == 0));
    assert_eq!(spilled.len(), 0);
}
