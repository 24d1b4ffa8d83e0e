//! Hints about which page points to which.

use crate::error::{Result, RowDiffError};
use crate::file::File;
use crate::node::Node;
use sqlrep_file_format::page::next_page;
use std::collections::BTreeSet;

/// The use of a page. It follows from the pointer to the page, not from the page's content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Tree,
    Overflow,
}

/// A page that a scan has found a pointer to.
#[derive(Clone, Copy)]
pub(crate) struct Target {
    pub(crate) page: u32,
    pub(crate) role: Role,
    /// The number of pointers between the start of the scan and the page.
    pub(crate) depth: u32,
}

/// For each page, the page that pointed to it when it was last seen. Any element may be wrong.
#[derive(Default)]
pub(crate) struct Parents(Vec<u32>);

impl Parents {
    /// Returns the presumed parent of `page`, or 0.
    pub(crate) fn get(&self, page: u32) -> u32 {
        self.0.get(page as usize).copied().unwrap_or(0)
    }

    /// Records the pointers on the b-tree pages `starts`, and on the pages below them that `follow`
    /// accepts. Returns the first corruption that it found.
    ///
    /// Corruption doesn't stop the scan. Whether a scan runs depends on the hints, so a failure
    /// would make the result of a comparison depend on them too.
    pub(crate) fn scan(
        &mut self,
        file: &File<'_>,
        starts: impl IntoIterator<Item = u32>,
        mut follow: impl FnMut(Target) -> bool,
    ) -> Result<Option<RowDiffError>> {
        self.0.resize(file.page_count as usize + 1, 0);
        let (role, depth) = (Role::Tree, 0);
        let start = |page| Target { page, role, depth };
        let mut stack: Vec<Target> = starts.into_iter().map(start).collect();
        let mut expanded = BTreeSet::new();
        let mut corruption = None;
        while let Some(parent) = stack.pop() {
            if expanded.contains(&parent.page) {
                continue;
            }
            let (depth, waiting) = (parent.depth.saturating_add(1), stack.len());
            let listed = for_each_pointer(file, parent, |page, role| {
                if let Some(hint) = self.0.get_mut(page as usize) {
                    *hint = parent.page;
                }
                let target = Target { page, role, depth };
                if follow(target) {
                    stack.push(target);
                }
            });
            if stack.len() > waiting {
                expanded.insert(parent.page);
            }
            match listed {
                Err(error @ RowDiffError::Corrupt { .. }) => {
                    corruption = corruption.or(Some(error))
                }
                other => other?,
            }
        }
        Ok(corruption)
    }
}

fn for_each_pointer(file: &File<'_>, on: Target, mut found: impl FnMut(u32, Role)) -> Result<()> {
    if on.role == Role::Overflow {
        let next = next_page(&file.read(on.page)?);
        if next != 0 {
            found(next, Role::Overflow);
        }
        return Ok(());
    }
    let node = Node::read(file, on.page)?;
    node.children().for_each(|child| found(child, Role::Tree));
    for page in node.overflow_pages() {
        found(page.ok_or_else(|| node.malformed())?, Role::Overflow);
    }
    Ok(())
}

/// Returns the role of `page` if `parent` points to it.
pub(crate) fn verify(file: &File<'_>, parent: u32, role: Role, page: u32) -> Result<Option<Role>> {
    if role == Role::Overflow {
        return Ok((next_page(&file.read(parent)?) == page).then_some(Role::Overflow));
    }
    let node = Node::read(file, parent)?;
    if node.children().any(|child| child == page) {
        return Ok(Some(Role::Tree));
    }
    let starts_chain = node.overflow_pages().flatten().any(|first| first == page);
    Ok(starts_chain.then_some(Role::Overflow))
}
