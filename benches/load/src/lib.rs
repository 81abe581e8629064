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
//! shows the compiler which code is used most. [`counts`] counts the work of a request, [`threads`]
//! divides it among threads, and [`small`] measures clusters that are almost idle. [`section`]
//! writes results into the documentation. [`commands`] times the tools against etcd's, [`scaling`]
//! compares two sizes of the store, and [`apiserver`] measures a real kube-apiserver.
//!
//! ```text
//!   a benchmark ──► Runner ──► Report       turns and rounds; medians, ranges, ratios, targets
//!      ├──► Side ──► integration::Cluster   new members of a server
//!      ├──► closed, fill, watch, …          clients on `wire`: one thread and a few connections
//!      ├──► ordinary, paced                 clients on `tonic`
//!      └──► Usage                           /proc, before and after the measurement
//! ```
//!
//! # Invariants
//!
//! - The generator shares the machine with the servers, so reports contain its CPU time.
//!   The client `wire` uses one thread and a few microseconds for each request.
//!   The one on `tonic` costs as much as the client of an application.
//! - Each measurement has a start and an end. It counts the requests that end between the two, and
//!   the CPU time that the servers use between the two.
//! - A request that fails, or whose response lacks the expected keys, is counted as a failure. Its
//!   latency is not recorded. The report lists failures.
//! - The generator treats all servers alike.
//!
//! # Where to start
//!
//! [`checks`] is the shortest benchmark. Each one is a struct whose fields are its flags. Its `run`
//! returns an error if the benchmark cannot run, and lists failed measurements in the report. The
//! module `wire` explains how requests are sent at a low cost.

pub mod apiserver;
pub mod checks;
mod closed_loop;
pub mod commands;
mod contender;
pub mod counts;
pub mod failover;
mod fill;
pub mod growth;
mod histogram;
pub mod journal;
pub mod kubernetes;
mod lease;
mod maintenance;
pub mod matrix;
mod message;
mod metric;
mod mtls;
pub mod neighbours;
mod open_loop;
mod options;
mod outcome;
mod pace;
mod plan;
mod plot;
mod pool;
pub mod proxy;
mod report;
mod request;
pub mod rollback_audit;
mod runner;
pub mod scaling;
pub mod section;
mod setting;
mod shell;
pub mod single;
pub mod small;
pub mod snapshot;
pub mod targets;
pub mod threads;
mod tonic_client;
mod tool;
pub mod training;
mod usage;
mod users;
pub mod versus;
mod watch;
mod wire;

pub use wire::BenchError;
