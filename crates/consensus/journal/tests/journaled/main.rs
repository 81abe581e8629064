//! Tests of whole clusters, over a journal with faults.

mod catching_up;
mod elections;
mod losses;
mod random;
mod world;
mod writes;
