//! The code that `cargo xtask nemesis`, the fault injection tool, shares with the benchmarks: a
//! simulated network with packet loss and delay between members, and a workload that uses etcd's Go
//! client. `main.rs` describes the tool itself.

mod go_clients;
mod link;

pub use go_clients::{GoCall, GoClients};
pub use link::{LinkQuality, SimulatedNetwork};
