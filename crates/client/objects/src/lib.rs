//! Renders protobuf-encoded Kubernetes objects as YAML, like `kubectl get -o yaml`.
//!
//! ```text
//!   k8s\0, envelope, protobuf ──► fields, named by fields.txt ──► tree ──► lines of YAML
//! ```
//!
//! The field names and types come from a text file, so no generated code is needed.
//!
//! # Invariants
//!
//! - A field that is missing from `fields.txt`, or that does not match its declared type, is shown
//!   by its number. The only fields left out are the empty ones that `kubectl` omits.
//! - Every string round-trips through a YAML parser. The output has no control characters other
//!   than newlines.
//! - No input causes a panic, and the nesting depth is limited.
//!
//! # Scope
//!
//! This crate does not talk to etcd, decrypt encrypted values, or handle objects that Kubernetes
//! stores as JSON.
//!
//! # Where to start
//!
//! [`to_yaml`], then `fields.txt`.

mod decode;
mod schema;
mod yaml;

#[cfg(test)]
mod tests;

pub use self::decode::to_yaml;
pub use self::yaml::scalar;
