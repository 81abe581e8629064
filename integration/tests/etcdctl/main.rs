//! Compares our `etcdctl` with etcd's `etcdctl` 3.5.1. Each talks to its own etcd 3.5.1 server.
//!
//! Both binaries run the same commands in the same order, so they must print the same output. IDs
//! and times always differ, so they are first replaced with placeholders. Where the output of 3.7
//! differs from that of 3.5, the unit tests of the printers check it.

mod checks;
mod cluster;
mod keys;
mod leases;
mod locks;
mod migrate;
mod mirrors;
mod offline;
mod pair;
mod process;
mod secured;
mod txns;
mod usage;
mod users;
mod v2;
mod watches;
mod yaml;
