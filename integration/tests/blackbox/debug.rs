//! Tests the debug endpoints: pprof profiles, read with Go's `pprof` tool; heap metrics; and the
//! call traces at `/debug/requests` and `/debug/events`.

use std::fs;
use std::io::Write;
use std::process::Command;

use harness::installed;
use integration::{Cluster, Load, WAIT_MAX, eventually, succeed};

use crate::gateway::connect;
use crate::paths::{request, send};

/// Returns the functions in a profile, as `go tool pprof -top` prints them.
fn pprof_top(cluster: &Cluster, profile: &str) -> String {
    let url = format!("{}/debug/pprof/{profile}", cluster.members[0].client_url);
    let mut pprof = Command::new(installed("bin/pprof"));
    pprof.env("PPROF_TMPDIR", cluster.path());
    succeed(pprof.args(["-top", "-timeout=120", "-nodefraction=0", &url]))
}

/// Polls an HTTP endpoint until its response contains `text`, and returns that response.
fn wait_for_body(url: &str, path: &str, text: &str) -> String {
    eventually(WAIT_MAX, text, || {
        let body = send(url, "GET", path, "");
        if body.contains(text) { Ok(body) } else { Err(body) }
    })
}

/// Returns the value of a metric on the first member. `name` must include the labels, if there are
/// any.
pub(crate) fn metric(cluster: &Cluster, name: &str) -> f64 {
    let (_, body) = cluster.members[0].client().http_get("metrics").expect("the member serves");
    let value = body.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    value.and_then(|value| value.parse().ok()).expect(name)
}

#[test]
fn pprof_reads_profiles_of_a_working_member() {
    let cluster = Cluster::start_with(1, &["--enable-pprof"]);
    let url = &cluster.members[0].client_url;
    let load = Load::start("load", cluster.endpoints(), 2);
    load.wait_for_more(1);
    eventually(WAIT_MAX, "a sample in the API", || {
        let cpu = pprof_top(&cluster, "profile?seconds=1");
        if cpu.contains("Type: cpu") && cpu.contains("api::") { Ok(()) } else { Err(cpu) }
    });
    load.wait_for_more(1);
    load.finish();

    // The heap profiler samples each of these values with a probability of 86%.
    for number in 0..10 {
        cluster.client().put(&number.to_string(), &"x".repeat(1 << 20)).expect("it is written");
    }
    for (profile, kind) in [("heap", "Type: inuse_space"), ("allocs", "Type: alloc_space")] {
        let heap = pprof_top(&cluster, profile);
        assert!(heap.contains(kind) && heap.contains("mvcc::"), "{heap}");
    }
    wait_for_body(url, "/debug/pprof/", "href=\"heap");
    wait_for_body(url, "/debug/pprof/cmdline", "\0--enable-pprof");
    wait_for_body(url, "/debug/pprof/heap?seconds=1", "400 Bad Request");
    wait_for_body(url, "/debug/pprof/other", "Unknown profile");
    wait_for_body(url, "/debug/requests", "404 Not Found");

    // A running CPU profile blocks other CPU profiles until its client disconnects.
    let short = "/debug/pprof/profile?seconds=1&debug=1";
    let endless = request("GET", &format!("/debug/pprof/profile?seconds={}", u64::MAX), "");
    let recording = eventually(WAIT_MAX, "a refusal", || {
        let mut recording = connect(url);
        recording.write_all(endless.as_bytes()).expect("it is sent");
        wait_for_body(url, "/health", "true");
        let response = send(url, "GET", short, "");
        if response.contains("cpu profiling already in use") {
            Ok(recording)
        } else {
            Err(response)
        }
    });
    drop(recording);
    wait_for_body(url, short, "200 OK");
}

#[test]
fn pprof_reads_profiles_of_threads() {
    let mut cluster = Cluster::start_with(1, &["--enable-pprof"]);
    for (profile, texts) in [
        ("goroutine", ["Type: goroutine", "thread clients-0", "backend_lsm::"]),
        ("threadcreate", ["Type: threadcreate", "thread clients-0", "thread etcdd"]),
        ("block", ["Type: delay", "thread clients-0", "epoll_"]),
    ] {
        eventually(WAIT_MAX, profile, || {
            let report = pprof_top(&cluster, profile);
            if texts.iter().all(|text| report.contains(text)) { Ok(()) } else { Err(report) }
        });
    }
    let locks = pprof_top(&cluster, "mutex");
    assert!(locks.contains("Type: delay") && !locks.contains("epoll_"), "{locks}");
    cluster.client().put("key", "value").expect("the interrupted threads continue");

    let start = entry_point(cluster.members[0].process().pid());
    let url = &cluster.members[0].client_url;
    let named = format!(": 1\n{start:#x} _start\n");
    wait_for_body(url, "/debug/pprof/symbol", "num_symbols: 1");
    let symbols = |list: &str| send(url, "POST", "/debug/pprof/symbol", list);
    assert!(symbols(&format!("0+x+{start:#x}+{}", usize::MAX)).ends_with(&named));
    assert!(symbols(&"1+".repeat(20_000)).contains("400 Bad Request"));
    wait_for_body(url, "/debug/pprof/trace", "501 Not Implemented");
}

/// Returns the address of a process's entry point.
fn entry_point(pid: u32) -> usize {
    const AT_ENTRY: usize = 9;
    let bytes = fs::read(format!("/proc/{pid}/auxv")).expect("the member runs");
    let words: Vec<usize> = bytes.as_chunks().0.iter().copied().map(usize::from_ne_bytes).collect();
    words.chunks(2).find(|pair| pair[0] == AT_ENTRY).expect("the kernel passes it")[1]
}

#[test]
fn heap_metrics_grow_with_the_data() {
    let cluster = Cluster::start(1);
    let read = || {
        ["alloc_bytes", "alloc_bytes_total", "sys_bytes"]
            .map(|name| metric(&cluster, &format!("go_memstats_{name}")) / 1e6)
    };
    let before = read();
    // The in-memory ring buffer of recent changes retains these values.
    for _ in 0..8 {
        cluster.client().put("key", &"x".repeat(1_000_000)).expect("it is written");
    }
    let after = read();
    let [live, all, system] = [0, 1, 2].map(|index| after[index] - before[index]);
    assert!(live > 7.0 && all > live + 7.0 && system > 7.0, "{before:?}, {after:?}");
}

#[test]
fn the_debug_log_level_shows_active_recent_and_failed_calls() {
    let cluster = Cluster::start_with(1, &["--log-level=debug"]);
    let url = &cluster.members[0].client_url;
    cluster.client().put("", "value").expect_err("the key is missing");
    for _ in 0..12 {
        cluster.client().put("secret", "value").expect("it is written");
    }
    let mut watching = connect(url);
    let watch = request("POST", "/v3/watch", r#"{"create_request":{"key":"YQ=="}}"#);
    watching.write_all(watch.as_bytes()).expect("it is sent");
    let requests = wait_for_body(url, "/debug/requests", "Watch/Watch<td>active<td>1<");
    assert_eq!(requests.matches("KV/Put<td>OK").count(), 10, "{requests}");
    assert!(!requests.contains("secret"), "{requests}");
    drop(watching);
    wait_for_body(url, "/debug/requests", "Active calls: 0");
    let events = wait_for_body(url, "/debug/events", "KV/Put<td>InvalidArgument");
    assert!(!events.contains("<td>OK"), "{events}");
    wait_for_body(url, "/debug/pprof/", "200 OK");
}
