//! Tests the profiles of waiting threads. The test runs in its own process, because it signals all
//! threads.

use std::sync::mpsc;
use std::thread::Builder;

use harness::{WAIT_MAX, eventually};
use parking_lot::Mutex;
use profile::{WaitFilter, WaitRecording};

/// Records profiles until one contains `expected`, and returns its text.
fn wait_for_profile_containing(filter: WaitFilter, expected: &str) -> String {
    eventually(WAIT_MAX, expected, || {
        let mut recording = WaitRecording::start().expect("the signal is valid");
        recording.collect().expect("Linux lists threads");
        let text = recording.finish(filter).text();
        if text.contains(expected) { Ok(text) } else { Err(text) }
    })
}

#[test]
fn waits_for_locks_are_distinguished_from_other_waits() {
    static LOCK: Mutex<()> = Mutex::new(());
    let _guard = LOCK.lock();
    let (_sender, receiver) = mpsc::channel::<()>();
    let thread_builder = |name: &str| Builder::new().name(name.to_owned());
    thread_builder("idle").spawn(move || receiver.recv()).expect("the thread starts");
    thread_builder("blocked").spawn(|| drop(LOCK.lock())).expect("the thread starts");
    wait_for_profile_containing(WaitFilter::All, "thread idle");
    let locks = wait_for_profile_containing(WaitFilter::Locks, "thread blocked");
    assert!(!locks.contains("thread idle"), "{locks}");
}
