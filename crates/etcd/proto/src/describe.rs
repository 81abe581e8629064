//! Describes requests about keys in etcd's words, for log lines. A description has the size of a
//! value instead of the value.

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

/// Longer keys are cut, because requests wait while a line is logged. A byte of a key takes up to
/// five bytes in a line of JSON.
const KEY_BYTES_MAX: usize = 1 << 10;

/// Longer descriptions are cut, for the same reason. Names and transactions can be long.
const TEXT_BYTES_MAX: usize = 64 << 10;

/// Shortens a description that is too long for a log line.
#[must_use]
pub fn cut(mut text: String) -> String {
    if text.len() > TEXT_BYTES_MAX {
        text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
        text.push_str("...");
    }
    text
}

/// Describes a range.
#[must_use]
pub fn range(request: &RangeRequest) -> String {
    let mut words = Words::default();
    words.bytes("key", &request.key);
    words.bytes("range_end", &request.range_end);
    words.number("limit", request.limit);
    words.number("revision", request.revision);
    let order = SortOrder::try_from(request.sort_order).ok();
    words.choice("sort_order", request.sort_order, order.map(|order| order.as_str_name()));
    let target = SortTarget::try_from(request.sort_target).ok();
    words.choice("sort_target", request.sort_target, target.map(|target| target.as_str_name()));
    words.flag("serializable", request.serializable);
    words.flag("keys_only", request.keys_only);
    words.flag("count_only", request.count_only);
    words.number("min_mod_revision", request.min_mod_revision);
    words.number("max_mod_revision", request.max_mod_revision);
    words.number("min_create_revision", request.min_create_revision);
    words.number("max_create_revision", request.max_create_revision);
    words.0
}

/// Describes a transaction, with nested ones.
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

/// Describes a put.
#[must_use]
pub fn put(request: &PutRequest) -> String {
    let mut words = Words::default();
    words.bytes("key", &request.key);
    words.size("value_size", &request.value);
    words.number("lease", request.lease);
    words.flag("prev_kv", request.prev_kv);
    words.flag("ignore_value", request.ignore_value);
    words.flag("ignore_lease", request.ignore_lease);
    words.0
}

/// Describes a deletion.
#[must_use]
pub fn delete_range(request: &DeleteRangeRequest) -> String {
    let mut words = Words::default();
    words.bytes("key", &request.key);
    words.bytes("range_end", &request.range_end);
    words.flag("prev_kv", request.prev_kv);
    words.0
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
    let mut words = Words::default();
    let result = CompareResult::try_from(compare.result).ok();
    words.choice("result", compare.result, result.map(|result| result.as_str_name()));
    let target = CompareTarget::try_from(compare.target).ok();
    words.choice("target", compare.target, target.map(|target| target.as_str_name()));
    words.bytes("key", &compare.key);
    match &compare.target_union {
        Some(TargetUnion::CreateRevision(create)) => words.say("create_revision", create),
        Some(TargetUnion::Lease(lease)) => words.say("lease", lease),
        Some(TargetUnion::ModRevision(modified)) => words.say("mod_revision", modified),
        Some(TargetUnion::Value(value)) => words.size("value_size", value),
        Some(TargetUnion::Version(version)) => words.say("version", version),
        None => {}
    }
    words.bytes("range_end", &compare.range_end);
    words.0
}

/// Collects fields as `name:value`, separated by spaces. Fields with their default value are left
/// out.
#[derive(Default)]
struct Words(String);

impl Words {
    fn say(&mut self, name: &str, value: impl Display) {
        let space = if self.0.is_empty() { "" } else { " " };
        write!(self.0, "{space}{name}:{value}").expect("a string takes everything");
    }

    fn bytes(&mut self, name: &str, value: &[u8]) {
        if !value.is_empty() {
            let shown = value[..value.len().min(KEY_BYTES_MAX)].escape_ascii();
            let rest = if value.len() > KEY_BYTES_MAX { "..." } else { "" };
            self.say(name, format_args!("\"{shown}\"{rest}"));
        }
    }

    /// Adds the length of a value instead of the value.
    fn size(&mut self, name: &str, value: &[u8]) {
        if !value.is_empty() {
            self.say(name, value.len());
        }
    }

    fn number(&mut self, name: &str, value: i64) {
        if value != 0 {
            self.say(name, value);
        }
    }

    fn flag(&mut self, name: &str, value: bool) {
        if value {
            self.say(name, true);
        }
    }

    /// Adds an enum field, by its name if the number is known.
    fn choice(&mut self, name: &str, number: i32, known: Option<&str>) {
        match known {
            Some(known) if number != 0 => self.say(name, known),
            _ => self.number(name, number.into()),
        }
    }
}
