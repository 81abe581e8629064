//! Tests the profiles of waiting threads. The test runs in its own process, because it signals all
//! threads.

#![cfg(target_os = "linux")]

use std::sync::mpsc;
use std::thread::Builder;

use harness::{WAIT_MAX, eventually};
use parking_lot::Mutex;
use profile::{WaitRecording, Waits};

/// Records profiles until one contains `expected`, and returns its text.
fn profile_with(filter: Waits, expected: &str) -> String {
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
    let _held = LOCK.lock();
    let (_sender, receiver) = mpsc::channel::<()>();
    let named = |name: &str| Builder::new().name(name.to_owned());
    named("idle").spawn(move || receiver.recv()).expect("the thread starts");
    named("blocked").spawn(|| drop(LOCK.lock())).expect("the thread starts");
    profile_with(Waits::All, "thread idle");
    let locks = profile_with(Waits::Locks, "thread blocked");
    assert!(!locks.contains("thread idle"), "{locks}");
}
