//! Assertions for tests and the simulation. In production, one could stop every node in turn.

/// Like `debug_assert!`, which is off in this crate to speed up openraft's generic code.
#[macro_export]
macro_rules! invariant {
    ($condition:expr, $message:literal) => {
        if sqlrep_core::CHECKS_INVARIANTS {
            assert!($condition, $message);
        }
    };
}
