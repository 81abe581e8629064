//! Finds the members of a cluster in DNS SRV records, under the names that etcd uses.
//!
//! A domain goes in, and URLs come out. The name servers are those of `/etc/resolv.conf`, or the
//! one in the variable `ETCDD_DNS_SERVER`. Lookups block. This crate does not resolve the hosts in
//! the records.
//!
//! # Where to start
//!
//! [`Domain::urls`].

mod domain;
mod resolver;
mod reverse;

pub use domain::{Domain, Service, WeightedUrl};
pub use resolver::{LookupError, ServerFailure};
pub use reverse::reverse_names;
