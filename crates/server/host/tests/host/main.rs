//! Tests of whole members in one process, with in-memory logs, engines and network.

mod cluster;
mod compaction;
mod elections;
mod failover;
mod faults;
mod full_disks;
mod journaled;
mod leases;
mod levels;
mod members;
mod mixed_cluster;
mod non_members;
mod recovery;
mod repair;
mod small_disk;
mod snapshots;
mod stall;
mod watching;
mod writes;
