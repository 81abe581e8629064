//! Tests that the counter passes the state machine conformance suite, and runs on three members.

mod cluster;

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use backend::{MemBackend, MemDisk};
use custom::Counter;
use machine::suite::{self, RecordingContext, Subject};
use machine::{BasicContext, StateMachine};
use units::{Entry, Index};

#[derive(Default)]
struct InMemory {
    disk: MemDisk,
    sum: Arc<AtomicI64>,
    context: RecordingContext,
}

impl Subject for InMemory {
    type Machine = Counter;
    type State = i64;

    fn create() -> Self {
        Self::default()
    }

    /// The first command adds 5, the second overflows, and the third is malformed.
    fn log() -> Vec<Entry> {
        let add = |number: i64| number.to_be_bytes().to_vec();
        suite::basic_log(
            [add(5), add(i64::MAX), b"one".to_vec()].into_iter().chain((-5..12).map(add)),
        )
    }

    fn open(&mut self) -> Counter {
        let engine = MemBackend::open(&self.disk).expect("the disk is free");
        Counter::open(Arc::new(engine), Arc::clone(&self.sum)).expect("no faults")
    }

    fn context(&self) -> &(dyn BasicContext + 'static) {
        &self.context
    }

    fn take_answers(&self) -> Vec<(u64, bytes::Bytes)> {
        self.context.answers.take()
    }

    fn state(&self) -> i64 {
        self.sum.load(Ordering::Acquire)
    }

    fn durable(&self) -> Index {
        self.context.durable.get()
    }

    fn unsynced(&self) -> usize {
        self.disk.unsynced()
    }

    fn crash(&mut self, machine: Counter, survivors: usize) {
        self.disk.crash(survivors);
        drop(machine);
    }
}

#[test]
fn the_counter_passes_the_suite() {
    suite::run::<InMemory>();
}

#[test]
fn a_malformed_command_and_an_overflow_are_refused_and_change_nothing() {
    let mut subject = InMemory::create();
    let mut counter = subject.open();
    let group = counter.apply(subject.context(), &InMemory::log()[..7], &mut Vec::new());
    counter.publish(subject.context(), group.expect("no faults")).expect("no faults");
    let answers = subject.context.answers.take();
    let lengths: Vec<usize> = answers.iter().map(|(_, answer)| answer.len()).collect();
    assert_eq!((lengths, subject.state()), (vec![8, 0, 0], 5));
}
