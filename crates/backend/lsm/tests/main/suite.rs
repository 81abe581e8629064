//! Runs the contract's suite with limits so small that files are constantly written and merged.

use std::path::Path;

use backend::{Backend, Fault};

use crate::open_small;

struct LsmSubject(home::testing::Subject);

impl backend::suite::Subject for LsmSubject {
    fn open(&self) -> Result<Box<dyn Backend>, Fault> {
        self.0.open()
    }

    /// An engine does not sync when it is dropped, so this has the effect of a crash. The module
    /// `crashes` kills a process.
    fn crash(&self, engine: Box<dyn Backend>) {
        drop(engine);
    }

    fn directory(&self) -> Option<&Path> {
        self.0.directory()
    }
}

backend::suite!(LsmSubject(home::testing::Subject::new(open_small)));
backend::returns_space!(LsmSubject(home::testing::Subject::new(open_small)));
