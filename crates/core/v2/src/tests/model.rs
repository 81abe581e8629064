//! A model test: applies random requests to the store and to a simple map of paths, and compares
//! them.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use fastrand::Rng;

use super::fixture::{TestStore, request};
use crate::{Listing, Path, Scope};

/// The reference model. It maps each path to whether it is a directory, and its expiry.
#[derive(Default)]
struct Model {
    nodes: BTreeMap<String, (bool, i64)>,
    events: u64,
}

impl Model {
    fn set(&mut self, path: &str, node: (bool, i64)) -> bool {
        let parents: Vec<&str> =
            path.match_indices('/').skip(1).map(|(at, _)| &path[..at]).collect();
        let is_directory = |path: &str| self.nodes.get(path).map(|node| node.0);
        if is_directory(path) == Some(true)
            || parents.iter().any(|parent| is_directory(parent) == Some(false))
        {
            return false;
        }
        for parent in parents {
            self.nodes.entry(parent.into()).or_insert((true, 0));
        }
        self.nodes.insert(path.into(), node);
        self.events += 1;
        true
    }

    fn remove(&mut self, path: &str) -> bool {
        let exists = self.nodes.remove(path).is_some();
        let prefix = format!("{path}/");
        self.nodes.retain(|other, _| !other.starts_with(&prefix));
        self.events += u64::from(exists);
        exists
    }

    fn sync(&mut self, time: i64) -> bool {
        loop {
            let due = self.nodes.iter().filter(|(_, node)| (1..=time).contains(&node.1));
            let first = due.map(|(path, node)| (node.1, path.clone())).min();
            let Some((_, path)) = first else { break true };
            self.remove(&path);
        }
    }
}

fn flatten(listing: &Listing, into: &mut BTreeMap<String, (bool, i64)>) {
    for child in &listing.children {
        let path = String::from_utf8_lossy(child.node.key()).into_owned();
        into.insert(path, (child.node.is_directory, child.node.expiry_ns));
        flatten(child, into);
    }
}

#[test]
fn the_store_matches_the_model_with_and_without_incremental_removal() {
    let mut random = Rng::with_seed(2);
    let mut model = Model::default();
    let mut unbounded = TestStore::new();
    let mut incremental = TestStore { bytes_max: 1, ..TestStore::new() };
    for now in 1..1500 {
        let names = ["/a", "/a!", "/a0", "/b"];
        let path: String = (0..random.u8(1..4)).map(|_| names[random.usize(..4)]).collect();
        let expiry = if random.bool() { now + random.i64(1..30) } else { 0 };
        let (line, succeeds) = match random.u8(..10) {
            0 => (format!("SYNC {now}"), model.sync(now)),
            1 | 2 => (format!("DELETE {path} recursive"), model.remove(&path)),
            3..6 => (format!("PUT {path} dir expiry={expiry}"), model.set(&path, (true, expiry))),
            _ => (format!("PUT {path} expiry={expiry}"), model.set(&path, (false, expiry))),
        };
        let result = unbounded.apply(&request(&line));
        assert_eq!(result.is_ok(), succeeds, "{line}");
        assert_eq!(incremental.apply(&request(&line)), result, "{line}");
        let store = unbounded.store();
        let mut nodes = BTreeMap::new();
        let root = store.get(&Path::key(b"/"), Scope::Tree).expect("no faults");
        flatten(&root.expect("the root exists"), &mut nodes);
        assert_eq!((&nodes, store.summary().index), (&model.nodes, 3 + model.events), "{line}");
    }
    assert_eq!(incremental.records(), unbounded.records());
    for name in ["a", "a!", "a0", "b"] {
        unbounded.run(&format!("DELETE /{name} recursive"));
    }
    assert_eq!(
        (unbounded.store().summary().bytes, unbounded.store().next_expiry_ns()),
        (0, Ok(None))
    );
}
