//! Errors of tokens and passwords. They begin with the text of etcd or of its libraries, and name
//! the option or file in parentheses.

/// Why an option, a key or a password was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The value of `--auth-token` is malformed, or names a file that cannot be read.
    #[error("auth: invalid auth options ({0})")]
    Options(String),
    /// A file does not contain a key for the signing method.
    #[error("{0}")]
    Key(String),
    /// The signing method needs a key, but the options name no file that contains one.
    #[error("auth: missing key data ({0})")]
    MissingKey(String),
    /// The private key does not belong to the public key.
    #[error("auth: public and private keys don't match")]
    KeyMismatch,
    /// There is only a public key, so this member cannot create tokens.
    #[error("auth: token signing attempted with verify-only key")]
    VerifyOnly,
    /// The private key did not create a signature.
    #[error("auth: the private key failed to sign a token")]
    Signature,
    /// The password is too long for a hash.
    #[error("bcrypt: password length exceeds 72 bytes")]
    PasswordTooLong,
    /// Too many passwords wait for their check, or the member stops.
    #[error("auth: too many passwords wait for their check")]
    Busy,
}
