//! Scripted requests, checked against the responses of etcd 3.4.

use alloc::format;

use super::fixture::TestStore;
use crate::{Action, DEPTH_MAX, Method, Node, Path, Request, Scope, load};

#[test]
fn set_resets_the_created_index_and_update_keeps_it() {
    TestStore::new().script(
        "GET / => /:0:0
         PUT /a/b value=1 => set /a/b=1:4:4
         PUT /a/b value=2 => set /a/b=2:5:5 was /a/b=1:4:4
         PUT /a/b value=3 prevExist=true => update /a/b=3:5:6 was /a/b=2:5:5
         PUT /a/b prevExist=false => 105 (/a/b) at 6
         PUT /x/y prevExist=true => 100 (/x) at 6
         PUT /a/b/c value=1 => 104 (/a/b) at 6
         PUT /a dir => 102 (/a) at 6
         PUT /a value=1 prevExist=true => 102 (/a) at 6
         PUT /a/.. value=1 => 107 (/) at 6
         PUT /a dir prevExist=true expiry=9 => update /a/:4:7~9 was /a/:4:4
         GET //a/./ => /a/:4:4~9 [/a/b=3:5:6]
         DELETE /a => 102 (/a) at 7
         DELETE /a dir => 108 (/a) at 7
         DELETE / recursive => 107 (/) at 7
         DELETE /a recursive => delete /a/:4:8 was /a/:4:4~9
         GET /a/b => 100 (/a) at 8",
    );
}

#[test]
fn a_failed_comparison_reports_each_mismatch() {
    let mut world = TestStore::new();
    world.script("PUT /d/k value=v => set /d/k=v:4:4");
    for method in ["PUT", "DELETE"] {
        world.script(&format!(
            "{method} /d/k prevValue=w => 101 ([w != v]) at 4
             {method} /d/k prevIndex=1 => 101 ([1 != 4]) at 4
             {method} /d/k prevValue=v prevIndex=1 => 101 ([1 != 4]) at 4
             {method} /d/k prevValue=w prevIndex=4 => 101 ([w != v]) at 4
             {method} /d/k prevValue=w prevIndex=1 => 101 ([w != v] [1 != 4]) at 4
             {method} /d/none prevValue=v => 100 (/d/none) at 4
             {method} /d prevIndex=4 => 102 (/d) at 4"
        ));
    }
    world.script(
        "PUT /d/k value=w prevValue=v prevIndex=4 => compareAndSwap /d/k=w:4:5 was /d/k=v:4:4
         DELETE /d/k prevIndex=5 => compareAndDelete /d/k:4:6 was /d/k=w:4:5",
    );
    let counters = world.store().counters().clone();
    for action in [Action::CompareAndSwap, Action::CompareAndDelete] {
        assert_eq!((counters.succeeded(action), counters.failed(action)), (1, 7));
    }
}

#[test]
fn listings_are_sorted_and_omit_hidden_nodes() {
    TestStore::new().script(
        "POST /q value=a => create /q/00000000000000000004=a:4:4
         POST /q value=b => create /q/00000000000000000005=b:5:5
         GET /q => /q/:4:4 [/q/00000000000000000004=a:4:4 /q/00000000000000000005=b:5:5]
         DELETE /q recursive => delete /q/:4:6 was /q/:4:4
         PUT /a/b value=1 => set /a/b=1:7:7
         PUT /a! value=2 => set /a!=2:8:8
         PUT /a0 value=3 => set /a0=3:9:9
         PUT /_h/k value=4 => set /_h/k=4:10:10
         GET / => /:0:0 [/a/:7:7 /a!=2:8:8 /a0=3:9:9]
         GET / recursive => /:0:0 [/a/:7:7 [/a/b=1:7:7] /a!=2:8:8 /a0=3:9:9]
         GET /_h => /_h/:10:10 [/_h/k=4:10:10]",
    );
}

#[test]
fn a_watch_gets_an_expiry_but_no_refresh() {
    let mut world = TestStore::new();
    world.script("PUT /k value=v expiry=20 => set /k=v:4:4~20");
    let mut watch = world.watch("/k", Scope::Node, 0);
    world.script(
        "PUT /k refresh prevExist=true expiry=30 => update /k=v:4:5~30 was /k=v:4:4~20
         PUT /none refresh expiry=30 => 100 (/none) at 5
         SYNC 29 => nothing",
    );
    assert_eq!(world.poll(&mut watch), "nothing");
    assert_eq!(world.store().next_expiry_ns(), Ok(Some(30)));
    world.run("SYNC 30");
    assert_eq!(world.poll(&mut watch), "expire /k:4:6 was /k=v:4:5~30");
    assert_eq!(world.store().next_expiry_ns(), Ok(None));
}

#[test]
fn a_watch_gets_the_removal_of_a_parent_but_no_hidden_node() {
    let mut world = TestStore::new();
    world.run("PUT /a/b value=1");
    let mut child = world.watch("/a/b", Scope::Node, 0);
    let mut directory = world.watch("/a", Scope::Node, 0);
    let mut tree = world.watch("/", Scope::Tree, 0);
    let mut neighbour = world.watch("/ab", Scope::Tree, 0);
    world.run("PUT /a/_h/k value=2");
    world.run("PUT /a/c value=3");
    world.run("DELETE /a recursive");
    assert_eq!(world.poll(&mut tree), "set /a/c=3:6:6");
    for watch in [&mut child, &mut directory, &mut tree] {
        assert_eq!(world.poll(watch), "delete /a/:4:7 was /a/:4:4");
    }
    assert_eq!(world.poll(&mut neighbour), "nothing");
}

#[test]
fn the_history_is_limited_in_events_and_in_bytes() {
    let mut world = TestStore::new();
    for _ in 0..1001 {
        world.run("PUT /k value=v");
    }
    let cleared = "401 (the requested history has been cleared [5/4]) at 1004";
    assert_eq!(world.poll(&mut world.watch("/k", Scope::Node, 4)), cleared);
    assert_eq!(world.poll(&mut world.watch("/k", Scope::Node, 5)), "set /k=v:5:5 was /k=v:4:4");
    for key in ["a", "b"] {
        world.run(&format!("PUT /{key} value={}", "v".repeat(600_000)));
    }
    assert!(world.poll(&mut world.watch("/a", Scope::Node, 1005)).starts_with("401"));
    assert!(world.poll(&mut world.watch("/b", Scope::Node, 1006)).starts_with("set"));
    assert!(world.run("GET /").starts_with("300 (the listing is too large"));
}

#[test]
fn keys_may_be_long_but_not_too_deep() {
    let mut world = TestStore::new();
    assert!(world.run(&format!("PUT {}", "/d".repeat(DEPTH_MAX + 1))).starts_with("209"));
    let long = "k".repeat(70_000);
    for end in ["b", "a/c"] {
        assert!(world.run(&format!("PUT /{long}{end} expiry=5")).starts_with("set"));
    }
    assert!(world.records().iter().all(|(key, _)| key.len() <= backend::KEY_BYTES_MAX));
    assert_eq!(world.run("GET /").replace(&long, ""), "/:0:0 [/a/:5:5 /b=:4:4~5]");
    world.run("SYNC 5");
    assert_eq!(world.run("GET / recursive").replace(&long, ""), "/:0:0 [/a/:5:5]");
}

#[test]
fn key_paths_cannot_reach_the_auth_subtree() {
    let mut world = TestStore::new();
    let mut watch = world.watch("/", Scope::Tree, 0);
    let mut enable = Request::new(Method::Put, &Path::auth(b"/enabled"));
    enable.value = "true".into();
    world.apply(&enable).expect("it is set");
    assert_eq!(world.store().is_auth_enabled(), Ok(true));
    assert_eq!(world.poll(&mut watch), "nothing");
    world.script("GET /../2/enabled => 100 (/2) at 4\nGET / recursive => /:0:0");
    assert_eq!(Path::stored(b"/1/../0/version"), None);
}

#[test]
fn a_sync_without_ttls_leaves_the_table_empty() {
    let mut world = TestStore::new();
    world.run("SYNC 9");
    assert!(world.records().is_empty());
}

#[test]
fn an_import_gives_the_same_table_from_any_log_position() {
    let mut early = TestStore::new();
    let mut late = TestStore::new();
    early.run("PUT /gone value=1 after=3");
    early.run("DELETE /gone after=4");
    assert!(early.records().is_empty());
    early.run("PUT /k value=v after=7");
    let nodes = [Node::file(&Path::key(b"/k"), "v".into(), 8)];
    load(&mut late.tables, &nodes, 8);
    assert_eq!(early.records(), late.records());
    // Member restarts have pushed the last client write out of this member's history, so it passes
    // a later index.
    let mut latest = TestStore::new();
    load(&mut latest.tables, &nodes, 5_000);
    assert_eq!(early.records(), latest.records());
    assert!(late.poll(&mut late.watch("/k", Scope::Node, 11)).starts_with("401"));
    late.script("PUT /k value=w prevIndex=8 => compareAndSwap /k=w:8:2000001 was /k=v:8:8");
}
