//! Runs the conformance suite with limits so small that the engine constantly flushes and merges.

use std::path::Path;

use backend::{Backend, Fault};

use crate::open_small;

struct LsmSubject(home::testing::Subject);

impl backend::suite::Subject for LsmSubject {
    fn open(&self) -> Result<Box<dyn Backend>, Fault> {
        self.0.open()
    }

    /// Dropping the engine does not sync it, so this is equivalent to a crash. The `crashes` module
    /// kills a real process.
    fn crash(&self, engine: Box<dyn Backend>) {
        drop(engine);
    }

    fn directory(&self) -> Option<&Path> {
        self.0.directory()
    }
}

backend::suite!(LsmSubject(home::testing::Subject::new(open_small)));
backend::returns_space!(LsmSubject(home::testing::Subject::new(open_small)));
