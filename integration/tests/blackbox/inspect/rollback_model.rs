//! Compares random rollbacks under concurrent writes with a model.
//!
//! Another client writes after the plan is made, both before and while it is applied. In either
//! order, that client's last write to a key must survive, so the model does not depend on the
//! interleaving.

use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;
use integration::{Client, Cluster, Etcdctl, WAIT_MAX};
use prost::Message;
use proto::Method;
use proto::etcdserverpb::{DeleteRangeRequest, PutRequest};

use super::{etcd, etcdd, rows};

/// Maps each key to its value, and to whether it has a lease.
type State = BTreeMap<String, (String, bool)>;

struct Writer {
    client: Client,
    rng: Rng,
    lease: i64,
    keys: Vec<String>,
    state: State,
}

impl Writer {
    fn random_key(&mut self) -> String {
        self.keys[self.rng.usize(..self.keys.len())].clone()
    }

    fn write(&mut self, key: &str, value: Option<String>) {
        let sent = if let Some(value) = value {
            let lease = if self.rng.u8(..8) == 0 { self.lease } else { 0 };
            self.state.insert(key.to_owned(), (value.clone(), lease != 0));
            let put = PutRequest {
                key: key.to_owned().into(),
                value: value.into(),
                lease,
                ..PutRequest::default()
            };
            self.client.send(Method::KvPut.path(), &put.encode_to_vec())
        } else {
            self.state.remove(key);
            let delete =
                DeleteRangeRequest { key: key.to_owned().into(), ..DeleteRangeRequest::default() };
            self.client.send(Method::KvDeleteRange.path(), &delete.encode_to_vec())
        };
        sent.expect("the write succeeds");
    }

    /// Makes random writes, and returns the resulting state. There are only a few distinct values,
    /// so that keys often return to an earlier value.
    fn churn(&mut self) -> State {
        for _ in 0..40 {
            let key = self.random_key();
            let value = ["", "x", "y"].get(self.rng.usize(..5));
            self.write(&key, value.map(|value| (*value).to_owned()));
        }
        self.state.clone()
    }

    /// Makes random writes that race with the rollback, and adds their keys to `touched`. Only keys
    /// that existed at planning time are deleted, because deleting a missing key changes nothing.
    fn interfere(&mut self, planned: &State, touched: &mut BTreeSet<String>) {
        for _ in 0..self.rng.usize(..8) {
            let key = self.random_key();
            let deletes = planned.contains_key(&key) && self.rng.bool();
            self.write(&key, (!deletes).then(|| "concurrent".to_owned()));
            touched.insert(key);
        }
    }
}

fn stored_state(ctl: &Etcdctl, prefix: &str) -> State {
    let text = |value: &serde_json::Value| value.as_str().expect("it is text").to_owned();
    rows(ctl, &["export", prefix])
        .iter()
        .map(|row| (text(&row["key"]), (text(&row["value"]), row["lease"].is_string())))
        .collect()
}

fn copy_key(key: &str, from: &State, to: &mut State) {
    to.remove(key);
    to.extend(from.get(key).map(|entry| (key.to_owned(), entry.clone())));
}

fn check(cluster: &Cluster, ctl: &Etcdctl, seed: u64) {
    let root = format!("/{seed}/");
    let mut rng = Rng::with_seed(seed);
    let keys = Vec::from_iter((0..32).map(|at| format!("{root}{at:b}")));
    let lease = ctl.json(&["lease", "grant", "3600"])["ID"].as_i64().expect("a lease has an ID");
    let mut writer = Writer {
        client: cluster.client(),
        rng: rng.fork(),
        lease,
        keys: keys.clone(),
        state: State::new(),
    };
    let earlier = writer.churn();
    let revision = ctl.json(&["get", "k"])["header"]["revision"].take();
    let planned = writer.churn();

    let prefixes = [(); 2].map(|()| format!("{root}{}", ["", "1", "10", "110"][rng.usize(..4)]));
    let deleted_only = rng.u8(..3) == 0;
    let leased = rng.bool();
    let ops = [1, 3, 128][rng.usize(..3)];
    let writes = Vec::from_iter(keys.iter().filter(|key| {
        let then = earlier.get(*key);
        let now = planned.get(*key);
        prefixes.iter().any(|prefix| key.starts_with(prefix))
            && then != now
            && (now.is_none() || !deleted_only)
            && (leased || !then.iter().chain(&now).any(|entry| entry.1))
    }));
    let file = format!("{}/plan-{seed}", cluster.path().display());
    let line = format!(
        "rollback {} --rev={revision} --deleted-only={deleted_only} --include-leased={leased} \
         --prefix --max-txn-ops={ops} --plan-file={file}",
        prefixes.join(" ")
    );
    let mut rollback = ctl.spawn(&Vec::from_iter(line.split(' ')));
    let mut touched = BTreeSet::new();
    rollback.wait_for_line("Plan: ", WAIT_MAX).expect("it has planned");
    writer.interfere(&planned, &mut touched);
    if !writes.is_empty() {
        rollback.write_line("y");
    }
    writer.interfere(&planned, &mut touched);
    rollback.wait(WAIT_MAX).expect("it exits");

    let mut model = writer.state;
    for key in writes.iter().filter(|key| !touched.contains(**key)) {
        copy_key(key, &earlier, &mut model);
    }
    assert_eq!(stored_state(ctl, &root), model, "seed {seed}: {line}\n{}", rollback.tail(50));
    if !writes.is_empty() {
        let undone =
            ctl.try_run(&["rollback", "-y", "--undo", &file, &format!("--plan-file={file}.undo")]);
        let is_known =
            |key: &&String| [&earlier, &planned].iter().any(|it| it.get(*key) == model.get(*key));
        assert_eq!(undone.is_ok(), writes.iter().all(is_known), "seed {seed}: {undone:?}");
    }
    for key in writes {
        if model.get(key) == earlier.get(key) {
            copy_key(key, &planned, &mut model);
        }
    }
    assert_eq!(stored_state(ctl, &root), model, "seed {seed}, after the undo");
}

#[test]
fn rollbacks_under_concurrent_writes_match_the_model() {
    for ((cluster, ctl), seeds) in [(etcdd(), 0..60), (etcd(&[]), 60..80)] {
        seeds.for_each(|seed| check(&cluster, &ctl, seed));
    }
}
