//! Sends generated edge-case requests to each member of a mixed cluster of etcd and etcdd.
//!
//! The requests have reversed and empty ranges, names that are not UTF-8, and extreme numbers,
//! sizes and nesting depths. They come from users with restricted permissions, and the servers'
//! request limits are raised. Afterwards, all members must still be serving, and must have the same
//! state.
//!
//! `ETCDD_DIFFERENTIAL_SEEDS` and `ETCDD_DIFFERENTIAL_STEPS` select longer runs, and `ETCDD_MIXED`
//! selects the etcd releases.

use bytes::Bytes;
use fastrand::Rng;
use integration::{Client, Cluster, Server, User, WAIT_MAX, eventually};
use prost::Message;
use proto::Method;
use proto::authpb::Permission;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{
    AuthRoleGrantPermissionRequest, AuthRoleRevokePermissionRequest, CompactionRequest, Compare,
    DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RangeRequest, RequestOp,
    TxnRequest,
};

const FLAGS: [&str; 3] = ["--bcrypt-cost=4", "--max-txn-ops=1000", "--max-request-bytes=4000000"];

const USERS: [&str; 3] = ["ann", "bob", "cy"];

const EDGE_NUMBERS: [i64; 8] = [0, 1, 2, -1, 1 << 31, 9_000_000_000, i64::MAX, i64::MIN];

/// The methods whose first field names a user or a role.
const METHODS_WITH_NAME: [Method; 10] = [
    Method::AuthAuthenticate,
    Method::AuthUserGet,
    Method::AuthUserDelete,
    Method::AuthUserChangePassword,
    Method::AuthUserGrantRole,
    Method::AuthUserRevokeRole,
    Method::AuthRoleGet,
    Method::AuthRoleDelete,
    Method::AuthRoleGrantPermission,
    Method::AuthRoleRevokePermission,
];

#[test]
fn edge_case_requests_leave_equal_states() {
    for release in crate::mixed::releases().into_iter().filter(|name| !name.starts_with("3.4")) {
        for seed in crate::seeds_or(0..1) {
            println!("etcd {release}, seed {seed}");
            run(release, seed, crate::steps_or(600));
        }
    }
}

fn run(release: &str, seed: u64, steps: usize) {
    let mut cluster = Cluster::start_genuine(release, 3, &FLAGS);
    let migrated = if seed % 4 < 2 { 1..2 } else { 1..3 };
    cluster.members[migrated].iter_mut().for_each(|member| member.restart_as(Server::under_test()));
    cluster.make_leader(usize::from(seed % 2 == 1));
    let mut etcdctl = cluster.own_etcdctl();
    for user in USERS.into_iter().chain(["root"]) {
        etcdctl.run(&["user", "add", &format!("{user}:{user}")]);
        etcdctl.run(&["role", "add", user]);
    }
    for (user, role) in
        [("ann", "ann"), ("bob", "ann"), ("bob", "bob"), ("cy", "cy"), ("root", "root")]
    {
        etcdctl.run(&["user", "grant-role", user, role]);
    }
    etcdctl.run(&["auth", "enable"]);
    etcdctl.flags.push("--user=root:root".to_owned());
    let users = [Some("root"), None].into_iter().chain(USERS.map(Some));
    let mut clients: Vec<Client> =
        users.map(|user| cluster.client().with_user(user.map(User))).collect();
    let mut generator = RequestGenerator { random: Rng::with_seed(seed), revision: 1 };
    let mut written = 0;
    for step in 0..steps {
        let is_by_root = step < 25 || generator.random.u8(..8) == 0;
        let (method, message) =
            if step < 25 { generator.grant() } else { generator.request(is_by_root) };
        let client = &mut clients[if is_by_root { 0 } else { generator.random.usize(1..5) }];
        // After an error, the client switches to the next member by itself.
        if client.send(method.path(), &message).is_ok() && method == Method::KvTxn {
            written += 1;
            generator.revision += 1;
            client.switch_member();
        }
    }
    assert!(written > 0, "no transaction has succeeded");
    eventually(WAIT_MAX, "equal states", || {
        let status = etcdctl.output(&["migrate", "status"], "");
        if status.status.success() { Ok(()) } else { Err(format!("{status:?}")) }
    });
}

struct RequestGenerator {
    random: Rng,
    /// An estimate of the current revision.
    revision: i64,
}

impl RequestGenerator {
    fn request(&mut self, is_by_root: bool) -> (Method, Vec<u8>) {
        match self.random.u8(..20) {
            0..3 if is_by_root => self.grant(),
            3 if is_by_root => {
                let role = self.role();
                let (key, range_end) = self.range();
                let request = AuthRoleRevokePermissionRequest { role, key, range_end };
                (Method::AuthRoleRevokePermission, request.encode_to_vec())
            }
            0 if !is_by_root => {
                let adding = [Method::AuthUserAdd, Method::AuthRoleAdd];
                (adding[self.random.usize(..2)], b"\x0a\x02\xff\xfe".to_vec())
            }
            4 => (
                METHODS_WITH_NAME[self.random.usize(..METHODS_WITH_NAME.len())],
                b"\x0a\x03a\xc3(".to_vec(),
            ),
            5 => {
                // A short lease would expire while the states are compared.
                let ttl =
                    if self.random.bool() { 1_000 } else { EDGE_NUMBERS[self.random.usize(4..7)] };
                (
                    Method::LeaseLeaseGrant,
                    LeaseGrantRequest { ttl, id: self.number() }.encode_to_vec(),
                )
            }
            6 => {
                (Method::LeaseLeaseRevoke, LeaseRevokeRequest { id: self.number() }.encode_to_vec())
            }
            7 => {
                // etcd loses a key if it compacts at a revision that both deletes and puts that
                // key, so use only invalid revisions.
                let revision = [-1, i64::MAX, i64::MIN][self.random.usize(..3)];
                (Method::KvCompact, CompactionRequest { revision, physical: false }.encode_to_vec())
            }
            8 => (Method::KvDeleteRange, self.delete().encode_to_vec()),
            9 => (Method::KvPut, self.put().encode_to_vec()),
            10 => {
                let wrap = |inner| TxnRequest {
                    success: vec![op(Request::RequestTxn(inner))],
                    ..TxnRequest::default()
                };
                let depth = [2, 99, 101, 190][self.random.usize(..4)];
                (Method::KvTxn, (0..depth).fold(self.txn(), |inner, _| wrap(inner)).encode_to_vec())
            }
            _ => (Method::KvTxn, self.txn().encode_to_vec()),
        }
    }

    fn grant(&mut self) -> (Method, Vec<u8>) {
        let name = self.role();
        let key = self.key();
        let range_end = match self.random.u8(..8) {
            0 => self.range().1,
            1 => Bytes::new(),
            _ => vec![key[0].saturating_add(self.random.u8(1..3))].into(),
        };
        // How etcd orders two permissions with the same key depends on its build, so all
        // permissions have the same type.
        let perm = Some(Permission { perm_type: 2, key, range_end });
        (
            Method::AuthRoleGrantPermission,
            AuthRoleGrantPermissionRequest { name, perm }.encode_to_vec(),
        )
    }

    /// Generates a transaction. Up to 3.6, etcd members diverge if a top-level range operation
    /// fails, so ranges are always nested.
    fn txn(&mut self) -> TxnRequest {
        let mut txn = TxnRequest::default();
        if self.random.u8(..4) == 0 {
            let (key, range_end) = self.range();
            let result = self.random.i32(-1..5);
            let target = self.random.i32(-1..6);
            txn.compare.push(Compare { key, range_end, result, target, ..Compare::default() });
        }
        txn.success.push(op(Request::RequestDeleteRange(self.delete())));
        if self.random.u8(..4) == 0 {
            let (key, range_end) = self.range();
            let limit = self.number();
            let revision = if self.random.bool() { self.number() } else { self.revision };
            let range = RangeRequest { key, range_end, limit, revision, ..RangeRequest::default() };
            let nested = TxnRequest {
                success: vec![op(Request::RequestRange(range))],
                ..TxnRequest::default()
            };
            txn.success.push(op(Request::RequestTxn(nested)));
        }
        txn.success.push(op(Request::RequestPut(self.put())));
        txn
    }

    fn put(&mut self) -> PutRequest {
        let bytes = if self.random.u8(..100) == 0 { 3_000_000 } else { self.random.usize(..3) };
        let lease = if self.random.u8(..8) == 0 { self.number() } else { 0 };
        let key = self.key();
        let value = vec![0xff; bytes].into();
        PutRequest { key, value, lease, prev_kv: self.random.bool(), ..PutRequest::default() }
    }

    fn delete(&mut self) -> DeleteRangeRequest {
        let (key, range_end) = self.range();
        DeleteRangeRequest { key, range_end, prev_kv: self.random.bool() }
    }

    /// Generates a key range. About half of the ranges are reversed.
    fn range(&mut self) -> (Bytes, Bytes) {
        let key = self.key();
        let range_end = match self.random.u8(..12) {
            0 => Bytes::new(),
            1 => Bytes::from_static(b"\0"),
            2 => key.clone(),
            _ => self.key(),
        };
        (key, range_end)
    }

    fn key(&mut self) -> Bytes {
        let first = self.random.u8(b'a'..=b'l');
        match self.random.u8(..40) {
            0 => vec![first; 40_000],
            1..20 => vec![first],
            _ => vec![first, [0, b'/', 0xff][self.random.usize(..3)]],
        }
        .into()
    }

    fn role(&mut self) -> String {
        USERS[self.random.usize(..USERS.len())].to_owned()
    }

    fn number(&mut self) -> i64 {
        EDGE_NUMBERS[self.random.usize(..EDGE_NUMBERS.len())]
    }
}

fn op(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}
