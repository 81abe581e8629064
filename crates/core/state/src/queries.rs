//! Answering ranges and comparisons, for readers and for commands.

pub(crate) mod answer;
pub(crate) mod compare;
pub(crate) mod range;
pub(crate) mod rest;
pub(crate) mod stream;
