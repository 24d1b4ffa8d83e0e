//! The comments and white space between the tokens of a script.

/// drizzle-kit ends a statement here, with or without a semicolon.
pub(super) const BREAKPOINT: &str = "--> statement-breakpoint";

/// Returns the position of `part`, which must be a slice of `text`.
pub(super) fn offset(text: &str, part: &str) -> usize {
    part.as_ptr().addr() - text.as_ptr().addr()
}
