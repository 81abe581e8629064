//! Tests of the client against scripted mock members.
//!
//! [`member::MockMember`] is a gRPC server on its own socket. Each test scripts its responses, and
//! can shut it down at any time.

mod auth;
mod calls;
mod connections;
mod in_process;
mod leases;
mod locks;
mod member;
mod remote;
mod watches;
