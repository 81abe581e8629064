//! Formats key-value requests for log lines, in the same format as etcd. Values are replaced by
//! their sizes.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt::{Display, Write as _};

use crate::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::etcdserverpb::range_request::{SortOrder, SortTarget};
use crate::etcdserverpb::request_op::Request;
use crate::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};

/// Longer keys are truncated, because requests wait while a line is logged. One byte of a key can
/// take up to five bytes in a JSON log line.
const KEY_BYTES_MAX: usize = 1 << 10;

/// Longer descriptions are truncated for the same reason. Names and transactions can be long.
const TEXT_BYTES_MAX: usize = 64 << 10;

/// Truncates a description that is too long for a log line.
#[must_use]
pub fn cut(mut text: String) -> String {
    if text.len() > TEXT_BYTES_MAX {
        text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
        text.push_str("...");
    }
    text
}

/// Describes a range request.
#[must_use]
pub fn range(request: &RangeRequest) -> String {
    let mut fields = LogFieldWriter::default();
    fields.bytes("key", &request.key);
    fields.bytes("range_end", &request.range_end);
    fields.number("limit", request.limit);
    fields.number("revision", request.revision);
    let order = SortOrder::try_from(request.sort_order).ok();
    fields.enumeration("sort_order", request.sort_order, order.map(|order| order.as_str_name()));
    let target = SortTarget::try_from(request.sort_target).ok();
    fields.enumeration(
        "sort_target",
        request.sort_target,
        target.map(|target| target.as_str_name()),
    );
    fields.flag("serializable", request.serializable);
    fields.flag("keys_only", request.keys_only);
    fields.flag("count_only", request.count_only);
    fields.number("min_mod_revision", request.min_mod_revision);
    fields.number("max_mod_revision", request.max_mod_revision);
    fields.number("min_create_revision", request.min_create_revision);
    fields.number("max_create_revision", request.max_create_revision);
    fields.0
}

/// Describes a transaction, including its nested transactions.
#[must_use]
pub fn txn(request: &TxnRequest) -> String {
    let compares: Vec<String> = request.compare.iter().map(compare).collect();
    let ops = |ops: &[RequestOp]| ops.iter().map(op).collect::<Vec<String>>().join(" ");
    cut(format!(
        "compare:<{}> success:<{}> failure:<{}>",
        compares.join(" "),
        ops(&request.success),
        ops(&request.failure)
    ))
}

/// Describes a put request.
#[must_use]
pub fn put(request: &PutRequest) -> String {
    let mut fields = LogFieldWriter::default();
    fields.bytes("key", &request.key);
    fields.size("value_size", &request.value);
    fields.number("lease", request.lease);
    fields.flag("prev_kv", request.prev_kv);
    fields.flag("ignore_value", request.ignore_value);
    fields.flag("ignore_lease", request.ignore_lease);
    fields.0
}

/// Describes a delete request.
#[must_use]
pub fn delete_range(request: &DeleteRangeRequest) -> String {
    let mut fields = LogFieldWriter::default();
    fields.bytes("key", &request.key);
    fields.bytes("range_end", &request.range_end);
    fields.flag("prev_kv", request.prev_kv);
    fields.0
}

fn op(op: &RequestOp) -> String {
    match &op.request {
        Some(Request::RequestDeleteRange(request)) => {
            format!("request_delete_range:{{{}}}", delete_range(request))
        }
        Some(Request::RequestPut(request)) => format!("request_put:<{}>", put(request)),
        Some(Request::RequestRange(request)) => format!("request_range:{{{}}}", range(request)),
        Some(Request::RequestTxn(request)) => format!("request_txn:<{}>", txn(request)),
        None => String::new(),
    }
}

fn compare(compare: &Compare) -> String {
    let mut fields = LogFieldWriter::default();
    let result = CompareResult::try_from(compare.result).ok();
    fields.enumeration("result", compare.result, result.map(|result| result.as_str_name()));
    let target = CompareTarget::try_from(compare.target).ok();
    fields.enumeration("target", compare.target, target.map(|target| target.as_str_name()));
    fields.bytes("key", &compare.key);
    match &compare.target_union {
        Some(TargetUnion::CreateRevision(create)) => fields.push("create_revision", create),
        Some(TargetUnion::Lease(lease)) => fields.push("lease", lease),
        Some(TargetUnion::ModRevision(modified)) => fields.push("mod_revision", modified),
        Some(TargetUnion::Value(value)) => fields.size("value_size", value),
        Some(TargetUnion::Version(version)) => fields.push("version", version),
        None => {}
    }
    fields.bytes("range_end", &compare.range_end);
    fields.0
}

/// Writes fields as `name:value`, separated by spaces. Fields with their default value are omitted.
#[derive(Default)]
struct LogFieldWriter(String);

impl LogFieldWriter {
    fn push(&mut self, name: &str, value: impl Display) {
        let space = if self.0.is_empty() { "" } else { " " };
        write!(self.0, "{space}{name}:{value}").expect("a string takes everything");
    }

    fn bytes(&mut self, name: &str, value: &[u8]) {
        if !value.is_empty() {
            let escaped = value[..value.len().min(KEY_BYTES_MAX)].escape_ascii();
            let ellipsis = if value.len() > KEY_BYTES_MAX { "..." } else { "" };
            self.push(name, format_args!("\"{escaped}\"{ellipsis}"));
        }
    }

    /// Adds the length of a value instead of the value.
    fn size(&mut self, name: &str, value: &[u8]) {
        if !value.is_empty() {
            self.push(name, value.len());
        }
    }

    fn number(&mut self, name: &str, value: i64) {
        if value != 0 {
            self.push(name, value);
        }
    }

    fn flag(&mut self, name: &str, value: bool) {
        if value {
            self.push(name, true);
        }
    }

    /// Adds an enum field, as its variant name if `number` is known, and as a number otherwise.
    fn enumeration(&mut self, name: &str, number: i32, variant: Option<&str>) {
        match variant {
            Some(variant) if number != 0 => self.push(name, variant),
            _ => self.number(name, number.into()),
        }
    }
}
