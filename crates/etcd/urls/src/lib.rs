//! Parses and formats member URLs and client endpoints exactly as etcd does.
//!
//! The input comes from flags, requests and responses. [`Urls`] holds the URLs that a member
//! listens on or advertises. An [`EndpointTarget`] is the server that a client endpoint refers to.
//! [`ids`] computes member and cluster IDs from peer URLs.
//!
//! Error messages for member URLs match etcd's. This crate resolves no names and opens no
//! connections.
//!
//! # Where to start
//!
//! [`Urls::parse`] and [`parse_cluster`].

mod components;
mod endpoint;
pub mod ids;
mod members;

#[cfg(test)]
mod tests;

pub use self::components::host_of;
pub use self::endpoint::EndpointTarget;
pub use self::members::{BadUrl, Scheme, Url, Urls, parse_cluster};
