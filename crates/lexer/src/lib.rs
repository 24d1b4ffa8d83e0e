//! Splits SQLite SQL text into statements and classifies them.
#![forbid(unsafe_code)]
