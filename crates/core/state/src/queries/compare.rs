//! Evaluates the comparisons of a transaction.

use core::cmp::Ordering;
use core::ops::ControlFlow;

use backend::{Direction, Fault, Projection};
use mvcc::{Interval, Meta, Reader, Walk};
use proto::etcdserverpb::Compare;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use units::injected_bug;

/// The number of values to read ahead when a key range is compared. It is small, because the
/// comparison stops at the first key that fails, although usually all keys pass.
const READ_AHEAD: usize = 16;

/// Returns whether all comparisons hold. An empty list holds.
pub(crate) fn all_hold(reader: &Reader<'_>, compares: &[Compare]) -> Result<bool, Fault> {
    for compare in compares {
        if !holds(reader, compare)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns whether a comparison holds, which requires every key in its range to pass. If the range
/// has no keys, it is compared as one record whose fields are all zero, except that a value
/// comparison fails.
fn holds(reader: &Reader<'_>, compare: &Compare) -> Result<bool, Fault> {
    let compares_value = compare.target == i32::from(CompareTarget::Value);
    let keys = Interval::new(compare.key.clone(), compare.range_end.clone());
    let mut has_keys = false;
    let mut all_passed = true;
    let mut visit = |meta: &Meta, value: &[u8]| {
        has_keys = true;
        all_passed = passes(compare, meta, value);
        if all_passed { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    };
    if let Some(key) = keys.as_single() {
        if !compares_value {
            let _ = reader.meta(key)?.map(|meta| visit(&meta, &[]));
        } else if let Some(record) = reader.get(key, reader.newest())? {
            let _ = visit(&record.meta, &record.value());
        }
    } else {
        let projection = if compares_value { Projection::Records } else { Projection::Keys };
        let walk = Walk { order: Direction::Ascending, projection, ahead: READ_AHEAD };
        reader.scan(&keys, reader.newest(), walk, &mut |scanned| {
            visit(&scanned.meta, scanned.value())
        })?;
    }
    let holds_if_missing = || !compares_value && passes(compare, &Meta::default(), &[]);
    Ok(if has_keys { all_passed } else { holds_if_missing() || injected_bug!(CompareOfNothing) })
}

/// Compares one record. If the request has no operand for its target, the target is compared with
/// zero. An unknown target compares as equal, and an unknown operator always passes.
fn passes(compare: &Compare, meta: &Meta, value: &[u8]) -> bool {
    let operand = compare.target_union.as_ref();
    let order = match CompareTarget::try_from(compare.target) {
        Ok(CompareTarget::Create) => meta.create.0.cmp(&match operand {
            Some(TargetUnion::CreateRevision(create)) => *create,
            _ => 0,
        }),
        Ok(CompareTarget::Lease) => meta.lease.0.cmp(&match operand {
            Some(TargetUnion::Lease(lease)) => *lease,
            _ => 0,
        }),
        Ok(CompareTarget::Mod) => meta.modified.0.cmp(&match operand {
            Some(TargetUnion::ModRevision(modified)) => *modified,
            _ => 0,
        }),
        Ok(CompareTarget::Value) => value.cmp(match operand {
            Some(TargetUnion::Value(value)) => value,
            _ => &[],
        }),
        Ok(CompareTarget::Version) => meta.version.cmp(&match operand {
            Some(TargetUnion::Version(version)) => *version,
            _ => 0,
        }),
        Err(_) => Ordering::Equal,
    };
    match CompareResult::try_from(compare.result) {
        Ok(CompareResult::Equal) => order.is_eq(),
        Ok(CompareResult::Greater) => order.is_gt(),
        Ok(CompareResult::Less) => order.is_lt(),
        Ok(CompareResult::NotEqual) => order.is_ne(),
        Err(_) => true,
    }
}
