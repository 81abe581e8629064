//! Exposes the parser of the `txn` command's input to the `fuzz` crate.

use crate::commands::txn;

/// Parses a transaction. Returns `None` if it is rejected.
pub fn read_txn(mut input: &[u8]) -> Option<client::Txn> {
    txn::read(&mut input, |_, _| (), &|_| Ok(())).ok()
}

/// Splits an operation into its words. Returns `None` if it is rejected.
pub fn split_words(line: &[u8]) -> Option<Vec<Vec<u8>>> {
    txn::split_words(line).ok()
}
