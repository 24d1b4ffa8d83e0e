//! This package exists only for its dependencies. Cargo unifies the features of all selected
//! packages, but ignores dev-dependencies unless it builds tests. `cargo xtask tidy` reports a
//! dependency that is missing here.
