//! The options for authenticating users.

use identity::{AuthToken, Passwords};

/// Configures how users authenticate.
pub struct Logins {
    /// The kind of token that a password login returns: `--auth-token`.
    pub tokens: AuthToken,
    /// Checks and hashes passwords.
    pub passwords: Passwords,
    /// Whether the common name in a client certificate identifies the user: `--client-cert-auth`.
    pub uses_client_certs: bool,
}
