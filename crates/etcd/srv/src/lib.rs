//! DNS discovery: finds a cluster's members in SRV records, under the same names that etcd uses.
//!
//! The input is a domain, and the output is a list of URLs. The name servers come from
//! `/etc/resolv.conf`, unless the `ETCDD_DNS_SERVER` environment variable is set to a server's
//! address. Lookups are blocking. This crate does not resolve the host names in the records.
//!
//! # Where to start
//!
//! [`Domain::urls`].

mod domain;
mod resolver;
mod reverse;

pub use domain::{DiscoveryError, Domain, Service, WeightedUrl, has_records};
pub use resolver::{LookupError, ServerFailure};
pub use reverse::reverse_names;
