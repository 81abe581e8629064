//! Describes requests in log messages, for example those about slow requests. Descriptions contain
//! the size of a value instead of the value.
//!
//! The format is the one of etcd's log messages.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt::{Display, Write as _};

use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};

use crate::Command;
use crate::envelope::{Envelope, limit_change};
use crate::open::{ClusterTransition, transition};

/// Longer keys are cut, because requests wait while a line is logged. A byte of a key takes up to
/// five bytes in a line of JSON.
const KEY_BYTES_MAX: usize = 1 << 10;

/// Longer descriptions are cut, for the same reason. Names and transactions can be long.
const TEXT_BYTES_MAX: usize = 64 << 10;

/// Describes a command.
#[must_use]
pub fn command(command: &Command) -> String {
    let id = command.header.as_ref().map_or(command.id, |header| header.id);
    let what = if let Some(request) = &command.put {
        format!("put:<{}>", put(request))
    } else if let Some(request) = &command.txn {
        format!("txn:<{}>", txn(request))
    } else if let Some(request) = &command.delete_range {
        format!("delete_range:{{{}}}", delete_range(request))
    } else if let Some(envelope) = Envelope::of(command) {
        format!("v2:{{size:{}}}", envelope.bytes())
    } else if let Some(change) = limit_change(command) {
        format!("change_limits:{{size:{}}}", change.len())
    } else if let Some(request) = &command.range {
        format!("range:{{{}}}", range(request))
    } else if let Some(request) = &command.lease_grant {
        format!("lease_grant:<ttl:{}-second id:{:016x}>", request.ttl, request.id)
    } else if let Some(request) = &command.lease_revoke {
        format!("lease_revoke:<id:{:016x}>", request.id)
    } else if let Some(request) = &command.lease_checkpoint {
        format!("lease_checkpoint:{{checkpoints:{}}}", request.checkpoints.len())
    } else if let Some(request) = &command.compaction {
        format!("compaction:{{revision:{}}}", request.revision)
    } else if let Some(request) = &command.cluster_member_attr_set {
        format!("cluster_member_attr_set:{{member_ID:{}}}", request.member_id)
    } else if let Some(request) = &command.cluster_version_set {
        format!("cluster_version_set:{{ver:{:?}}}", request.ver)
    } else if let Some(request) = &command.downgrade_info_set {
        format!("downgrade_info_set:{{enabled:{} ver:{:?}}}", request.enabled, request.ver)
    } else if let Some(request) = &command.downgrade_version_test {
        format!("downgrade_version_test:{{ver:{:?}}}", request.ver)
    } else if let Some(transition) = transition(command) {
        match transition {
            ClusterTransition::Finish => String::from("migrate_finish:{}"),
            ClusterTransition::Reopen(version) => format!("migrate_reopen:{{ver:\"{version}\"}}"),
        }
    } else if let Some(request) = &command.alarm {
        format!("alarm:{{memberID:{}}}", request.member_id)
    } else {
        users(command)
    };
    cut(format!("header:<ID:{id}> {what}"))
}

fn cut(mut text: String) -> String {
    if text.len() > TEXT_BYTES_MAX {
        text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
        text.push_str("...");
    }
    text
}

/// Describes a command about users or roles, without passwords and tokens.
fn users(command: &Command) -> String {
    let (what, name) = if command.auth_enable.is_some() {
        return String::from("auth_enable:{}");
    } else if command.auth_disable.is_some() {
        return String::from("auth_disable:{}");
    } else if command.auth_status.is_some() {
        return String::from("auth_status:{}");
    } else if command.auth_user_list.is_some() {
        return String::from("auth_user_list:{}");
    } else if command.auth_role_list.is_some() {
        return String::from("auth_role_list:{}");
    } else if let Some(request) = &command.auth_user_get {
        ("auth_user_get", &request.name)
    } else if let Some(request) = &command.auth_role_get {
        return format!("auth_role_get:{{role:{:?}}}", request.role);
    } else if let Some(request) = &command.authenticate {
        ("authenticate", &request.name)
    } else if let Some(request) = &command.auth_user_add {
        ("auth_user_add", &request.name)
    } else if let Some(request) = &command.auth_user_delete {
        ("auth_user_delete", &request.name)
    } else if let Some(request) = &command.auth_user_change_password {
        ("auth_user_change_password", &request.name)
    } else if let Some(request) = &command.auth_user_grant_role {
        return format!("auth_user_grant_role:{{user:{:?} role:{:?}}}", request.user, request.role);
    } else if let Some(request) = &command.auth_user_revoke_role {
        return format!(
            "auth_user_revoke_role:{{name:{:?} role:{:?}}}",
            request.name, request.role
        );
    } else if let Some(request) = &command.auth_role_add {
        ("auth_role_add", &request.name)
    } else if let Some(request) = &command.auth_role_delete {
        return format!("auth_role_delete:{{role:{:?}}}", request.role);
    } else if let Some(request) = &command.auth_role_grant_permission {
        ("auth_role_grant_permission", &request.name)
    } else if let Some(request) = &command.auth_role_revoke_permission {
        return format!("auth_role_revoke_permission:{{role:{:?}}}", request.role);
    } else {
        return String::from("unsupported command");
    };
    format!("{what}:{{name:{name:?}}}")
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

fn put(request: &PutRequest) -> String {
    let mut words = Words::default();
    words.bytes("key", &request.key);
    words.size("value_size", &request.value);
    words.number("lease", request.lease);
    words.flag("prev_kv", request.prev_kv);
    words.flag("ignore_value", request.ignore_value);
    words.flag("ignore_lease", request.ignore_lease);
    words.0
}

fn delete_range(request: &DeleteRangeRequest) -> String {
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
