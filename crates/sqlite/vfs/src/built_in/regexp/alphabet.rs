//! Shrinks the Unicode classes of a pattern.
//!
//! `\w` has about 800 ranges, and each repetition of it adds tens of kilobytes to an automaton. But
//! a pattern distinguishes only a few groups of characters. If each character of the text is
//! replaced by the first character of its group, a class needs only the ranges that contain such a
//! representative. ASCII characters represent themselves, so ASCII text needs no replacement.

use regex_syntax::hir::{Class, ClassUnicode, ClassUnicodeRange, Hir, HirKind};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

/// A pattern whose classes have at most this many ranges is small enough as it is.
const SMALL_CLASS_RANGES_MAX: usize = 16;

/// Sets of characters, each as a sorted list of ranges.
type Sets = BTreeSet<Vec<ClassUnicodeRange>>;

/// The representatives of all characters outside ASCII.
pub(super) struct Alphabet {
    /// The first character of each interval, in ascending order, and its representative.
    intervals: Vec<(char, char)>,
}

impl Alphabet {
    /// Returns the alphabet of `pattern`, and the equivalent pattern for text in that alphabet.
    /// Returns `None` if the pattern has no large class.
    pub(super) fn reduce(pattern: &Hir) -> Option<(Self, Hir)> {
        let mut sets = Sets::new();
        collect_sets(pattern, &mut sets);
        if sets.iter().all(|set| set.len() <= SMALL_CLASS_RANGES_MAX) {
            return None;
        }
        if pattern.properties().look_set().contains_word_unicode() {
            collect_sets(&regex_syntax::parse(r"\w").ok()?, &mut sets);
        }
        let intervals = partition(&sets);
        let representatives = intervals.iter().map(|(_, first)| *first).collect();
        Some((Self { intervals }, shrink(pattern, &representatives)))
    }

    /// Replaces each character with its representative, which is never longer.
    pub(super) fn translate<'t>(&self, text: &'t str) -> Cow<'t, str> {
        if text.is_ascii() {
            return text.into();
        }
        let replace = |own: char| {
            if own.is_ascii() {
                return own;
            }
            let next = self.intervals.partition_point(|(start, _)| *start <= own);
            self.intervals[next - 1].1
        };
        text.chars().map(replace).collect()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        size_of_val(&*self.intervals)
    }
}

/// Collects the sets of characters that `pattern` distinguishes. A class of bytes contains only
/// ASCII, because the parser rejects a pattern that could match invalid UTF-8.
fn collect_sets(pattern: &Hir, sets: &mut Sets) {
    match pattern.kind() {
        HirKind::Class(Class::Unicode(class)) => sets.extend([class.ranges().to_vec()]),
        HirKind::Literal(literal) => {
            let text = String::from_utf8_lossy(&literal.0);
            let characters = text.chars().filter(|one| !one.is_ascii());
            sets.extend(characters.map(|one| vec![ClassUnicodeRange::new(one, one)]));
        }
        kind => kind.subs().iter().for_each(|sub| collect_sets(sub, sets)),
    }
}

/// Divides the characters outside ASCII into intervals. Two intervals have the same representative
/// only if they belong to the same sets.
fn partition(sets: &Sets) -> Vec<(char, char)> {
    let bounds =
        |range: &ClassUnicodeRange| [Some(range.start()), (range.end()..=char::MAX).nth(1)];
    let bounds = sets.iter().flatten().flat_map(bounds).flatten();
    let mut starts: Vec<char> = bounds.filter(|one| !one.is_ascii()).collect();
    starts.push('\u{80}');
    starts.sort();
    starts.dedup();
    let (mut groups, mut next_group) = (vec![0; starts.len()], 1);
    for set in sets {
        // The members of the set leave their groups, and form one new group for each.
        let mut moved = BTreeMap::new();
        for range in set {
            let first = starts.partition_point(|start| *start < range.start());
            let end = starts.partition_point(|start| *start <= range.end());
            for group in &mut groups[first..end] {
                let unused = next_group + moved.len();
                *group = *moved.entry(*group).or_insert(unused);
            }
        }
        next_group += moved.len();
    }
    let mut firsts = BTreeMap::new();
    let represent = |(start, group)| (start, *firsts.entry(group).or_insert(start));
    starts.into_iter().zip(groups).map(represent).collect()
}

/// Removes the ranges that no character of a translated text is in.
fn shrink(pattern: &Hir, representatives: &BTreeSet<char>) -> Hir {
    let part = |sub: &Hir| shrink(sub, representatives);
    match pattern.kind() {
        HirKind::Class(Class::Unicode(class)) => {
            let used = class.iter().filter(|range| {
                let mut within = representatives.range(range.start()..=range.end());
                range.start().is_ascii() || within.next().is_some()
            });
            Hir::class(Class::Unicode(ClassUnicode::new(used.copied())))
        }
        HirKind::Repetition(repetition) => Hir::repetition(repetition.with(part(&repetition.sub))),
        // REGEXP reports no groups.
        HirKind::Capture(capture) => part(&capture.sub),
        HirKind::Concat(subs) => Hir::concat(subs.iter().map(part).collect()),
        HirKind::Alternation(subs) => Hir::alternation(subs.iter().map(part).collect()),
        _ => pattern.clone(),
    }
}
