//! Plants changes in a small workspace, and checks which of them are rejected.

use super::*;
use crate::tree::SourceFile;

/// The released workspace. A line that begins with `@` names the next file.
const RELEASED: &str = r#"
@a/Cargo.toml
package.name = "a"
features = { default = ["fast"], fast = [], mock = [] }
@a/src/lib.rs
mod open;
pub mod limits { const COUNT: usize = 2; pub const NAMES: [&str; COUNT] = ["", ""]; }
pub use open::{Options, open};
pub use bytes::Bytes;
pub enum Mode { Page, Statement { strict: bool } }
#[derive(thiserror::Error)]
#[non_exhaustive] pub enum Error { Io(#[from] std::io::Error), }
pub trait Store: Send { fn get(&self); fn flush(&self) {} }
pub struct Handle { pub id: Term, secret: u8 }
impl Handle { pub const fn new() -> Self {} }
impl Iterator for Handle { type Item = u8; }
macro_rules! ids { ($($(#[$doc:meta])* $name:ident),*) => {$($(#[$doc])* pub struct $name(pub u64);)*}; }
ids!(#[derive(Copy)] Term, Slot);
#[macro_export] macro_rules! store {
    ($it:ty) => { const _: () = { use $crate::Store as S; impl S for $it {} }; };
}
store!(Handle);
// more
@a/src/open.rs
use std::time::Duration;
type Outcome<T> = Result<T, crate::Error>;
#[derive(Clone, Debug)] pub struct Options { pub wait: Duration }
pub fn open<P: Send + Sync>(path: P, options: &Options) -> Outcome<super::Handle> {}
@b/Cargo.toml
package.name = "b"
@b/src/lib.rs
// lower
"#;

fn tree(edits: &[(&str, &str)]) -> Tree {
    let text = edits.iter().fold(RELEASED.to_owned(), |text, (old, new)| {
        assert!(text.contains(old), "{old}");
        text.replace(old, new)
    });
    let files = text.split("\n@").skip(1).map(|file| {
        let (path, text) = file.split_once('\n').unwrap();
        SourceFile {
            path: format!("crates/{path}"),
            text: text.to_owned(),
        }
    });
    Tree {
        root: Default::default(),
        files: files.collect(),
    }
}

fn released() -> String {
    list(&tree(&[])).unwrap()
}

#[test]
fn breaks_are_rejected_and_cannot_be_regenerated_or_released() {
    #[rustfmt::skip]
    let breaks = [
        ("{Options, open}", "Options", "a::open lost"),
        ("pub mod limits", "pub mod bounds", "a::limits::NAMES lost"),
        ("pub use bytes", "use bytes", "a::Bytes lost"),
        ("usize = 2", "usize = 3", "to `const [&str; 3]`"),
        ("&Options", "Options", "a::open changed"),
        ("Send + Sync", "Send + Sync + Copy", "a::open changed"),
        ("pub fn open", "pub async fn open", "a::open lost"),
        ("T, crate::Error", "T, String", "a::open changed"),
        ("use std::time", "use jiff", "a::Options.wait changed"),
        ("wait: Duration", "wait: Duration, pub more: u8", "a::Options changed"),
        ("wait: Duration", "wait: Duration, more: u8", "a::Options lost `exhaustive"),
        ("pub id", "pub(crate) id", "a::Handle.id lost"),
        ("Page,", "Page, #[doc(hidden)] Row,", "a::Mode changed"),
        ("strict: bool", "strict: bool, more: u8", "a::Mode::Statement changed"),
        ("pub enum Mode", "#[non_exhaustive] pub enum Mode", "a::Mode lost `exhaustive"),
        ("pub enum Mode", "pub type Mode = Kind; pub enum Kind", "lost `importable variants`"),
        ("Slot);", "Place); pub type Slot = Place;", "a::Slot lost `constructor`"),
        ("fn get(&self);", "fn get(&self); #[doc(hidden)] fn put();", "now requires put"),
        ("flush(&self) {}", "flush(&self);", "a::Store now requires flush"),
        ("get(&self)", "get(&mut self)", "a::Store::get changed"),
        ("Store: Send", "Store: Send + Sync", "a::Store changed"),
        ("Clone, Debug", "Debug", "a::Options lost `impl Clone`"),
        ("#[from]", "", "a::Error lost `impl From<std::io::Error>`"),
        ("Item = u8", "Item = u16", "a::Handle lost `impl Iterator"),
        ("const fn", "fn", "a::Handle::new lost `const`"),
        ("pub const fn", "#[cfg(test)] pub const fn", "a::Handle::new lost `fn"),
        ("pub u64", "pub u32", "a::Slot.0 changed"),
        ("#[derive(Copy)]", "", "a::Term lost `impl Copy`"),
        ("store!(Handle);", "", "a::Handle lost `impl a::Store`"),
        ("#[macro_export]", "", "a::store! lost"),
        (", mock = []", "", "a/mock lost"),
        ("[\"fast\"]", "[]", "a/default lost `enables fast`"),
        ("mod open", "#[cfg(feature = \"mock\")] mod open", "a::open now requires cfg"),
        ("\"b\"", "\"b\"\npackage.publish = false", "b lost `crate`"),
        ("// more", "pub struct New { pub a: u8 }", "new type a::New"),
        ("// more", "pub enum New { A }", "new type a::New"),
        ("// more", "bitflags! { pub struct New: u8 {} }", "failed to expand bitflags!"),
    ];
    let released = released();
    for (old, new, expected) in breaks {
        let tree = tree(&[(old, new)]);
        let problems = check_listing(&tree, &released).expect_err(expected);
        assert!(problems.contains(expected), "{expected}: {problems}");
        for is_release in [false, true] {
            assert_eq!(
                regenerate(&tree, &released, is_release).as_ref(),
                Err(&problems)
            );
        }
    }
}

#[test]
fn refactoring_leaves_the_listing_unchanged() {
    let options = "#[derive(Clone, Debug)] pub struct Options { pub wait: Duration }";
    let moved = format!("#![doc(hidden)] use core::time::Duration; {options}");
    #[rustfmt::skip]
    let changes: &[&[(&str, &str)]] = &[
        &[("mod open;", "mod x { pub mod y; }"), ("open::{Options, open}", "x::y::*"),
          ("src/open.rs", "src/x/y/mod.rs"), ("super::", "super::super::")],
        &[(options, "pub use b::Options;"), ("// lower", &moved)],
        &[("time::Duration;", "time::{self as t};"), (": Duration", ": t::Duration")],
        &[(": Duration", ": ::std::time::Duration")],
        &[("<P: Send + Sync>(path: P", "<Q>(mut file: Q"), ("> {}", "> where Q: Sync + Send {}")],
        &[("Outcome<super::Handle>", "std::result::Result<crate::Handle, crate::Error,>")],
        &[("-> Self", "-> Handle"), ("; COUNT]", "; 2]"), ("$it", "$other")],
        &[("Clone, Debug", "Clone"), ("// more", "impl std::fmt::Debug for Options {}")],
        &[(", Slot);", "); pub struct Slot(pub u64);")],
        &[("secret: u8", "other: u16"), ("fn get(&self);", "fn get(&self) {}")],
        &[("mod open", "#[cfg(feature = \"fast\")] mod open")],
        &[("// more", "struct Own; impl From<Own> for Handle {}")],
        &[("// more", "#[doc(hidden)] pub mod internal { pub enum New { A } }")],
    ];
    for edits in changes {
        assert_eq!(
            check_listing(&tree(edits), &released()),
            Ok(()),
            "{edits:?}"
        );
    }
}

#[test]
fn additions_must_be_listed_and_are_frozen_by_a_release() {
    #[rustfmt::skip]
    let additions = [
        ("Error), }", "Error), Busy }", "+ a::Error::Busy: variant\n"),
        ("secret: u8", "secret: u8, pub more: u8", "+ a::Handle.more: field u8\n"),
        ("fn get(&self);", "fn get(&self); fn put(&self) {}", "+ a::Store::put: fn(&self)\n"),
        ("// more", "#[non_exhaustive] pub enum New { A }", "+ a::New: enum\n"),
        ("// more", "pub struct New(u8);", "+ a::New: struct\n"),
        ("// more", "pub trait New { fn get(); }", "+ a::New: requires get\n"),
        ("// lower", "pub use a::store;", "+ b::store!: macro("),
        ("// lower", "pub use a::Mode;", "+ b::Mode: = a::Mode\n"),
        ("pub struct Handle", "pub type Handle = Db; pub struct Db", "+ a::Db: = a::Handle\n"),
    ];
    let (original, released) = (tree(&[]), released());
    for (old, new, line) in additions {
        let tree = tree(&[(old, new)]);
        assert!(
            check_listing(&tree, &released)
                .unwrap_err()
                .contains("stale"),
            "{new}"
        );
        let listing = regenerate(&tree, &released, false).unwrap();
        assert!(listing.contains(line), "{line}{listing}");
        assert_eq!(check_listing(&tree, &listing), Ok(()));
        assert_eq!(regenerate(&original, &listing, false).unwrap(), released);

        let listing = regenerate(&tree, &listing, true).unwrap();
        assert_eq!(check_listing(&tree, &listing), Ok(()));
        assert!(
            check_listing(&original, &listing)
                .unwrap_err()
                .starts_with("break")
        );
    }
}

#[test]
fn editing_the_listing_does_not_hide_a_break() {
    let tree = tree(&[("pub use bytes", "use bytes")]);
    for listing in [
        released().replace("  a::Bytes", "+ a::Bytes"),
        String::new(),
    ] {
        assert!(
            regenerate(&tree, &listing, false)
                .unwrap_err()
                .contains("were edited")
        );
    }
}

#[test]
fn only_an_open_crate_gains_public_items_and_a_new_crate_is_internal() {
    let new_crate = "@c/Cargo.toml\npackage.name = \"c\"\n@c/src/lib.rs\n";
    let public_crate = format!("\n{new_crate}pub fn new() {{}}");
    let internal_crate = format!("\n{new_crate}#![doc(hidden)]\npub fn new() {{}}");
    for (old, new, rejected) in [
        ("// more", "pub fn new() {}", None),
        ("// lower", "#[doc(hidden)] pub fn new() {}", None),
        ("// lower", "pub fn new() {}", Some("b may not grow")),
        ("// lower", &internal_crate, None),
        ("// lower", &public_crate, Some("c may not grow")),
    ] {
        let checked = check_growth(&tree(&[(old, new)]), &released(), &["a"]);
        match rejected {
            Some(expected) => assert!(checked.unwrap_err().contains(expected), "{new}"),
            None => assert_eq!(checked, Ok(()), "{new}"),
        }
    }
}
