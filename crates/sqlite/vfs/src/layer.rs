//! An overlay of changed pages. A transaction has a layer over the version it started on, and a
//! private writer has a layer over its pinned version.
//!
//! Reading through a layer returns what a file would return after the same writes and truncations.
//! A layer has no access to the database below it. Its page images are stored in the writer's
//! [`Images`], and the owner of the layer must release them.

use crate::images::{Images, StoredImage};
use sqlrep_store::{Image, PageCount, PageNumber, StoreError};
use std::collections::BTreeMap;

/// The location of a page's contents.
#[derive(Debug)]
pub(crate) enum Location<'a> {
    /// In the layer.
    Here(&'a StoredImage),
    /// The database grew past the page without writing it, so it reads as zeros.
    Zeros,
    /// In the database below the layer.
    Below,
    /// Past the end of the database.
    PastEnd,
}

/// A set of changed pages, and the resulting size of the database.
///
/// Invariants:
/// 1. No page above `count` is in `pages`.
/// 2. `floor` is the smallest size that the database has had since the layer was created, so
///    `floor <= count`. Pages from below are visible only up to `floor`. A truncated page does not
///    reappear when the database grows again.
#[derive(Debug)]
pub(crate) struct Layer {
    pages: BTreeMap<PageNumber, StoredImage>,
    count: PageCount,
    floor: PageCount,
}

impl Layer {
    /// Creates an empty layer over a database of `count` pages.
    pub(crate) fn over(count: PageCount) -> Self {
        Self {
            pages: BTreeMap::new(),
            count,
            floor: count,
        }
    }

    pub(crate) fn count(&self) -> PageCount {
        self.count
    }

    /// Returns the number of distinct changed pages.
    pub(crate) fn len(&self) -> usize {
        self.pages.len()
    }

    pub(crate) fn page(&self, page: PageNumber) -> Option<&StoredImage> {
        self.pages.get(&page)
    }

    pub(crate) fn locate(&self, page: PageNumber) -> Location<'_> {
        if page.get() > self.count.0 {
            Location::PastEnd
        } else if let Some(stored) = self.pages.get(&page) {
            Location::Here(stored)
        } else if page.get() > self.floor.0 {
            Location::Zeros
        } else {
            Location::Below
        }
    }

    /// Writes a page. After an error, the page is either unchanged or unreadable.
    pub(crate) fn write(
        &mut self,
        images: &mut Images,
        page: PageNumber,
        image: Image,
    ) -> Result<(), StoreError> {
        match self.pages.get_mut(&page) {
            Some(stored) => images.replace(page, stored, image)?,
            None => {
                let stored = images.store(page, image)?;
                self.pages.insert(page, stored);
            }
        }
        self.count.0 = self.count.0.max(page.get());
        Ok(())
    }

    /// Truncates the database, or extends it with zeros.
    pub(crate) fn resize(&mut self, images: &mut Images, count: PageCount) {
        if let Some(first_gone) = count.0.checked_add(1).and_then(PageNumber::new) {
            let gone = self.pages.split_off(&first_gone);
            gone.into_values().for_each(|stored| images.release(stored));
        }
        self.count = count;
        self.floor.0 = self.floor.0.min(count.0);
    }

    /// Applies the changes of `upper`, which must be a layer over this layer.
    pub(crate) fn merge(&mut self, images: &mut Images, upper: Self) {
        self.resize(images, upper.floor);
        self.count = upper.count;
        for (page, stored) in upper.pages {
            if let Some(older) = self.pages.insert(page, stored) {
                images.release(older);
            }
        }
    }

    /// Discards the layer and releases its images.
    pub(crate) fn release(self, images: &mut Images) {
        self.pages
            .into_values()
            .for_each(|stored| images.release(stored));
    }

    /// Returns the number of distinct pages changed by this layer and by `upper` together.
    pub(crate) fn len_with(&self, upper: &Self) -> usize {
        let both = upper
            .pages
            .keys()
            .filter(|page| self.pages.contains_key(page))
            .count();
        self.len() + upper.len() - both
    }

    /// Returns all changed pages in ascending order.
    ///
    /// If the database grew past a page without writing it, that page is returned as `zeros`.
    /// Otherwise each replica would keep whatever its own file contains there. The lock page,
    /// `skipped`, is excluded.
    pub(crate) fn changes<'a>(
        &'a self,
        images: &'a Images,
        zeros: &'a Image,
        skipped: PageNumber,
    ) -> impl Iterator<Item = Result<(PageNumber, Image), StoreError>> + 'a {
        self.changed(skipped).map(|(page, stored)| {
            let image =
                stored.map_or_else(|| Ok(zeros.clone()), |stored| images.image(page, stored));
            Ok((page, image?))
        })
    }

    /// Like [`changes`](Self::changes), but doesn't read the images. `None` stands for zeros.
    pub(crate) fn changed(
        &self,
        skipped: PageNumber,
    ) -> impl Iterator<Item = (PageNumber, Option<&StoredImage>)> {
        let within = self
            .pages
            .iter()
            .map(|(page, stored)| (*page, Some(stored)));
        let floor = self.floor.0;
        let within = within.take_while(move |(page, _)| page.get() <= floor);
        let grown = floor.saturating_add(1)..=self.count.0;
        let grown = grown.map(|number| PageNumber::new(number).expect("the range begins at 1"));
        let grown = grown.filter(move |page| *page != skipped);
        let grown = grown.map(|page| (page, self.pages.get(&page)));
        within.chain(grown)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::images::tests::images;
    use proptest::prelude::*;
    use sqlrep_disk::SimulatedDisk;

    fn page(number: u32) -> PageNumber {
        PageNumber::new(number).unwrap()
    }

    fn image(byte: u8) -> Image {
        Image::from(vec![byte; 512])
    }

    #[derive(Clone, Debug)]
    enum Step {
        Write(u32, u8),
        Resize(u32),
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            3 => (1..12_u32, 1..=u8::MAX).prop_map(|(number, byte)| Step::Write(number, byte)),
            1 => (0..12_u32).prop_map(Step::Resize),
        ]
    }

    /// Applies `steps` to `layer` and to a model file with one byte per page.
    fn apply(file: &mut Vec<u8>, images: &mut Images, layer: &mut Layer, steps: &[Step]) {
        for step in steps {
            match *step {
                Step::Write(number, byte) => {
                    let at = number as usize - 1;
                    file.resize(file.len().max(at + 1), 0);
                    file[at] = byte;
                    layer.write(images, page(number), image(byte)).unwrap();
                }
                Step::Resize(count) => {
                    file.resize(count as usize, 0);
                    layer.resize(images, PageCount(count));
                }
            }
        }
    }

    fn read(
        (images, layer): (&Images, &Layer),
        below: &dyn Fn(u32) -> u8,
        number: u32,
    ) -> Option<u8> {
        match layer.locate(page(number)) {
            Location::Here(stored) => Some(images.image(page(number), stored).unwrap()[0]),
            Location::Zeros => Some(0),
            Location::Below => Some(below(number)),
            Location::PastEnd => None,
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(256))]

        /// Two stacked layers read like a file, both before and after they are merged. Applying the
        /// captured changes to the base produces the same file, whether the images are in memory or
        /// not.
        #[test]
        fn layers_read_like_a_file(
            memory in 0..9_u64,
            base in 0..8_u32,
            first in proptest::collection::vec(step(), 0..12),
            second in proptest::collection::vec(step(), 0..12),
        ) {
            let bottom = |_: u32| 200_u8;
            let (mut images, budget) = images(&SimulatedDisk::new(1), memory);
            let mut file = vec![200; base as usize];
            let mut lower = Layer::over(PageCount(base));
            apply(&mut file, &mut images, &mut lower, &first);

            let mut upper = Layer::over(lower.count());
            apply(&mut file, &mut images, &mut upper, &second);
            for number in 1..14 {
                let below = |n| read((&images, &lower), &bottom, n).unwrap();
                let through = read((&images, &upper), &below, number);
                prop_assert_eq!(through, file.get(number as usize - 1).copied());
            }
            let together = lower.len_with(&upper);
            lower.merge(&mut images, upper);
            prop_assert!(lower.len() <= together);
            for number in 1..14 {
                prop_assert_eq!(read((&images, &lower), &bottom, number), file.get(number as usize - 1).copied());
            }

            prop_assert_eq!(lower.count().0 as usize, file.len());
            let zeros = image(0);
            let changes: Vec<_> = lower.changes(&images, &zeros, page(99)).map(Result::unwrap).collect();
            prop_assert!(changes.is_sorted_by(|one, two| one.0 < two.0));
            let pages: BTreeMap<_, _> = changes.into_iter().collect();
            let captured: Vec<u8> = (1..=lower.count().0)
                .map(|n| pages.get(&page(n)).map_or(if n <= base { 200 } else { 99 }, |i| i[0]))
                .collect();
            prop_assert_eq!(captured, file);
            lower.release(&mut images);
            prop_assert_eq!(budget.bytes().memory, 0);
        }
    }

    #[test]
    fn the_lock_page_is_never_captured() {
        let mut layer = Layer::over(PageCount(1));
        let (mut images, _) = images(&SimulatedDisk::new(1), 9);
        layer.resize(&mut images, PageCount(4));
        let zeros = image(0);
        let pages = layer.changes(&images, &zeros, page(3));
        assert!(pages.map(|change| change.unwrap().0).eq([page(2), page(4)]));
    }
}
