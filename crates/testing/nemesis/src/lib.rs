//! What `cargo xtask nemesis` shares with the benchmarks: a network with faults between members,
//! and clients on etcd's own library. `main.rs` describes the program.

mod go_clients;
mod link;

pub use go_clients::{GoCall, GoClients};
pub use link::{LinkQuality, SimulatedNetwork};
