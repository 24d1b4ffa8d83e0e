//! Rejects a statement that would filter a search after the search has chosen its `k` rows.
//!
//! **A filter is any condition that SQLite evaluates in the loop over a search's rows.** That
//! includes the conditions of views and of enclosing queries, which SQLite merges with the search.
//! A search applies each filter before `k`, or is rejected. These apply to the `k` rows instead:
//!
//! - conditions around a subquery that has a LIMIT, or around a MATERIALIZED CTE;
//! - joins, and the conditions on the tables that they add;
//! - conditions that read only the distance and aren't a range, such as `1 - distance > 0.8`.
//!
//! A virtual table learns only of comparisons, so the other filters are found in the bytecode, in
//! which names, views and triggers are already resolved. A search compiles to this:
//!
//! ```text
//! VOpen      all tables of the query
//! …          the loops over the tables that precede the search
//! Explain    the search's line in the query plan
//! …          the arguments
//! VFilter
//! …          the conditions that the plan hasn't taken, each with a jump to VNext
//! Explain    the next table of a join, if there is one
//! …          its loop, or the output of a row
//! VNext
//! ```
//!
//! Bytecode isn't a stable interface. `tests/generated_filters.rs` verifies this module for the
//! bundled SQLite.

use super::bytecode::{Instruction, list_running};
use super::vector_arguments::Failure;
use super::vector_plan::{Operator, Term, parse_distance_column, parse_terms};
use rusqlite::Connection;
use std::ops::Range;

/// The instructions with which a condition jumps to the address P2.
const JUMPS: &str = "ElseEq Eq Filter Found Ge Goto Gt If IfNot IsNull IsType Le Lt Ne Next \
    NotFound NotNull Rewind SeekRowid";

/// The instructions that position a cursor in an index.
const SEEKS: &str = "SeekGE SeekGT SeekLE SeekLT";

/// The instructions that pass a finished row on.
const OUTPUTS: &str = "AggStep ResultRow SorterInsert Yield";

/// The instructions that read a value of a table or of a subquery.
const READS: &str = "Column Copy IdxRowid Rowid SCopy VColumn";

const LATE_FILTER: &str = "a vec0 search can't apply one of its conditions before it chooses the \
    nearest rows; compare a column with a value, as in `flag = 1`, or select the rows with a \
    subquery, as in `AND id IN (SELECT id FROM embeddings WHERE ...)`. To filter the nearest rows \
    instead, put the search in a subquery with a LIMIT or in a MATERIALIZED CTE";

/// The meaning of a search's [`Term::KEY_EQUALS`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum KeyEquality {
    Filter,
    /// SQLite applies it to the result of the search.
    Join,
}

/// Checks all searches of the running statements, one of which has `plan`.
pub(super) fn check_searches(sqlite: &Connection, plan: &str) -> Result<KeyEquality, Failure> {
    let reject = || Failure::Rejected(LATE_FILTER.to_owned());
    let may_join = parse_terms(plan).is_some_and(|terms| terms.contains(&Term::KEY_EQUALS));
    let mut found = None;
    for program in list_running(sqlite)? {
        for (at, filter) in program.iter().enumerate() {
            let Some(terms) = filter
                .is("VFilter")
                .then(|| parse_terms(&filter.p4))
                .flatten()
            else {
                continue;
            };
            let search = SearchLoop::find(&program, at, terms.len());
            let equality = search.and_then(|it| it.check(terms)).ok_or_else(reject)?;
            // A cursor can tell which search it runs only by the plan.
            if filter.p4 == plan && *found.get_or_insert(equality) != equality && may_join {
                return Err(reject());
            }
        }
    }
    found.ok_or_else(reject)
}

/// Whether the instruction announces a loop over a table.
fn starts_loop(instruction: &Instruction) -> bool {
    instruction.is("Explain")
        && matches!(instruction.p4.split_once(' '), Some(("SCAN" | "SEARCH", _)))
}

/// Whether such a loop stands for a condition with EXISTS.
fn is_exists(instruction: &Instruction) -> bool {
    instruction.p4.split(' ').any(|word| word == "EXISTS")
}

struct SearchLoop<'a> {
    program: &'a [Instruction],
    filter: &'a Instruction,
    /// The instructions from VOpen to VFilter, and from there to VNext.
    before: &'a [Instruction],
    body: &'a [Instruction],
    /// The line in the query plan for the query's outermost loop.
    outermost: &'a Instruction,
    /// The addresses at which the loop continues with the next row.
    continues: Range<i64>,
    /// The registers of the arguments.
    arguments: Range<i64>,
}

impl<'a> SearchLoop<'a> {
    /// Finds the parts of the search whose VFilter is at the address `at`.
    fn find(program: &'a [Instruction], at: usize, term_count: usize) -> Option<Self> {
        let filter = &program[at];
        let is_own = |it: &Instruction, opcode| it.p1 == filter.p1 && it.is(opcode);
        let open = program[..at].iter().rposition(|it| is_own(it, "VOpen"))?;
        let next = at + program[at..].iter().position(|it| is_own(it, "VNext"))?;
        let before = &program[open..at];
        let next_address = i64::try_from(next).ok()?;
        // In a RIGHT JOIN, the loop ends with the return from a subroutine.
        let returns = i64::from(program[next - 1].is("Return"));
        // The plan's number and the count of the arguments come first.
        let vector = filter.p3 + 2;
        Some(Self {
            program,
            filter,
            before,
            body: &program[at + 1..next],
            outermost: before.iter().find(|it| starts_loop(it))?,
            continues: next_address - returns..next_address + 1,
            arguments: vector..vector + 2 + i64::try_from(term_count).ok()?,
        })
    }

    /// Returns `None` if SQLite would apply a filter that the search hasn't applied.
    fn check(&self, terms: Vec<Term>) -> Option<KeyEquality> {
        if self.repeats_for_list() || self.has_collated_list() || self.filters_by_exists() {
            return None;
        }
        let mut repeated = Vec::from_iter(terms.into_iter().filter(|it| it.is_repeated()));
        let mut equality = None;
        let mut start = 0;
        let mut has_subquery = false;
        for (at, instruction) in self.body.iter().enumerate() {
            has_subquery |= instruction.is("BeginSubrtn OpenEphemeral");
            if starts_loop(instruction) && !has_subquery {
                break;
            }
            let skips_row = self.continues.contains(&instruction.p2) && instruction.is(JUMPS);
            if !skips_row || self.is_output(at) {
                continue;
            }
            let code = &self.body[start..at];
            start = at + 1;
            if self.reads_only_distance(code) {
                continue;
            }
            let term = self.comparison(code, instruction)?;
            if term == Term::KEY_EQUALS {
                let found = self.key_equality(code)?;
                if *equality.get_or_insert(found) != found {
                    return None;
                }
                if found == KeyEquality::Join {
                    continue;
                }
            }
            repeated.swap_remove(repeated.iter().position(|it| *it == term)?);
        }
        // The collation of a `!=` that SQLite doesn't repeat is unknown.
        let are_known = repeated.iter().all(|it| *it == Term::KEY_EQUALS);
        are_known.then(|| equality.unwrap_or(KeyEquality::Filter))
    }

    /// Whether the search runs once for each element of an IN list, as for a list of row values.
    fn repeats_for_list(&self) -> bool {
        self.before.array_windows().any(|[start, read, check]| {
            start.is("Rewind Last")
                && read.is("Column Rowid")
                && check.is("IsNull")
                && self.arguments.contains(&check.p1)
        })
    }

    /// Whether the elements of a list have a collation, which the plan doesn't learn.
    fn has_collated_list(&self) -> bool {
        let opening = |cursor| {
            let mut all = self.program.iter();
            all.find(|it| it.p1 == cursor && it.is("OpenEphemeral OpenDup"))
        };
        let is_list = |it: &&Instruction| it.is("VInitIn") && self.arguments.contains(&it.p2);
        self.before.iter().filter(is_list).any(|list| {
            let index = match opening(list.p1) {
                Some(copy) if copy.is("OpenDup") => opening(copy.p2),
                index => index,
            };
            !index.is_some_and(|it| ["k(1,)", "k(1,B)"].contains(&it.p4.as_str()))
        })
    }

    fn is_inner_loop(&self) -> bool {
        !self.outermost.p4.contains(&self.filter.p4)
    }

    fn starts_joined_loop(&self, instruction: &Instruction) -> bool {
        starts_loop(instruction) && instruction.p2 == self.outermost.p2
    }

    /// Whether the query names another table than that of the search.
    fn is_joined(&self) -> bool {
        let is_table = |it: &Instruction| self.starts_joined_loop(it) && !is_exists(it);
        self.is_inner_loop() || self.body.iter().any(is_table)
    }

    /// Whether SQLite has turned a condition with EXISTS into a join, although it is a filter.
    fn filters_by_exists(&self) -> bool {
        let is_condition = |it: &Instruction| self.starts_joined_loop(it) && is_exists(it);
        let Some(start) = self.body.iter().position(is_condition) else {
            return false;
        };
        // The columns of the result are read after the last jump that precedes the output.
        let rest = self.body[start..].split(|it| it.is(OUTPUTS)).next();
        let rest = rest.unwrap_or_default();
        let end = rest.iter().rposition(|it| it.is(JUMPS) || it.is(SEEKS));
        let conditions = &rest[..end.unwrap_or(0)];
        !self.is_joined() || conditions.iter().any(|it| self.reads_own_column(it))
    }

    fn reads_only_distance(&self, code: &[Instruction]) -> bool {
        let distance = parse_distance_column(&self.filter.p4);
        let reads = code.iter().filter(|it| self.reads_own_column(it));
        let mut columns = reads.map(|it| Some(it.p2)).peekable();
        columns.peek().is_some() && columns.all(|column| column == distance)
    }

    /// Whether the jump at this position of the body belongs to DISTINCT, `min()` or `max()`.
    fn is_output(&self, at: usize) -> bool {
        match self.body.split_at(at) {
            ([.., step], [jump, ..]) if jump.is("If") => step.is("AggStep"),
            (_, [jump, _, insert, ..]) if jump.is("Found") => {
                insert.is("IdxInsert") && insert.p1 == jump.p1
            }
            _ => false,
        }
    }

    fn reads_own_column(&self, instruction: &Instruction) -> bool {
        instruction.is("VColumn") && instruction.p1 == self.filter.p1
    }

    /// Returns the `=` or `!=` that `jump` evaluates, if `code` reads one column of the search.
    fn comparison(&self, code: &[Instruction], jump: &Instruction) -> Option<Term> {
        // The jump is taken if the condition is false.
        let operator = match (jump.is("Ne"), jump.is("Eq")) {
            (true, _) => Operator::Equal,
            (_, true) => Operator::NotEqual,
            _ => return None,
        };
        let mut reads = code.iter().filter(|it| self.reads_own_column(it));
        let column = usize::try_from(reads.next()?.p2).ok()?;
        let is_plain = reads.next().is_none() && jump.p4.starts_with("BINARY-");
        is_plain.then_some(Term { column, operator })
    }

    /// Classifies the comparison of the key whose operands `code` computes. A comparison with a
    /// column of an enclosing query, or with an expression of a column, could be meant either way.
    /// So could a constant in a join, because SQLite copies it from the other table's condition.
    fn key_equality(&self, code: &[Instruction]) -> Option<KeyEquality> {
        let reads_other = |it: &Instruction| it.is(READS) && !self.reads_own_column(it);
        match code {
            _ if !code.iter().any(reads_other) => {
                (!self.is_joined()).then_some(KeyEquality::Filter)
            }
            [.., left, right] if self.is_inner_loop() && left.is(READS) && right.is(READS) => {
                Some(KeyEquality::Join)
            }
            _ => None,
        }
    }
}
