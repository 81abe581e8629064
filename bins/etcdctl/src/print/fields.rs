//! The `fields` output format, which prints each field of a response on its own line, with its
//! name.

use std::fmt::{Display, Write};

use go::{format_duration, hex16, quote};
use proto::authpb::Permission;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::{
    DeleteRangeResponse, HashKvResponse, Member, PutResponse, RangeResponse, ResponseHeader,
    ResponseOp, StatusResponse, TxnResponse, WatchResponse,
};
use proto::mvccpb::KeyValue;
use proto::mvccpb::event::EventType;

use crate::print::{EndpointHealth, Printable, Rendered, alarm_name};

pub(super) fn render(printable: Printable<'_>, hex: bool) -> Option<Rendered> {
    let mut fields = FieldWriter { out: String::new(), hex };
    match printable {
        Printable::Alarms(response) => {
            fields.header(response.header.as_ref());
            for alarm in &response.alarms {
                fields.id("MemberID", alarm.member_id);
                fields.field("AlarmType", alarm_name(alarm.alarm));
                fields.blank_line();
            }
        }
        Printable::Changed(header, _) => fields.header(header.as_ref()),
        Printable::Delete(response) => fields.delete(response),
        Printable::Get(response, _) => fields.get(response),
        Printable::Grant(response) => {
            fields.header(response.header.as_ref());
            fields.lease_id("ID", response.id);
            fields.field("TTL", response.ttl);
        }
        Printable::Hashes(hashes) => hashes.iter().for_each(|(url, hash)| fields.hash(url, hash)),
        Printable::EndpointHealth(all) => all.iter().for_each(|health| fields.health(health)),
        Printable::KeepAlive(response) => {
            fields.header(response.header.as_ref());
            fields.lease_id("ID", response.id);
            fields.field("TTL", response.ttl);
        }
        Printable::Leases(response) => {
            fields.header(response.header.as_ref());
            response.leases.iter().for_each(|lease| fields.lease_id("ID", lease.id));
        }
        Printable::Members(response) => {
            fields.header(response.header.as_ref());
            response.members.iter().for_each(|member| fields.member(member));
        }
        Printable::Put(response) => fields.put(response),
        Printable::Revoke(response, _) => fields.header(response.header.as_ref()),
        Printable::Role(response, _) => {
            fields.header(response.header.as_ref());
            response.perm.iter().for_each(|permission| fields.permission(permission));
        }
        Printable::Roles(response) => {
            fields.header(response.header.as_ref());
            let roles = response.roles.iter().map(|role| format!(" {}", quote(role.as_bytes())));
            fields.out.push_str(&format!("\"Roles\" :{}\n", roles.collect::<String>()));
        }
        Printable::Statuses(statuses) => {
            statuses.iter().for_each(|(endpoint, status)| fields.status(endpoint, status));
        }
        Printable::TimeToLive(response, _) => {
            fields.header(response.header.as_ref());
            fields.lease_id("ID", response.id);
            fields.field("TTL", response.ttl);
            fields.field("GrantedTTL", response.granted_ttl);
            response.keys.iter().for_each(|key| fields.bytes("Key", key));
        }
        Printable::Txn(response) => fields.txn(response),
        Printable::Watch(response) => fields.watch(response),
        Printable::AuthStatus(_)
        | Printable::Downgrade(..)
        | Printable::MemberAdd(..)
        | Printable::MemberPromote(..)
        | Printable::MemberRemove(..)
        | Printable::MemberUpdate(..)
        | Printable::MoveLeader(..)
        | Printable::User(..)
        | Printable::Users(_) => return None,
    }
    Some(Rendered::stdout(fields.out))
}

struct FieldWriter {
    out: String,
    hex: bool,
}

impl FieldWriter {
    fn field(&mut self, name: impl Display, value: impl Display) {
        writeln!(self.out, "\"{name}\" : {value}").expect("writing to a String cannot fail");
    }

    fn bytes(&mut self, name: impl Display, value: &[u8]) {
        self.field(name, quote(value));
    }

    fn id(&mut self, name: &str, value: u64) {
        match self.hex {
            true => self.field(name, format_args!("{value:x}")),
            false => self.field(name, value),
        }
    }

    fn lease_id(&mut self, name: impl Display, value: i64) {
        match self.hex {
            true => self.field(name, hex16(value)),
            false => self.field(name, value),
        }
    }

    fn blank_line(&mut self) {
        self.out.push('\n');
    }

    fn header(&mut self, header: Option<&ResponseHeader>) {
        let header = header.copied().unwrap_or_default();
        self.id("ClusterID", header.cluster_id);
        self.id("MemberID", header.member_id);
        // Membership responses have no revision.
        if header.revision > 0 {
            self.field("Revision", header.revision);
        }
        self.field("RaftTerm", header.raft_term);
    }

    fn key_value(&mut self, prefix: &str, kv: &KeyValue) {
        self.bytes(format_args!("{prefix}Key"), &kv.key);
        self.field(format_args!("{prefix}CreateRevision"), kv.create_revision);
        self.field(format_args!("{prefix}ModRevision"), kv.mod_revision);
        self.field(format_args!("{prefix}Version"), kv.version);
        self.bytes(format_args!("{prefix}Value"), &kv.value);
        self.lease_id(format_args!("{prefix}Lease"), kv.lease);
    }

    fn get(&mut self, response: &RangeResponse) {
        self.header(response.header.as_ref());
        response.kvs.iter().for_each(|kv| self.key_value("", kv));
        self.field("More", response.more);
        self.field("Count", response.count);
    }

    fn put(&mut self, response: &PutResponse) {
        self.header(response.header.as_ref());
        response.prev_kv.iter().for_each(|kv| self.key_value("Prev", kv));
    }

    fn delete(&mut self, response: &DeleteRangeResponse) {
        self.header(response.header.as_ref());
        self.field("Deleted", response.deleted);
        response.prev_kvs.iter().for_each(|kv| self.key_value("Prev", kv));
    }

    fn txn(&mut self, response: &TxnResponse) {
        self.header(response.header.as_ref());
        self.field("Succeeded", response.succeeded);
        for ResponseOp { response } in &response.responses {
            match response {
                Some(Response::ResponseRange(response)) => self.get(response),
                Some(Response::ResponsePut(response)) => self.put(response),
                Some(Response::ResponseDeleteRange(response)) => self.delete(response),
                Some(Response::ResponseTxn(response)) => self.txn(response),
                None => {}
            }
        }
    }

    fn watch(&mut self, response: &WatchResponse) {
        self.header(response.header.as_ref());
        for event in &response.events {
            let kind = EventType::try_from(event.r#type);
            self.field("Type", kind.map_or("UNKNOWN", |kind| kind.as_str_name()));
            event.prev_kv.iter().for_each(|kv| self.key_value("Prev", kv));
            event.kv.iter().for_each(|kv| self.key_value("", kv));
        }
    }

    fn permission(&mut self, permission: &Permission) {
        // etcd's `etcdctl` prints two spaces after this colon, and scripts may depend on that.
        let access = permission.perm_type().as_str_name();
        self.field("PermType", format_args!(" {access}"));
        self.bytes("Key", &permission.key);
        self.bytes("RangeEnd", &permission.range_end);
    }

    fn member(&mut self, member: &Member) {
        self.id("ID", member.id);
        self.bytes("Name", member.name.as_bytes());
        member.peer_urls.iter().for_each(|url| self.bytes("PeerURL", url.as_bytes()));
        member.client_urls.iter().for_each(|url| self.bytes("ClientURL", url.as_bytes()));
        self.field("IsLearner", member.is_learner);
        self.blank_line();
    }

    fn hash(&mut self, endpoint: &str, hash: &HashKvResponse) {
        self.header(hash.header.as_ref());
        self.bytes("Endpoint", endpoint.as_bytes());
        self.field("Hash", hash.hash);
        self.field("HashRevision", hash.hash_revision);
        self.blank_line();
    }

    fn health(&mut self, health: &EndpointHealth) {
        self.bytes("Endpoint", health.endpoint.as_bytes());
        self.field("Health", health.error.is_none());
        self.field("Took", format_duration(health.took));
        self.field("Error", health.error.as_deref().unwrap_or_default());
        self.blank_line();
    }

    fn status(&mut self, endpoint: &str, status: &StatusResponse) {
        let downgrade = status.downgrade_info.clone().unwrap_or_default();
        self.header(status.header.as_ref());
        self.bytes("Version", status.version.as_bytes());
        self.bytes("StorageVersion", status.storage_version.as_bytes());
        self.field("DBSize", status.db_size);
        self.field("DBSizeInUse", status.db_size_in_use);
        self.field("DBSizeQuota", status.db_size_quota);
        self.field("Leader", status.leader);
        self.field("IsLearner", status.is_learner);
        self.field("RaftIndex", status.raft_index);
        self.field("RaftAppliedIndex", status.raft_applied_index);
        self.field("Errors", format_args!("[{}]", status.errors.join(" ")));
        self.bytes("Endpoint", endpoint.as_bytes());
        self.bytes("DowngradeTargetVersion", downgrade.target_version.as_bytes());
        self.field("DowngradeEnabled", downgrade.enabled);
        self.blank_line();
    }
}
