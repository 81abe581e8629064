//! A load generator for servers with etcd's gRPC API, and comparisons of such servers.
//!
//! The input is a list of endpoints, a load (puts, gets, pages, watchers, …) and a number of
//! clients. The output is throughput, latencies, and the CPU time, memory and disk space that the
//! servers' processes use, as the kernel counts them. [`versus`] starts different servers in turn
//! and compares them. [`matrix`] compares one server with different parts. [`kubernetes`] runs the
//! load of a Kubernetes control plane for a long time and checks the results. [`failover`]
//! measures the pause and the errors that clients see when the leader is lost. [`targets`]
//! compares two servers with the project's goals for speed. [`neighbours`] measures how much greedy
//! clients delay a quiet one. [`journal`] compares etcdd on PostgreSQL with kine. [`training`]
//! shows the compiler which code is used most.
//!
//! ```text
//!   versus ──► integration::Cluster     new members for every stage of every round
//!      ├─────► run, fill, watch, …      clients and their requests
//!      │          ├──► Pool ──► wire    a few connections and one thread for all clients
//!      │          └──► Usage            /proc, before and after the measurement
//!      └─────► Recorder ──► Report      medians as a table, JSON and plots, after every step
//!
//!   matrix ──► versus, one combination of parts at a time ──► cells, table, page
//!
//!   kubernetes ──► all clusters at the same time ──► samples, Report, plot
//!
//!   failover ──► a new cluster and a fault in every round ──► table, JSON, plot
//!
//!   targets ──► four clusters for each server, two for the floor ──► ordinary, paced ──► table
//!
//!   neighbours ──► a new cluster for each kind ──► greedy (wire), quiet (paced) ──► table
//!
//!   journal ──► one PostgreSQL; kine, then etcdd ──► ordinary, paced, its counters ──► table
//! ```
//!
//! # Invariants
//!
//! - The generator shares the machine with the servers, so reports contain its CPU time.
//!   [`Generator::Wire`] uses one thread and a few microseconds for each request.
//!   [`Generator::Tonic`] costs as much as the client of an application.
//! - Each measurement has a start and an end. It counts the requests that end between the two, and
//!   the CPU time that the servers use between the two.
//! - A request that fails, or whose response lacks the expected keys, is counted as a failure. Its
//!   latency is not recorded. The report lists failures.
//! - The generator treats all servers alike.
//!
//! # Where to start
//!
//! [`Load`], then [`run`]. The module `wire` explains how requests are sent at a low cost.

pub mod checks;
mod closed;
pub mod failover;
mod fill;
pub mod growth;
mod histogram;
pub mod journal;
pub mod kubernetes;
mod lease;
mod link;
pub mod matrix;
mod measure;
mod message;
pub mod neighbours;
mod ordinary;
mod outcome;
mod pace;
mod paced;
mod plan;
mod plot;
mod pool;
pub mod proxy;
mod recorder;
mod report;
mod request;
pub mod snapshot;
pub mod targets;
pub mod training;
mod upkeep;
mod usage;
mod users;
pub mod versus;
mod watch;
mod wire;

pub use closed::{Amount, run};
pub use fill::fill;
pub use histogram::Histogram;
pub use lease::keep_alives;
pub use link::{Link, Weather};
pub use measure::Measure;
pub use outcome::Outcome;
pub use plan::{Generator, Plan, Trial};
pub use pool::Pool;
pub use recorder::Recorder;
pub use report::{Report, Sample};
pub use request::Load;
pub use upkeep::{Phase, Steady, Upkeep, upkeep};
pub use usage::Usage;
pub use watch::{Watching, watch};
pub use wire::Broken;
