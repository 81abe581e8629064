//! TLS from files that may be replaced at any time.
//!
//! ```text
//!   flags ──► Settings ─┬─► Acceptor ──► config(), each handshake ─► a connection of a client
//!   files ──────────────┴─► Connector ─► config(), each handshake ─► a connection to a server
//! ```
//!
//! [`Settings`] contain the paths of certificates, keys, trusted authorities and revocation lists,
//! and the values of etcd's flags about which certificates are accepted. From these, this crate
//! makes configurations of `rustls`. TCP and Unix sockets use them through [`Acceptor::accept`] and
//! [`Connector::connect`]. QUIC takes them from [`Acceptor::handshake`] and
//! [`Connector::handshake`].
//!
//! A [`Connector`] also opens connections without TLS. So a program connects to all its servers in
//! the same way: to the address that answers first, or to a Unix socket.
//!
//! # Invariants
//!
//! - Each handshake uses the current contents of the files. If they are not usable, that is logged
//!   once, and the last usable contents stay in use.
//! - Certificates are verified for every connection. No session is resumed, because the certificate
//!   of an earlier connection may no longer be accepted.
//! - The handshake checks everything about a certificate: authority, time, purpose, revocation and
//!   allowed names. So no transport can forget a check. The exception is [`check_address`], which
//!   needs the client's address.
//! - A certificate is valid if and only if it is valid for etcd, which follows the rules of Go's
//!   `crypto/x509` (see the module `x509`). [`Handshake::refused`] names a refused certificate and
//!   the reason. The other side gets the same alert as from etcd.
//! - There is one crypto library, AWS-LC.
//!
//! # What it does not know
//!
//! Members and HTTP. It supports neither TLS before version 1.2 nor cipher suites with CBC, with
//! RC4 or without forward secrecy, because `rustls` does not have them.
//!
//! # Where to start
//!
//! [`Settings`], then [`Acceptor`] and [`Connector`].

mod acceptor;
mod address;
#[cfg(feature = "authority")]
pub mod authority;
mod connect_error;
mod connector;
mod error;
mod expiry;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod go_messages;
pub mod http1;
mod names;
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
mod verify;
mod x509;

pub use rustls;

pub use self::acceptor::{Acceptor, HANDSHAKE_TIMEOUT, Rejected};
pub use self::address::check_address;
pub use self::connect_error::{ConnectError, ConnectErrorKind};
pub use self::connector::{Connector, Stream};
pub use self::error::{Error, innermost};
pub use self::expiry::Expiry;
pub use self::go_messages::in_words;
pub use self::names::Names;
pub use self::parsed::ParsedCertificate;
pub use self::protocol::{BadProtocol, Protocol};
pub use self::revocations::{Revocable, RevocationRules, Revocations};
pub use self::secured::Secured;
#[cfg(feature = "self-made")]
pub use self::self_signed::self_made;
pub use self::settings::{Allowed, BadSettings, Pair, Settings};
pub use self::verify::{Handshake, Refused};
pub use self::x509::has_valid_lengths;
