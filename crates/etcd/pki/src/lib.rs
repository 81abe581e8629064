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
//! - The serial numbers with which a machine logs in share a prefix, so one revocation covers all.
//! - A certificate is verified before it is handed out.
//!
//! # What it does not know
//!
//! Sockets, and which tokens and machines are valid. The crate `autopilot` decides that.
//!
//! # Where to start
//!
//! [`MachineDir`], then [`CaState`] and [`Keyring`].

pub mod bundle;
mod ca;
mod ca_state;
mod error;
mod files;
mod keyring;
mod machine;
mod proof;
mod token;

pub use ca::{
    BACKDATED, CertificateAuthority, CertificateSpec, CertificateUsage, LIFE_MAX, PrivateKey,
    USER_SERIAL_SUFFIX, issued_at, lifetime_of, new_user_serial,
};
pub use ca_state::{CaPair, CaState, RotationPhase};
pub use error::Error;
pub use files::{
    Variables, make_directory, read, read_password, read_valid_variables, read_variables, replace,
    write, write_variables,
};
pub use keyring::{
    CertificateProfile, IssuedCertificates, Keyring, MachineCredential, MachineKeys,
    MachinePublicKeys, SigningCas, is_external_ca,
};
pub use machine::{ClusterCache, MachineDir};
pub use proof::KeyProof;
pub use token::{JoinToken, hash, new_secret, serial_of, serial_prefix};
