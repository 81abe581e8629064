//! TLS for servers and clients, with certificate files that can be replaced at runtime.
//!
//! ```text
//!   flags ──► Settings ─┬─► Acceptor ──► config(), each handshake ─► a connection of a client
//!   files ──────────────┴─► Connector ─► config(), each handshake ─► a connection to a server
//! ```
//!
//! [`Settings`] holds the paths of the certificates, keys, trusted CAs and certificate revocation
//! lists (CRLs), and the values of etcd's flags that restrict which certificates are accepted. This
//! crate builds `rustls` configurations from those settings. TCP and Unix sockets use them through
//! [`Acceptor::accept`] and [`Connector::connect`]. QUIC gets them from [`Acceptor::handshake`] and
//! [`Connector::handshake`].
//!
//! A [`Connector`] also opens plaintext connections, so an application dials all its servers in the
//! same way: over TCP to the first address that accepts the connection, or over a Unix socket.
//!
//! # Invariants
//!
//! - Each handshake uses the current contents of the files. If they are invalid, the error is
//!   logged once, and the last valid contents stay in use.
//! - A guarded connection is closed when valid files revoke the remote side's certificate, or no
//!   longer have its CA. It stays open when the certificate expires.
//! - Certificates are verified for every connection. Session resumption is disabled, because the
//!   certificate of an earlier connection may no longer be accepted.
//! - The handshake runs all certificate checks: issuer, validity period, key usage, revocation and
//!   allowed names. A transport therefore cannot forget one. The exception is [`check_address`],
//!   which needs the client's IP address.
//! - A certificate is valid if and only if it is valid for etcd, which follows the rules of Go's
//!   `crypto/x509` (see the `x509` module). [`Handshake::refused`] reports which certificate was
//!   rejected, and why. The remote side receives the same TLS alert that etcd would send.
//! - AWS-LC is the only crypto library.
//!
//! # Out of scope
//!
//! This crate knows nothing about cluster members or HTTP APIs. Like `rustls`, it does not support
//! TLS versions before 1.2, or cipher suites that use CBC or RC4 or lack forward secrecy.
//!
//! # Where to start
//!
//! [`Settings`], then [`Acceptor`] and [`Connector`].

mod acceptor;
mod address;
#[cfg(feature = "authority")]
pub mod authority;
mod close_approval;
mod connect_error;
mod connector;
mod error;
mod expiry;
mod files;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod go_messages;
pub mod http1;
mod names;
mod p521;
mod parsed;
mod protocol;
mod proxy;
mod read;
mod reloading;
mod revocations;
mod secured;
#[cfg(feature = "self-made")]
mod self_signed;
mod settings;
mod trust_monitor;
mod verify;
mod x509;

pub use rustls;

pub use self::acceptor::{Acceptor, HANDSHAKE_TIMEOUT, Rejected};
pub use self::address::check_address;
pub use self::close_approval::{CloseApproval, CloseRequests};
pub use self::connect_error::{ConnectError, ConnectErrorKind};
pub use self::connector::{Connector, Stream};
pub use self::error::{Error, innermost};
pub use self::expiry::Expiry;
pub use self::go_messages::describe_error;
pub use self::names::Names;
pub use self::parsed::ParsedCertificate;
pub use self::protocol::{BadProtocol, Protocol};
pub use self::revocations::{Revocable, RevocationRules, Revocations};
pub use self::secured::Secured;
#[cfg(feature = "self-made")]
pub use self::self_signed::self_made;
pub use self::settings::{Allowed, BadSettings, Pair, Settings};
pub use self::verify::{Handshake, Refused};
pub use self::x509::{InvalidCertificate, has_valid_lengths};
