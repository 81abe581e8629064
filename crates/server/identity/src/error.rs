//! Token and password errors. Each message starts with the text that etcd or its libraries use, and
//! adds the option or file in parentheses.

/// An error from parsing token options, loading a key, signing a token or hashing a password.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The value of `--auth-token` is malformed, or refers to a file that cannot be read.
    #[error("auth: invalid auth options ({0})")]
    Options(String),
    /// A file does not contain a key for the signing method.
    #[error("{0}")]
    Key(String),
    /// The signing method needs a key, but the options specify no key file for it.
    #[error("auth: missing key data ({0})")]
    MissingKey(String),
    /// The private key does not match the public key.
    #[error("auth: public and private keys don't match")]
    KeyMismatch,
    /// There is only a public key, so this member cannot create tokens.
    #[error("auth: token signing attempted with verify-only key")]
    VerifyOnly,
    /// Signing with the private key failed.
    #[error("auth: the private key failed to sign a token")]
    Signature,
    /// The password is too long for bcrypt.
    #[error("bcrypt: password length exceeds 72 bytes")]
    PasswordTooLong,
    /// Too many password checks are queued, or the member is shutting down.
    #[error("auth: too many passwords wait for their check")]
    Busy,
}
