//! Tests the API through gRPC and HTTP, against a complete in-process member.

mod cluster;
mod endpoints;
mod gateway;
mod keys;
mod leases;
mod limits;
mod locks;
mod maintenance;
mod memory;
mod migrate;
mod test_member;
mod users;
mod v2;
mod watching;
