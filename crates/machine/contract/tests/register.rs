//! Runs the state machine conformance suite on `Register`, and checks that the suite catches broken
//! machines.

use std::panic::catch_unwind;
use std::sync::Arc;

use backend::{Backend, MemBackend, MemDisk};
use bytes::Bytes;
use machine::suite::{self, RecordingContext, Subject};
use machine::{BasicContext, Register};
use units::{Entry, Index};

/// An in-memory fixture with optional bugs. With `LOSES_ALL`, a crash also loses synced data. With
/// `REORDERS`, the responses of a group are reversed.
#[derive(Default)]
struct InMemory<const LOSES_ALL: bool, const REORDERS: bool> {
    disk: MemDisk,
    engine: Option<Arc<dyn Backend>>,
    context: RecordingContext,
}

impl<const LOSES_ALL: bool, const REORDERS: bool> Subject for InMemory<LOSES_ALL, REORDERS> {
    type Machine = Register;
    type State = Bytes;

    fn create() -> Self {
        Self::default()
    }

    fn log() -> Vec<Entry> {
        suite::basic_log((0..20).map(|number| vec![number; usize::from(number % 5)]))
    }

    fn open(&mut self) -> Register {
        let engine = MemBackend::open(&self.disk).expect("the disk is free");
        let engine: Arc<dyn Backend> = Arc::new(engine);
        self.engine = Some(Arc::clone(&engine));
        Register::open(engine).expect("no faults")
    }

    fn context(&self) -> &(dyn BasicContext + 'static) {
        &self.context
    }

    fn state(&self) -> Bytes {
        Register::read(&*self.engine.as_ref().expect("it is open").view()).expect("no faults")
    }

    fn take_answers(&self) -> Vec<(u64, Bytes)> {
        let mut responses = self.context.answers.take();
        if REORDERS {
            responses.reverse();
        }
        responses
    }

    fn durable(&self) -> Index {
        self.context.durable.get()
    }

    fn unsynced(&self) -> usize {
        self.disk.unsynced()
    }

    fn crash(&mut self, machine: Register, survivors: usize) {
        self.disk.crash(survivors);
        drop((machine, self.engine.take()));
        if LOSES_ALL {
            self.disk = MemDisk::new();
        }
    }
}

#[test]
fn the_register_passes_the_suite() {
    suite::run::<InMemory<false, false>>();
}

#[test]
fn a_machine_that_loses_durable_data_fails_the_suite() {
    assert!(catch_unwind(suite::run::<InMemory<true, false>>).is_err());
}

#[test]
fn a_machine_whose_responses_depend_on_grouping_fails_the_suite() {
    assert!(catch_unwind(suite::run::<InMemory<false, true>>).is_err());
}
