//! The certificate authorities of a cluster, its tokens, and the files of a machine.
//!
//! ```text
//!   the clients' authority ──► each member's server certificate, `root`, and other users
//!   the peers' authority ────► each member's peer certificate; a Token names its key
//! ```
//!
//! # Invariants
//!
//! - The key of a certificate is made where it is used, and is never sent.
//! - A file appears whole or not at all, and only its owner can read it.
//! - The certificates with which a machine logs in keep one serial number when they are renewed. So
//!   one revocation ends all of them.
//!
//! # What it does not know
//!
//! Sockets, and which tokens and machines are valid. The crate `autopilot` decides that.
//!
//! # Where to start
//!
//! [`MachineDir`], then [`Authority`].

mod authority;
mod error;
mod files;
mod machine;
mod token;

pub use authority::{Authority, Key, Purpose, Subject};
pub use error::Error;
pub use files::{Variables, make_directory, read, read_variables, write, write_variables};
pub use machine::{Authorities, Credential, Issued, MachineDir, MachineKeys, PublicKeys};
pub use token::{Token, hash, new_secret, serial_of};
