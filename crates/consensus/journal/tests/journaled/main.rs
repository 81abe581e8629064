//! Tests of whole simulated clusters, over an in-memory journal with fault injection.

mod catching_up;
mod elections;
mod losses;
mod random;
mod world;
mod writes;
