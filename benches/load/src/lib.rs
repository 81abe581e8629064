//! A load generator and benchmark suite for servers that implement etcd's gRPC API.
//!
//! Given a list of endpoints, a workload (puts, gets, paged lists, watches, …) and a number of
//! clients, the generator reports throughput and latency. It also reports the CPU time, memory and
//! disk space of the server processes, as the kernel counts them.
//!
//! Each public module implements one or two subcommands of `etcdd-load`. The main ones are:
//!
//! - [`rates`] measures three members from idle to saturation.
//! - [`versus`] runs the same workloads against several servers, one at a time.
//! - [`targets`] checks a server against the project's performance targets.
//! - [`matrix`] compares etcdd's pluggable components, such as its storage engines.
//! - [`kubernetes`] runs a Kubernetes control plane workload for a long time, and verifies the
//!   results. [`apiserver`] measures a real kube-apiserver.
//! - [`failover`] measures the pause and the errors that clients see when the leader fails.
//! - [`neighbours`] measures how much greedy clients delay a light one.
//! - [`journal`] compares etcdd on PostgreSQL with kine.
//! - [`counts`] counts the instructions, allocations and system calls per request, and [`threads`]
//!   breaks CPU time down by thread.
//! - [`small`] measures the resource usage of nearly idle clusters.
//! - [`commands`] times our command-line tools against etcd's, and [`scaling`] compares two store
//!   sizes.
//! - [`training`] runs the workload for profile-guided optimization.
//! - [`section`] writes benchmark results into the documentation.
//!
//! ```text
//!   a benchmark ──► Runner ──► Report            rounds; medians, ranges, ratios, targets
//!      ├──► Contender ──► integration::Cluster   starts a new cluster of one server
//!      ├──► closed_loop, fill, watch, …          clients on `wire`: one thread, few connections
//!      ├──► tonic_client, open_loop              clients on `tonic`
//!      └──► Usage                                reads /proc before and after the measurement
//! ```
//!
//! # Invariants
//!
//! - The generator shares the machine with the servers, so reports include its CPU time. The `wire`
//!   client uses one thread and a few microseconds per request. The `tonic` client costs as much as
//!   an application's client.
//! - Each measurement has a time window. It counts the requests that complete in this window, and
//!   the CPU time that the servers use in it.
//! - A request that fails, or whose response lacks the expected keys, counts as a failure, and the
//!   report lists it. Most workloads do not record its latency, but `open_loop` does.
//! - The generator treats all servers alike.
//!
//! # Where to start
//!
//! [`checks`] is the shortest benchmark. Each benchmark is a struct whose fields are its flags. Its
//! `run` method returns an error if the benchmark cannot run at all, and lists failed measurements
//! in the report. The `wire` module explains how requests are sent cheaply.

pub mod apiserver;
pub mod checks;
mod closed_loop;
pub mod commands;
mod contender;
pub mod counts;
mod device;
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
pub mod rates;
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
