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

/// The maximum number of bytes of a key that are logged. The limit exists because requests wait
/// while a line is logged, and one byte of a key can take up to five bytes in a JSON log line.
const KEY_BYTES_MAX: usize = 1 << 10;

/// The maximum length of a whole description, which also keeps logging from delaying requests.
/// Names and transactions can be long.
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
    fields.push_bytes("key", &request.key);
    fields.push_bytes("range_end", &request.range_end);
    fields.push_number("limit", request.limit);
    fields.push_number("revision", request.revision);
    let order = SortOrder::try_from(request.sort_order).ok();
    fields.push_enum("sort_order", request.sort_order, order.map(|order| order.as_str_name()));
    let target = SortTarget::try_from(request.sort_target).ok();
    fields.push_enum("sort_target", request.sort_target, target.map(|target| target.as_str_name()));
    fields.push_flag("serializable", request.serializable);
    fields.push_flag("keys_only", request.keys_only);
    fields.push_flag("count_only", request.count_only);
    fields.push_number("min_mod_revision", request.min_mod_revision);
    fields.push_number("max_mod_revision", request.max_mod_revision);
    fields.push_number("min_create_revision", request.min_create_revision);
    fields.push_number("max_create_revision", request.max_create_revision);
    fields.0
}

/// Describes a transaction, including its nested transactions.
#[must_use]
pub fn txn(request: &TxnRequest) -> String {
    let compares: Vec<String> = request.compare.iter().map(describe_compare).collect();
    let ops = |ops: &[RequestOp]| ops.iter().map(describe_op).collect::<Vec<String>>().join(" ");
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
    fields.push_bytes("key", &request.key);
    fields.push_size("value_size", &request.value);
    fields.push_number("lease", request.lease);
    fields.push_flag("prev_kv", request.prev_kv);
    fields.push_flag("ignore_value", request.ignore_value);
    fields.push_flag("ignore_lease", request.ignore_lease);
    fields.0
}

/// Describes a delete request.
#[must_use]
pub fn delete_range(request: &DeleteRangeRequest) -> String {
    let mut fields = LogFieldWriter::default();
    fields.push_bytes("key", &request.key);
    fields.push_bytes("range_end", &request.range_end);
    fields.push_flag("prev_kv", request.prev_kv);
    fields.0
}

fn describe_op(op: &RequestOp) -> String {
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

fn describe_compare(compare: &Compare) -> String {
    let mut fields = LogFieldWriter::default();
    let result = CompareResult::try_from(compare.result).ok();
    fields.push_enum("result", compare.result, result.map(|result| result.as_str_name()));
    let target = CompareTarget::try_from(compare.target).ok();
    fields.push_enum("target", compare.target, target.map(|target| target.as_str_name()));
    fields.push_bytes("key", &compare.key);
    match &compare.target_union {
        Some(TargetUnion::CreateRevision(create)) => fields.push("create_revision", create),
        Some(TargetUnion::Lease(lease)) => fields.push("lease", lease),
        Some(TargetUnion::ModRevision(modified)) => fields.push("mod_revision", modified),
        Some(TargetUnion::Value(value)) => fields.push_size("value_size", value),
        Some(TargetUnion::Version(version)) => fields.push("version", version),
        None => {}
    }
    fields.push_bytes("range_end", &compare.range_end);
    fields.0
}

/// Writes fields as `name:value`, separated by spaces. Fields with their default value are omitted.
#[derive(Default)]
struct LogFieldWriter(String);

impl LogFieldWriter {
    fn push(&mut self, name: &str, value: impl Display) {
        let space = if self.0.is_empty() { "" } else { " " };
        write!(self.0, "{space}{name}:{value}").expect("writing to a String cannot fail");
    }

    fn push_bytes(&mut self, name: &str, value: &[u8]) {
        if !value.is_empty() {
            let escaped = value[..value.len().min(KEY_BYTES_MAX)].escape_ascii();
            let ellipsis = if value.len() > KEY_BYTES_MAX { "..." } else { "" };
            self.push(name, format_args!("\"{escaped}\"{ellipsis}"));
        }
    }

    /// Adds the length of a value instead of the value.
    fn push_size(&mut self, name: &str, value: &[u8]) {
        if !value.is_empty() {
            self.push(name, value.len());
        }
    }

    fn push_number(&mut self, name: &str, value: i64) {
        if value != 0 {
            self.push(name, value);
        }
    }

    fn push_flag(&mut self, name: &str, value: bool) {
        if value {
            self.push(name, true);
        }
    }

    /// Adds an enum field, as its variant name if `number` is known, and as a number otherwise.
    fn push_enum(&mut self, name: &str, number: i32, variant: Option<&str>) {
        match variant {
            Some(variant) if number != 0 => self.push(name, variant),
            _ => self.push_number(name, number.into()),
        }
    }
}
