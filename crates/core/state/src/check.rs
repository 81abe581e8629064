//! Validates client requests before they are executed. These are the checks of etcd's API, in the
//! same order.

use alloc::collections::{BTreeMap, BTreeSet};

use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};

/// Why a request is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidRequest {
    /// A transaction puts a key twice, or puts and deletes it.
    #[error("a key is changed twice")]
    DuplicateKey,
    /// The key is missing.
    #[error("the key is missing")]
    EmptyKey,
    /// An operation of a transaction is empty. etcd reports this as "key not found".
    #[error("an operation is empty")]
    EmptyOperation,
    /// The request contains a lease, but sets `ignore_lease`.
    #[error("the request contains a lease and asks to ignore it")]
    LeaseProvided,
    /// The sort order or the sort target is unknown.
    #[error("the sort order or the sort target is unknown")]
    SortOption,
    /// A transaction has too many comparisons or operations.
    #[error("the transaction has too many comparisons or operations")]
    TooManyOperations,
    /// The request contains a value, but sets `ignore_value`.
    #[error("the request contains a value and asks to ignore it")]
    ValueProvided,
}

/// Validates a range request.
///
/// # Errors
///
/// Fails if the key is missing, or the sort order or target is unknown.
pub fn range(request: &RangeRequest) -> Result<(), InvalidRequest> {
    if request.key.is_empty() {
        return Err(InvalidRequest::EmptyKey);
    }
    let is_sort_known = SortOrder::try_from(request.sort_order).is_ok()
        && SortTarget::try_from(request.sort_target).is_ok();
    if is_sort_known { Ok(()) } else { Err(InvalidRequest::SortOption) }
}

/// Validates a put request.
///
/// # Errors
///
/// Fails if the key is missing, or the request contains a value or a lease that it also asks to
/// ignore.
pub fn put(request: &PutRequest) -> Result<(), InvalidRequest> {
    if request.key.is_empty() {
        Err(InvalidRequest::EmptyKey)
    } else if request.ignore_value && !request.value.is_empty() {
        Err(InvalidRequest::ValueProvided)
    } else if request.ignore_lease && request.lease != 0 {
        Err(InvalidRequest::LeaseProvided)
    } else {
        Ok(())
    }
}

/// Validates a delete request.
///
/// # Errors
///
/// Fails if the key is missing.
pub fn delete_range(request: &DeleteRangeRequest) -> Result<(), InvalidRequest> {
    if request.key.is_empty() { Err(InvalidRequest::EmptyKey) } else { Ok(()) }
}

/// Validates both branches of a transaction, including nested transactions. `operations_max` limits
/// the longest of its three lists: comparisons, success operations and failure operations. The
/// limit for a nested transaction is `operations_max` minus the length of that list.
///
/// # Errors
///
/// Returns the first problem, in etcd's order of checks.
pub fn txn(request: &TxnRequest, operations_max: usize) -> Result<(), InvalidRequest> {
    check_operations(request, operations_max)?;
    check_duplicates(&request.success)?;
    check_duplicates(&request.failure)?;
    Ok(())
}

/// Checks the number of operations, and validates each one on its own.
fn check_operations(request: &TxnRequest, operations_max: usize) -> Result<(), InvalidRequest> {
    let longest = request.compare.len().max(request.success.len()).max(request.failure.len());
    let remaining = operations_max.checked_sub(longest).ok_or(InvalidRequest::TooManyOperations)?;
    if request.compare.iter().any(|compare| compare.key.is_empty()) {
        return Err(InvalidRequest::EmptyKey);
    }
    for op in request.success.iter().chain(&request.failure) {
        match &op.request {
            Some(Request::RequestDeleteRange(request)) => delete_range(request)?,
            Some(Request::RequestPut(request)) => put(request)?,
            Some(Request::RequestRange(request)) => range(request)?,
            Some(Request::RequestTxn(request)) => check_operations(request, remaining)?,
            None => return Err(InvalidRequest::EmptyOperation),
        }
    }
    Ok(())
}

/// The keys that a branch puts and deletes.
#[derive(Default)]
struct BranchWrites<'a> {
    puts: BTreeSet<&'a [u8]>,
    deletes: DeletedKeys<'a>,
}

/// Fails if a branch changes a key twice, by etcd's rules. A delete in the branch itself conflicts
/// with every put in the branch, including those in nested transactions. A delete in a nested
/// transaction conflicts with the puts of the branch itself and of later nested transactions, but
/// not with those of earlier ones.
fn check_duplicates(ops: &[RequestOp]) -> Result<BranchWrites<'_>, InvalidRequest> {
    let mut writes = BranchWrites::default();
    for op in ops {
        if let Some(Request::RequestDeleteRange(delete)) = &op.request {
            writes.deletes.add(&delete.key, &delete.range_end);
        }
    }
    for op in ops {
        let Some(Request::RequestTxn(txn)) = &op.request else {
            continue;
        };
        let success = check_duplicates(&txn.success)?;
        let failure = check_duplicates(&txn.failure)?;
        for key in &success.puts {
            writes.put(key)?;
        }
        for key in &failure.puts {
            // Only one of the two branches runs, so both may put the same key.
            if !success.puts.contains(key) {
                writes.put(key)?;
            }
        }
        writes.deletes.merge(success.deletes);
        writes.deletes.merge(failure.deletes);
    }
    for op in ops {
        if let Some(Request::RequestPut(put)) = &op.request {
            writes.put(&put.key)?;
        }
    }
    Ok(writes)
}

impl<'a> BranchWrites<'a> {
    fn put(&mut self, key: &'a [u8]) -> Result<(), InvalidRequest> {
        if self.deletes.contains(key) || !self.puts.insert(key) {
            return Err(InvalidRequest::DuplicateKey);
        }
        Ok(())
    }
}

/// A set of deleted keys and key ranges.
#[derive(Default)]
struct DeletedKeys<'a> {
    keys: BTreeSet<&'a [u8]>,
    /// Maps the start of each range to its end. Ranges neither overlap nor touch.
    ranges: BTreeMap<&'a [u8], &'a [u8]>,
}

impl<'a> DeletedKeys<'a> {
    /// Adds a delete. A `range_end` of one zero byte is taken literally, so a delete up to the end
    /// of the keyspace covers no key here. etcd does the same.
    fn add(&mut self, start: &'a [u8], range_end: &'a [u8]) {
        if range_end.is_empty() {
            self.keys.insert(start);
            return;
        }
        if range_end <= start {
            return;
        }
        let mut start = start;
        let mut end = range_end;
        // Absorb every range that overlaps or touches the new one.
        while let Some((&from, &to)) = self.ranges.range(..=end).next_back()
            && to >= start
        {
            start = start.min(from);
            end = end.max(to);
            self.ranges.remove(from);
        }
        self.ranges.insert(start, end);
    }

    fn merge(&mut self, other: Self) {
        self.keys.extend(other.keys);
        for (start, end) in other.ranges {
            self.add(start, end);
        }
    }

    fn contains(&self, key: &[u8]) -> bool {
        let below = self.ranges.range(..=key).next_back();
        self.keys.contains(key) || below.is_some_and(|(_, end)| key < *end)
    }
}
