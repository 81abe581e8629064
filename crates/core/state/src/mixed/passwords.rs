//! Hashes the plaintext passwords that etcd 3.4 writes to the log. Each etcd member hashes them
//! with its own salt, so their hashes can differ. etcdd derives the salt from the entry, so all
//! etcdd members compute the same hash.

use alloc::boxed::Box;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use units::Index;

use crate::Command;
use crate::codec::operation::CommandOp;
use crate::codec::users::set_hash;
use crate::level::Version;

/// etcd's default bcrypt cost. It is a constant, because a member's flags must not affect the
/// replicated state. Tests use a lower cost.
const BCRYPT_COST: u32 = if cfg!(test) { 4 } else { 10 };

/// The longest password that bcrypt accepts. Depending on the build, etcd truncates or refuses a
/// longer one.
pub(super) const PASSWORD_BYTES_MAX: usize = 72;

/// Returns the plaintext password that etcd of this version would hash when it applies the command,
/// if there is one.
pub(super) fn plain_password(command: &Command, version: Option<Version>) -> Option<&str> {
    let CommandOp::ChangeUsers(change) = CommandOp::of(command) else { return None };
    let (plain, hashed) = change.password()?;
    // Only etcd 3.4 hashes an empty password.
    let is_set = !plain.is_empty() || version == Some(Version::etcd(4));
    (is_set && hashed.is_empty()).then_some(plain)
}

/// Returns a copy of the command with a hash in place of its [`plain_password`]. `index` is the
/// index of its entry.
#[cold]
pub(super) fn with_hash(command: &Command, password: &str, index: Index) -> Box<Command> {
    // The request ID encodes the proposer and a timestamp, so the salt also differs between
    // clusters.
    let id = command.header.as_ref().map_or(command.id, |header| header.id);
    let salt = ((u128::from(id) << 64) | u128::from(index.0)).to_be_bytes();
    let hash = bcrypt::hash_with_salt(password, BCRYPT_COST, salt)
        .expect("BCRYPT_COST is within bcrypt's limits");
    let mut command = Box::new(command.clone());
    set_hash(&mut command, STANDARD.encode(hash.format_for_version(bcrypt::Version::TwoA)));
    command
}
