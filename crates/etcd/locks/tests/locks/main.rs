//! Tests of locks and elections on an in-memory keyspace. A seed decides the order in which
//! sessions run, and how long each request takes.

mod driver;
mod election;
mod mutex;
mod store;

use driver::SeededExecutor;
use store::MemoryKeyspace;

/// The name of the lock or the election.
const NAME: &[u8] = b"a";

/// The number of seeds that each randomized test runs with.
const SEEDS: u64 = 300;

fn start(seed: u64) -> (SeededExecutor, MemoryKeyspace) {
    let driver = SeededExecutor::new(seed);
    let store = MemoryKeyspace::new(seed, driver.spawner());
    (driver, store)
}
