//! The command line as a whole: the list of commands, the order of flags, and the help.

pub(crate) mod arguments;
pub(crate) mod flag_order;
pub(crate) mod help;
