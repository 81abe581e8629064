//! Shows the binary objects of Kubernetes as YAML, like `kubectl get -o yaml`.
//!
//! ```text
//!   k8s\0, envelope, protobuf ──► fields, named by fields.txt ──► tree ──► lines of YAML
//! ```
//!
//! The fields are in a text table, because that needs no generated code.
//!
//! # Invariants
//!
//! - A field that the table lacks, or that does not fit its type, is shown by its number. Only
//!   the empty fields that `kubectl` omits are left out.
//! - A YAML parser reads each string as the same string. The output has no control characters
//!   other than the ends of lines.
//! - No value causes a panic, and the depth of messages is limited.
//!
//! # What it does not know
//!
//! etcd, the keys of encrypted values, and the objects that Kubernetes stores as JSON.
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
