//! The PKI of an autopilot cluster: its two CAs, its join tokens, and each machine's certificate
//! files.
//!
//! ```text
//!   client CA ──► each member's server certificate, `root`, and other users
//!   peer CA ────► each member's peer certificate; a join token pins this CA's key
//! ```
//!
//! # Invariants
//!
//! - A certificate's private key is generated where it is used, and is never sent.
//! - Files are written atomically, and only their owner can read them.
//! - A machine's peer certificates, and its client certificates for the `root` user, share a serial
//!   number prefix, so one revocation covers them all.
//! - A newly signed certificate is verified before it is returned.
//!
//! # Scope
//!
//! This crate does no networking, and does not know which tokens and machines are valid. The
//! `autopilot` crate decides that.
//!
//! # Where to start
//!
//! Start with [`MachineDir`], then read [`CaState`] and [`Keyring`].

pub mod bundle;
mod ca;
mod ca_state;
mod environment;
mod error;
mod files;
mod keyring;
mod machine;
mod proof;
mod token;

pub use ca::{
    BACKDATE_BY, CertificateAuthority, CertificateSpec, CertificateUsage, LIFETIME_MAX, PrivateKey,
    USER_SERIAL_SUFFIX, issued_at, lifetime_of, new_user_serial,
};
pub use ca_state::{CaPair, CaState, RotationPhase};
pub use environment::{Variables, read_systemd_variables, read_variables, write_variables};
pub use error::Error;
pub use files::{make_directory, read, read_password, replace, write};
pub use keyring::{
    CertificateProfile, IssuedCertificates, Keyring, MachineCredential, MachineKeys,
    MachinePublicKeys, SigningCas, is_external_ca,
};
pub use machine::{ClusterCache, MachineDir};
pub use proof::KeyProof;
pub use token::{JoinToken, hash, new_secret, serial_of, serial_prefix};
