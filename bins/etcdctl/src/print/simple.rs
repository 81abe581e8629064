//! The `simple` output format, which is the default: plain lines for people and simple scripts.

use client::{Access, prefix_end};
use go::{format_duration, hex16, quote};
use proto::authpb::Permission;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::{
    AlarmResponse, HashKvResponse, LeaseTimeToLiveResponse, MemberAddResponse, PutResponse,
    RangeResponse, ResponseHeader, ResponseOp, TxnResponse, WatchResponse,
};
use proto::mvccpb::event::EventType;
use proto::mvccpb::{Event, KeyValue};

use crate::print::table::{member_row, status_row};
use crate::print::{
    AttachedKeys, EndpointHealth, Printable, RangeOutput, Rendered, alarm_name, format_range,
};

pub(super) fn render(printable: Printable<'_>, hex: bool) -> Option<Rendered> {
    let mut lines = LineWriter { out: Vec::new(), hex };
    match printable {
        Printable::Alarms(response) => lines.alarms(response),
        Printable::AuthStatus(response) => {
            lines.line(&format!("Authentication Status: {}", response.enabled));
            lines.line(&format!("AuthRevision: {}", response.auth_revision));
        }
        Printable::Changed(_, line) => lines.raw(line),
        Printable::Delete(response) => {
            lines.line(&response.deleted.to_string());
            response.prev_kvs.iter().for_each(|kv| lines.key_value(kv));
        }
        Printable::Downgrade(response, action) => {
            let version = go::escape(&response.version);
            lines.line(&format!("Downgrade {action} success, cluster version {version}"));
        }
        Printable::Get(response, output) => lines.range(response, output),
        Printable::Grant(response) => {
            let id = hex16(response.id);
            lines.line(&format!("lease {id} granted with TTL({}s)", response.ttl));
        }
        Printable::Hashes(hashes) => hashes.iter().for_each(|(endpoint, hash)| {
            let HashKvResponse { hash, hash_revision, .. } = hash;
            lines.line(&format!("{endpoint}, {hash}, {hash_revision}"));
        }),
        Printable::EndpointHealth(healths) => return Some(health(healths)),
        Printable::KeepAlive(response) => {
            let id = hex16(response.id);
            lines.line(&format!("lease {id} keepalived with TTL({})", response.ttl));
        }
        Printable::Leases(response) => {
            lines.line(&format!("found {} leases", response.leases.len()));
            response.leases.iter().for_each(|lease| lines.line(&hex16(lease.id)));
        }
        Printable::MemberAdd(response, name) => lines.member_add(response, name),
        Printable::MemberPromote(response, id) => {
            lines.member_change(id, "promoted in", response.header.as_ref());
        }
        Printable::MemberRemove(response, id) => {
            lines.member_change(id, "removed from", response.header.as_ref());
        }
        Printable::MemberUpdate(response, id) => {
            lines.member_change(id, "updated in", response.header.as_ref());
        }
        Printable::Members(response) => {
            response.members.iter().for_each(|member| lines.line(&member_row(member).join(", ")));
        }
        Printable::MoveLeader(_, from, to) => {
            lines.line(&format!("Leadership transferred from {from:x} to {to:x}"));
        }
        Printable::Put(response) => lines.put(response),
        Printable::Revoke(_, id) => lines.line(&format!("lease {} revoked", hex16(id))),
        Printable::Role(response, name) => lines.role(name, &response.perm),
        Printable::Roles(response) => response.roles.iter().for_each(|role| lines.line(role)),
        Printable::Statuses(statuses) => statuses.iter().for_each(|(endpoint, status)| {
            lines.line(&status_row(endpoint, status).join(", "));
        }),
        Printable::TimeToLive(response, keys) => lines.time_to_live(response, keys),
        Printable::Txn(response) => lines.txn(response),
        Printable::User(response, name) => {
            lines.line(&format!("User: {name}"));
            let roles = response.roles.iter().map(|role| format!(" {role}"));
            lines.line(&format!("Roles:{}", roles.collect::<String>()));
        }
        Printable::Users(response) => response.users.iter().for_each(|user| lines.line(user)),
        Printable::Watch(response) => lines.watch(response),
    }
    Some(Rendered::stdout(lines.out))
}

struct LineWriter {
    out: Vec<u8>,
    hex: bool,
}

impl LineWriter {
    fn line(&mut self, text: &str) {
        self.raw(text.as_bytes());
    }

    fn raw(&mut self, line: &[u8]) {
        self.out.extend(line);
        self.out.push(b'\n');
    }

    /// Adds a line of raw bytes, or of `\xNN` escapes with `--hex`.
    fn bytes(&mut self, bytes: &[u8]) {
        if self.hex {
            self.line(&go::escape_all(bytes));
        } else {
            self.raw(bytes);
        }
    }

    fn key_value(&mut self, kv: &KeyValue) {
        self.bytes(&kv.key);
        self.bytes(&kv.value);
    }

    fn range(&mut self, response: &RangeResponse, output: RangeOutput) {
        for kv in &response.kvs {
            match output {
                RangeOutput::Pairs => self.key_value(kv),
                RangeOutput::Values => self.bytes(&kv.value),
            }
        }
    }

    fn put(&mut self, response: &PutResponse) {
        self.line("OK");
        response.prev_kv.iter().for_each(|kv| self.key_value(kv));
    }

    fn txn(&mut self, response: &TxnResponse) {
        self.line(if response.succeeded { "SUCCESS" } else { "FAILURE" });
        for ResponseOp { response } in &response.responses {
            self.line("");
            match response {
                Some(Response::ResponseRange(response)) => self.range(response, RangeOutput::Pairs),
                Some(Response::ResponsePut(response)) => self.put(response),
                Some(Response::ResponseDeleteRange(response)) => {
                    self.line(&response.deleted.to_string());
                    response.prev_kvs.iter().for_each(|kv| self.key_value(kv));
                }
                Some(Response::ResponseTxn(response)) => self.txn(response),
                None => {}
            }
        }
    }

    fn watch(&mut self, response: &WatchResponse) {
        for Event { r#type, kv, prev_kv } in &response.events {
            self.line(EventType::try_from(*r#type).map_or("UNKNOWN", |kind| kind.as_str_name()));
            prev_kv.iter().for_each(|kv| self.key_value(kv));
            kv.iter().for_each(|kv| self.key_value(kv));
        }
    }

    fn time_to_live(&mut self, response: &LeaseTimeToLiveResponse, keys: AttachedKeys) {
        let LeaseTimeToLiveResponse { id, ttl, granted_ttl, keys: attached, .. } = response;
        let id = hex16(*id);
        // For a missing lease, members return these values instead of an error.
        if (*ttl, *granted_ttl) == (-1, 0) {
            return self.line(&format!("lease {id} already expired"));
        }
        let line = format!("lease {id} granted with TTL({granted_ttl}s), remaining({ttl}s)");
        self.out.extend(line.as_bytes());
        if keys == AttachedKeys::Requested {
            self.out.extend(b", attached keys([");
            self.out.extend(attached.join(&b' '));
            self.out.extend(b"])");
        }
        self.line("");
    }

    fn alarms(&mut self, response: &AlarmResponse) {
        for alarm in &response.alarms {
            let mut fields = Vec::new();
            if alarm.member_id != 0 {
                fields.push(format!("memberID:{}", alarm.member_id));
            }
            if alarm.alarm != 0 {
                fields.push(format!("alarm:{}", alarm_name(alarm.alarm)));
            }
            self.line(&fields.join(" "));
        }
    }

    fn role(&mut self, name: &str, permissions: &[Permission]) {
        self.line(&format!("Role {name}"));
        // The `root` role can access all keys, even if the member lists no permissions for it.
        let all = [Permission {
            perm_type: Access::Readwrite.into(),
            range_end: "\0".into(),
            ..Permission::default()
        }];
        let permissions =
            if name == "root" && permissions.is_empty() { &all[..] } else { permissions };
        for (title, excluded) in [("KV Read:", Access::Write), ("KV Write:", Access::Read)] {
            self.line(title);
            for permission in permissions.iter().filter(|granted| granted.perm_type() != excluded) {
                self.permission(&permission.key, &permission.range_end);
            }
        }
    }

    fn permission(&mut self, key: &[u8], end: &[u8]) {
        self.out.push(b'\t');
        self.out.extend(format_range(key, end));
        if !key.is_empty() && prefix_end(key) == end {
            self.out.extend([&b" (prefix "[..], key, b")"].concat());
        }
        self.line("");
    }

    fn member_change(&mut self, id: u64, action: &str, header: Option<&ResponseHeader>) {
        let cluster = header.map_or(0, |header| header.cluster_id);
        self.line(&format!("Member {id:>16x} {action} cluster {cluster:>16x}"));
    }

    /// Adds the result of `member add`, and the environment variables to start the new member with.
    fn member_add(&mut self, response: &MemberAddResponse, name: &str) {
        let Some(added) = &response.member else { return };
        let action = if added.is_learner { "added as learner to" } else { "added to" };
        self.member_change(added.id, action, response.header.as_ref());
        let initial_cluster: Vec<String> = response
            .members
            .iter()
            .flat_map(|member| {
                let name = if member.id == added.id { name } else { &member.name };
                member.peer_urls.iter().map(move |url| format!("{name}={url}"))
            })
            .collect();
        let env_vars = [
            ("ETCD_NAME", name.to_owned()),
            ("ETCD_INITIAL_CLUSTER", initial_cluster.join(",")),
            ("ETCD_INITIAL_ADVERTISE_PEER_URLS", added.peer_urls.join(",")),
            ("ETCD_INITIAL_CLUSTER_STATE", "existing".to_owned()),
        ];
        self.line("");
        env_vars.iter().for_each(|(name, value)| {
            self.line(&format!("{name}={}", quote(value.as_bytes())));
        });
    }
}

fn health(healths: &[EndpointHealth]) -> Rendered {
    let mut rendered = Rendered::default();
    for EndpointHealth { endpoint, took, error } in healths {
        match error {
            None => {
                let took = format_duration(*took);
                let line = format!(
                    "{endpoint} is healthy: successfully committed proposal: took = {took}\n"
                );
                rendered.stdout.extend(line.as_bytes());
            }
            Some(error) => {
                let line = format!("{endpoint} is unhealthy: failed to commit proposal: {error}\n");
                rendered.stderr.extend(line.as_bytes());
            }
        }
    }
    rendered
}
