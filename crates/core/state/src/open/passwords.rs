//! Passwords in plain text, as etcd 3.4 sends them. Each member of etcd hashes them with a salt of
//! its own, so the hashes of members need not be equal. Those of this program are.

use alloc::boxed::Box;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use units::Index;

use crate::Command;
use crate::codec::operation::CommandOp;
use crate::codec::users::set_hash;
use crate::level::Version;

/// etcd's default. The flag of a member must not decide its state. Small in tests.
const BCRYPT_COST: u32 = if cfg!(test) { 4 } else { 10 };

/// The longest password of bcrypt. Builds of etcd shorten or refuse a longer one.
pub(super) const PASSWORD_BYTES_MAX: usize = 72;

/// The password that etcd of this version hashes when it applies the command.
pub(super) fn plain_password(command: &Command, version: Option<Version>) -> Option<&str> {
    let CommandOp::ChangeUsers(change) = CommandOp::of(command) else { return None };
    let (plain, hashed) = change.password()?;
    // Only etcd 3.4 hashes an empty password.
    let is_set = !plain.is_empty() || version == Some(Version::etcd(4));
    (is_set && hashed.is_empty()).then_some(plain)
}

/// The command of the entry at this index, with a hash instead of its [`plain_password`].
#[cold]
pub(super) fn with_hash(command: &Command, password: &str, index: Index) -> Box<Command> {
    // The id has the proposer and its time, so the salt also differs between clusters.
    let id = command.header.as_ref().map_or(command.id, |header| header.id);
    let salt = ((u128::from(id) << 64) | u128::from(index.0)).to_be_bytes();
    let hash = bcrypt::hash_with_salt(password, BCRYPT_COST, salt).expect("the cost is allowed");
    let mut command = Box::new(command.clone());
    set_hash(&mut command, STANDARD.encode(hash.format_for_version(bcrypt::Version::TwoA)));
    command
}
