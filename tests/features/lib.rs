//! This package exists only for its dependencies. Cargo unifies the features of all selected
//! packages, but ignores dev-dependencies unless it builds tests. `.ci/run` fails if a dependency
//! is missing here.
