//! The options for logins.

use identity::{AuthToken, Passwords};

/// How users prove who they are.
pub struct Logins {
    /// The kind of token that a user gets for its password: `--auth-token`.
    pub tokens: AuthToken,
    /// Checks and hashes passwords.
    pub passwords: Passwords,
    /// Whether the common name in a client's certificate is the name of its user:
    /// `--client-cert-auth`.
    pub by_certificate: bool,
}
