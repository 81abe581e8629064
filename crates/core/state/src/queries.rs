//! Evaluates range requests and transaction comparisons, both for readers and for commands that are
//! being applied.

pub(crate) mod compare;
pub(crate) mod range;
pub(crate) mod remainder;
pub(crate) mod response;
pub(crate) mod stream;
