//! Answering ranges and comparisons, for readers and for commands.

pub(crate) mod compare;
pub(crate) mod range;
pub(crate) mod remainder;
pub(crate) mod response;
pub(crate) mod stream;
