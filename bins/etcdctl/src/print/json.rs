//! The `json` output format, which encodes etcd's messages exactly as Go's `encoding/json` does.
//!
//! Enums and integers of all sizes are JSON numbers, and bytes are base64. Fields that are zero or
//! empty are omitted.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use go::format_duration;
use proto::authpb::Permission;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::{
    AlarmResponse, DeleteRangeResponse, HashKvResponse, LeaseLeasesResponse,
    LeaseTimeToLiveResponse, Member, PutResponse, RangeResponse, ResponseHeader, ResponseOp,
    StatusResponse, TxnResponse, WatchResponse,
};
use proto::mvccpb::{Event, KeyValue};

use crate::print::{EndpointHealth, Printable, Rendered};

pub(super) fn render(printable: Printable<'_>, hex: bool) -> Option<Rendered> {
    let text = match printable {
        Printable::Alarms(response) => alarms(response),
        Printable::AuthStatus(response) => with_header(response.header.as_ref())
            .boolean("enabled", response.enabled)
            .number("authRevision", response.auth_revision)
            .finish(),
        Printable::Changed(header, _) => with_header(header.as_ref()).finish(),
        Printable::Delete(response) => delete(response),
        Printable::Downgrade(response, _) => {
            with_header(response.header.as_ref()).string("version", &response.version).finish()
        }
        Printable::Get(response, _) => range(response),
        // The Go types of most lease responses embed the header, so its fields appear at the top
        // level.
        Printable::Grant(response) => header_fields(response.header.as_ref())
            .field("ID", response.id.to_string())
            .field("TTL", response.ttl.to_string())
            .field("Error", string(&response.error))
            .finish(),
        Printable::Hashes(hashes) => list(hashes.iter().map(|(endpoint, hash)| {
            let object = JsonObject::new().field("Endpoint", string(endpoint));
            object.field("HashKV", hash_kv(hash)).finish()
        })),
        Printable::EndpointHealth(healths) => list(healths.iter().map(health)),
        Printable::KeepAlive(response) => header_fields(response.header.as_ref())
            .field("ID", response.id.to_string())
            .field("TTL", response.ttl.to_string())
            .finish(),
        Printable::Leases(response) => leases(response),
        Printable::MemberAdd(response, _) => {
            membership(response.header.as_ref(), response.member.as_ref(), &response.members, hex)
        }
        Printable::MemberPromote(response, _) => {
            membership(response.header.as_ref(), None, &response.members, hex)
        }
        Printable::MemberRemove(response, _) => {
            membership(response.header.as_ref(), None, &response.members, hex)
        }
        Printable::MemberUpdate(response, _) => {
            membership(response.header.as_ref(), None, &response.members, hex)
        }
        Printable::Members(response) => {
            membership(response.header.as_ref(), None, &response.members, hex)
        }
        Printable::MoveLeader(response, ..) => with_header(response.header.as_ref()).finish(),
        Printable::Put(response) => put(response),
        Printable::Revoke(response, _) => with_header(response.header.as_ref()).finish(),
        Printable::Role(response, _) => with_header(response.header.as_ref())
            .list("perm", response.perm.iter().map(permission))
            .finish(),
        Printable::Roles(response) => name_list(response.header.as_ref(), "roles", &response.roles),
        Printable::Statuses(statuses) => list(statuses.iter().map(|(endpoint, response)| {
            let object = JsonObject::new().field("Endpoint", string(endpoint));
            object.field("Status", status(response)).finish()
        })),
        Printable::TimeToLive(response, _) => time_to_live(response),
        Printable::Txn(response) => txn(response),
        Printable::User(response, _) => {
            name_list(response.header.as_ref(), "roles", &response.roles)
        }
        Printable::Users(response) => name_list(response.header.as_ref(), "users", &response.users),
        Printable::Watch(response) => watch(response),
    };
    Some(Rendered::stdout(text + "\n"))
}

/// A builder for a JSON object. Callers add the fields in the order of the protobuf message.
struct JsonObject(String);

impl JsonObject {
    fn new() -> Self {
        Self("{".to_owned())
    }

    /// Adds a field.
    fn field(mut self, name: &str, value: impl AsRef<str>) -> Self {
        if self.0.len() > 1 {
            self.0.push(',');
        }
        self.0.extend(["\"", name, "\":", value.as_ref()]);
        self
    }

    /// Adds a field if it has a value.
    fn optional(self, name: &str, value: Option<String>) -> Self {
        match value {
            Some(value) => self.field(name, value),
            None => self,
        }
    }

    /// Adds a number if it is not zero.
    fn number(self, name: &str, value: impl Into<i128>) -> Self {
        let value: i128 = value.into();
        self.optional(name, (value != 0).then(|| value.to_string()))
    }

    /// Adds an ID if it is not zero, as a number or as a hexadecimal string.
    fn id(self, name: &str, value: u64, hex: bool) -> Self {
        match hex {
            true => self.optional(name, (value != 0).then(|| format!("\"{value:x}\""))),
            false => self.number(name, value),
        }
    }

    fn boolean(self, name: &str, value: bool) -> Self {
        self.optional(name, value.then(|| "true".to_owned()))
    }

    fn bytes(self, name: &str, value: &[u8]) -> Self {
        self.optional(name, (!value.is_empty()).then(|| base64(value)))
    }

    fn string(self, name: &str, value: &str) -> Self {
        self.optional(name, (!value.is_empty()).then(|| string(value)))
    }

    fn list(self, name: &str, values: impl ExactSizeIterator<Item = String>) -> Self {
        let has_items = values.len() > 0;
        self.optional(name, has_items.then(|| list(values)))
    }

    fn finish(self) -> String {
        self.0 + "}"
    }
}

fn list(values: impl Iterator<Item = String>) -> String {
    let values: Vec<String> = values.collect();
    format!("[{}]", values.join(","))
}

fn base64(bytes: &[u8]) -> String {
    format!("\"{}\"", STANDARD.encode(bytes))
}

/// Encodes a JSON string. Like Go, this also escapes HTML's special characters, and the line
/// separators that JavaScript strings do not allow.
fn string(text: &str) -> String {
    let mut quoted = String::from('"');
    for character in text.chars() {
        match character {
            '"' | '\\' => quoted.extend(['\\', character]),
            '\x08' => quoted.push_str("\\b"),
            '\x0c' => quoted.push_str("\\f"),
            '\n' => quoted.push_str("\\n"),
            '\r' => quoted.push_str("\\r"),
            '\t' => quoted.push_str("\\t"),
            '\0'..' ' | '<' | '>' | '&' | '\u{2028}' | '\u{2029}' => {
                quoted.push_str(&format!("\\u{:04x}", u32::from(character)));
            }
            character => quoted.push(character),
        }
    }
    quoted.push('"');
    quoted
}

fn header_fields(header: Option<&ResponseHeader>) -> JsonObject {
    header_fields_with(header, false)
}

fn header_fields_with(header: Option<&ResponseHeader>, hex: bool) -> JsonObject {
    let header = header.copied().unwrap_or_default();
    JsonObject::new()
        .id("cluster_id", header.cluster_id, hex)
        .id("member_id", header.member_id, hex)
        .number("revision", header.revision)
        .number("raft_term", header.raft_term)
}

/// Starts an object with a `header` field, if the response has a header.
fn with_header(header: Option<&ResponseHeader>) -> JsonObject {
    JsonObject::new().optional("header", header.map(|header| header_fields(Some(header)).finish()))
}

fn key_value(kv: &KeyValue) -> String {
    JsonObject::new()
        .bytes("key", &kv.key)
        .number("create_revision", kv.create_revision)
        .number("mod_revision", kv.mod_revision)
        .number("version", kv.version)
        .bytes("value", &kv.value)
        .number("lease", kv.lease)
        .finish()
}

fn range(response: &RangeResponse) -> String {
    with_header(response.header.as_ref())
        .list("kvs", response.kvs.iter().map(key_value))
        .boolean("more", response.more)
        .number("count", response.count)
        .finish()
}

fn put(response: &PutResponse) -> String {
    with_header(response.header.as_ref())
        .optional("prev_kv", response.prev_kv.as_ref().map(key_value))
        .finish()
}

fn delete(response: &DeleteRangeResponse) -> String {
    with_header(response.header.as_ref())
        .number("deleted", response.deleted)
        .list("prev_kvs", response.prev_kvs.iter().map(key_value))
        .finish()
}

fn txn(response: &TxnResponse) -> String {
    let operation = |ResponseOp { response }: &ResponseOp| {
        let response = match response {
            Some(Response::ResponseRange(r)) => JsonObject::new().field("response_range", range(r)),
            Some(Response::ResponsePut(r)) => JsonObject::new().field("response_put", put(r)),
            Some(Response::ResponseDeleteRange(r)) => {
                JsonObject::new().field("response_delete_range", delete(r))
            }
            Some(Response::ResponseTxn(r)) => JsonObject::new().field("response_txn", txn(r)),
            None => return JsonObject::new().field("Response", "null").finish(),
        };
        JsonObject::new().field("Response", response.finish()).finish()
    };
    with_header(response.header.as_ref())
        .boolean("succeeded", response.succeeded)
        .list("responses", response.responses.iter().map(operation))
        .finish()
}

/// Encodes a watch response like the Go client's own type. That type has no JSON tags, so the
/// fields have their Go names and are always present.
fn watch(response: &WatchResponse) -> String {
    let event = |event: &Event| {
        JsonObject::new()
            .number("type", event.r#type)
            .optional("kv", event.kv.as_ref().map(key_value))
            .optional("prev_kv", event.prev_kv.as_ref().map(key_value))
            .finish()
    };
    let events = match &response.events[..] {
        [] => "null".to_owned(),
        events => list(events.iter().map(event)),
    };
    JsonObject::new()
        .field("Header", header_fields(response.header.as_ref()).finish())
        .field("Events", events)
        .field("CompactRevision", response.compact_revision.to_string())
        .field("Canceled", response.canceled.to_string())
        .field("Created", response.created.to_string())
        .field("CancelReason", string(&response.cancel_reason))
        .finish()
}

/// Encodes the response like the Go client's own type, which differs from the protobuf message.
fn time_to_live(response: &LeaseTimeToLiveResponse) -> String {
    let keys = match &response.keys[..] {
        [] => "null".to_owned(),
        keys => list(keys.iter().map(|key| base64(key))),
    };
    header_fields(response.header.as_ref())
        .field("id", response.id.to_string())
        .field("ttl", response.ttl.to_string())
        .field("granted-ttl", response.granted_ttl.to_string())
        .field("keys", keys)
        .finish()
}

/// Encodes the lease list like the Go client's own type, which differs from the protobuf message.
fn leases(response: &LeaseLeasesResponse) -> String {
    let leases = response.leases.iter();
    let leases = leases.map(|lease| JsonObject::new().field("id", lease.id.to_string()).finish());
    header_fields(response.header.as_ref()).field("leases", list(leases)).finish()
}

fn membership(
    header: Option<&ResponseHeader>,
    added: Option<&Member>,
    members: &[Member],
    hex: bool,
) -> String {
    let member = |member: &Member| {
        JsonObject::new()
            .id("ID", member.id, hex)
            .string("name", &member.name)
            .list("peerURLs", member.peer_urls.iter().map(|url| string(url)))
            .list("clientURLs", member.client_urls.iter().map(|url| string(url)))
            .boolean("isLearner", member.is_learner)
            .finish()
    };
    JsonObject::new()
        .optional("header", header.map(|header| header_fields_with(Some(header), hex).finish()))
        .optional("member", added.map(member))
        .list("members", members.iter().map(member))
        .finish()
}

/// Encodes a response that lists users or roles.
fn name_list(header: Option<&ResponseHeader>, field: &str, names: &[String]) -> String {
    with_header(header).list(field, names.iter().map(|name| string(name))).finish()
}

fn permission(permission: &Permission) -> String {
    JsonObject::new()
        .number("permType", permission.perm_type)
        .bytes("key", &permission.key)
        .bytes("range_end", &permission.range_end)
        .finish()
}

fn alarms(response: &AlarmResponse) -> String {
    let alarms = response.alarms.iter().map(|alarm| {
        JsonObject::new().number("memberID", alarm.member_id).number("alarm", alarm.alarm).finish()
    });
    with_header(response.header.as_ref()).list("alarms", alarms).finish()
}

fn hash_kv(hash: &HashKvResponse) -> String {
    with_header(hash.header.as_ref())
        .number("hash", hash.hash)
        .number("compact_revision", hash.compact_revision)
        .number("hash_revision", hash.hash_revision)
        .finish()
}

fn health(health: &EndpointHealth) -> String {
    let object = JsonObject::new()
        .field("endpoint", string(&health.endpoint))
        .field("health", health.error.is_none().to_string())
        .field("took", string(&format_duration(health.took)));
    object.string("error", health.error.as_deref().unwrap_or_default()).finish()
}

fn status(status: &StatusResponse) -> String {
    let downgrade = status.downgrade_info.as_ref().map(|downgrade| {
        JsonObject::new()
            .boolean("enabled", downgrade.enabled)
            .string("targetVersion", &downgrade.target_version)
            .finish()
    });
    with_header(status.header.as_ref())
        .string("version", &status.version)
        .number("dbSize", status.db_size)
        .number("leader", status.leader)
        .number("raftIndex", status.raft_index)
        .number("raftTerm", status.raft_term)
        .number("raftAppliedIndex", status.raft_applied_index)
        .list("errors", status.errors.iter().map(|error| string(error)))
        .number("dbSizeInUse", status.db_size_in_use)
        .boolean("isLearner", status.is_learner)
        .string("storageVersion", &status.storage_version)
        .number("dbSizeQuota", status.db_size_quota)
        .optional("downgradeInfo", downgrade)
        .finish()
}
