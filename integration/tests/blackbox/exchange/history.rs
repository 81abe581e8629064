//! A JSON gateway client that writes random histories, and reads all state that must survive a move
//! between etcd and etcdd.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use fastrand::Rng;
use integration::{Etcdctl, Member, Tools, WAIT_MAX, eventually};
use serde_json::{Value, json};
use ureq::Agent;

/// The flag that logs `etcdctl` in after [`Session::enable_auth`].
pub(crate) const AS_ROOT: &str = "--user=root:secret";

/// The number of requests in one history.
const STEPS: usize = 80;

/// A client of one member.
pub(super) struct Session {
    agent: Agent,
    url: String,
    token: Option<String>,
}

impl Session {
    /// Creates a client that does not log in.
    pub(super) fn new(member: &Member) -> Self {
        let config = Agent::config_builder().http_status_as_error(false).proxy(None);
        let agent = config.timeout_global(Some(WAIT_MAX)).build().new_agent();
        Self { agent, url: member.client_url.clone(), token: None }
    }

    /// Creates a client that is logged in as `root`. The login succeeds only if authentication is
    /// enabled.
    pub(super) fn as_root(member: &Member) -> Self {
        let session = Self::new(member);
        let response =
            session.call("auth/authenticate", &json!({"name": "root", "password": "secret"}));
        Self { token: response["token"].as_str().map(str::to_owned), ..session }
    }

    pub(super) fn enable_auth(&self) {
        let permission = json!({"permType": "READ", "key": "YQ==", "range_end": "eg=="});
        for name in ["root", "reader"] {
            self.call("auth/user/add", &json!({"name": name, "password": "secret"}));
            self.call("auth/role/add", &json!({"name": name}));
            self.call("auth/user/grant", &json!({"user": name, "role": name}));
        }
        self.call("auth/role/grant", &json!({"name": "reader", "perm": permission}));
        self.call("auth/enable", &json!({}));
    }

    /// Writes a history with transactions, leases, compactions and values of all sizes.
    pub(super) fn write(&self, random: &mut Rng) {
        let grant = || self.call("lease/grant", &json!({"TTL": 3600}))["ID"].clone();
        let mut leases = [json!("0"), grant(), grant()];
        let key = |random: &mut Rng| STANDARD.encode([b'k', random.u8(..6), random.u8(..6)]);
        let mut revision = 0;
        for step in 0..STEPS {
            let length = [0, 10, 500, 3_000, 20_000][random.usize(..5)];
            let value = STANDARD.encode(vec![random.u8(..); length]);
            let put =
                json!({"key": key(random), "value": value, "lease": leases[random.usize(..3)]});
            let response = match random.u8(..12) {
                0 => self
                    .call("kv/deleterange", &json!({"key": key(random), "range_end": key(random)})),
                1 | 2 => self.call("kv/deleterange", &json!({"key": key(random)})),
                3 => {
                    let revoked = std::mem::replace(&mut leases[1], grant());
                    self.call("lease/revoke", &json!({"ID": revoked}))
                }
                4 | 5 => {
                    let ops =
                        [json!({"request_put": put}), json!({"request_put": {"key": "dA=="}})];
                    self.call("kv/txn", &json!({"success": ops}))
                }
                _ => self.call("kv/put", &put),
            };
            if step == STEPS / 2 {
                self.call("kv/compaction", &json!({"revision": revision, "physical": true}));
            }
            revision = number(&response["header"]["revision"]);
        }
        self.call("kv/put", &json!({"key": "bGFzdA=="}));
    }

    /// Returns the KV hash, the keys at the newest and the compacted revision, the leases with
    /// their keys, and the users and roles.
    pub(super) fn content(&self) -> Value {
        let all = |revision: i64| json!({"key": "AA==", "range_end": "AA==", "revision": revision});
        let newest = self.call("kv/range", &all(0));
        // The gateways of etcd 3.4 and 3.5 have no endpoint for `HashKV`.
        let path = Tools::installed().etcdctl("3.7");
        let endpoints = vec![self.url.clone()];
        let etcdctl = Etcdctl { path, endpoints, flags: vec![AS_ROOT.to_owned()] };
        let hashed = &etcdctl.json(&["endpoint", "hashkv"])[0]["HashKV"];
        let compacted = hashed["compact_revision"].as_i64().expect("a history has a compaction");
        let oldest = self.call("kv/range", &all(compacted));
        let lease = |lease: Value| {
            let lease = self.call("lease/timetolive", &json!({"ID": lease["ID"], "keys": true}));
            json!([lease["ID"], lease["grantedTTL"], sorted(&lease["keys"])])
        };
        let leases = sorted(&self.call("lease/leases", &json!({}))["leases"]);
        json!({
            "revision": newest["header"]["revision"],
            "hash": [hashed["hash"], compacted.to_string()],
            "keys": [newest["count"], newest["kvs"], oldest["count"], oldest["kvs"]],
            "leases": leases.into_iter().map(lease).collect::<Vec<_>>(),
            "users": self.call("auth/user/list", &json!({}))["users"],
            "role": self.call("auth/role/get", &json!({"role": "reader"}))["perm"],
        })
    }

    /// Returns the cluster ID, this member's ID, and the member list.
    pub(super) fn membership(&self) -> Value {
        let list = self.call("cluster/member/list", &json!({}));
        json!([list["header"]["cluster_id"], list["header"]["member_id"], sorted(&list["members"])])
    }

    /// Sends a request until it succeeds.
    pub(super) fn call(&self, path: &str, request: &Value) -> Value {
        eventually(WAIT_MAX, path, || {
            let mut post = self.agent.post(format!("{}/v3/{path}", self.url));
            if let Some(token) = &self.token {
                post = post.header("Authorization", token);
            }
            let mut response = post.send_json(request).map_err(|error| error.to_string())?;
            let text = response.body_mut().read_to_string().map_err(|error| error.to_string())?;
            serde_json::from_str(&text).ok().filter(|_| response.status().is_success()).ok_or(text)
        })
    }
}

fn number(text: &Value) -> i64 {
    text.as_str().and_then(|text| text.parse().ok()).expect("the gateway sends numbers as text")
}

fn sorted(list: &Value) -> Vec<Value> {
    let mut list = list.as_array().cloned().unwrap_or_default();
    list.sort_by_key(Value::to_string);
    list
}
