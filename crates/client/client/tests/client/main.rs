//! Tests of the client against scripted members.
//!
//! [`member::Member`] is a server on a socket of its own. The test decides what it answers, and can
//! shut it down at any time.

mod auth;
mod calls;
mod connections;
mod in_process;
mod leases;
mod locks;
mod member;
mod remote;
mod watches;
