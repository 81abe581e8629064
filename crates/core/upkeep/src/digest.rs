//! Hashes that members compare: one of the whole replicated state, for repairs, and one of the
//! users and roles.

use alloc::format;
use core::fmt;
use core::ops::ControlFlow;

use backend::{Direction, Fault, Projection};
use mvcc::{Interval, Walk};
use prost::Message;
use state::read::hash_all;
use state::{Auth, Published};

/// How many records are read ahead while hashing. Even records of the maximum size then need less
/// than 100 MB of memory.
const READ_AHEAD: usize = 64;

/// A fingerprint of the replicated state that does not depend on the storage engine.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Digest {
    /// The term of the last applied entry.
    #[prost(uint64, tag = "1")]
    pub term: u64,
    /// The index of the last applied entry.
    #[prost(uint64, tag = "2")]
    pub index: u64,
    /// The newest revision.
    #[prost(int64, tag = "3")]
    pub revision: i64,
    /// The hash of the stored data: the key history, leases, members, alarms, users and roles.
    #[prost(uint32, tag = "4")]
    pub stored: u32,
    /// The hash of the served data: all keys, as a range request returns them. It is separate from
    /// `stored`, because range requests do not read the history.
    #[prost(uint32, tag = "5")]
    pub served: u32,
}

impl Digest {
    /// Computes the digest of a snapshot of the applied state, by reading all of it.
    ///
    /// # Errors
    ///
    /// Returns a `Fault` if the storage engine cannot be read.
    pub fn of(state: &Published) -> Result<Self, Fault> {
        let stored = hash_all(state)?.map_err(|refusal| Fault::Corrupt {
            file: "the keyspace".into(),
            what: format!("its newest revision cannot be read: {refusal}"),
        })?;
        let revision = state.snapshot.revision();
        let mut served = 0;
        let walk = Walk {
            order: Direction::Ascending,
            projection: Projection::Records,
            ahead: READ_AHEAD,
        };
        state.snapshot.reader().scan(&Interval::all(), revision, walk, &mut |record| {
            served = crc32c::crc32c_append(served, record.bytes());
            ControlFlow::Continue(())
        })?;
        let term = state.applied.term.0;
        let index = state.applied.index.0;
        Ok(Self { term, index, revision: revision.0, stored, served })
    }
}

/// Hashes the users, the roles and the auth revision. The hash omits passwords, because each etcd
/// 3.4 member hashes them differently. It also ignores the order of permissions, which depends on
/// the etcd build.
pub(crate) fn auth_digest(auth: &Auth) -> u32 {
    let hash = |fields: &[&[u8]]| {
        let append = |crc, field: &&[u8]| {
            let crc = crc32c::crc32c_append(crc, &(field.len() as u64).to_be_bytes());
            crc32c::crc32c_append(crc, field)
        };
        fields.iter().fold(0, append)
    };
    let mut sum = hash(&[&auth.revision().to_be_bytes(), &[u8::from(auth.is_enabled())]]);
    // Addition is commutative, so the order of the items does not affect the sum.
    let mut add = |fields: &[&[u8]]| sum = sum.wrapping_add(hash(fields));
    for user in auth.users() {
        add(&[b"user", user.as_bytes()]);
        for role in auth.roles_of(user, user).unwrap_or_default() {
            add(&[b"grant", user.as_bytes(), role.as_bytes()]);
        }
    }
    for role in auth.roles() {
        add(&[b"role", role.as_bytes()]);
        for permission in auth.permissions_of(role, state::auth::ROOT).unwrap_or_default() {
            add(&[b"permission", role.as_bytes(), &permission.encode_to_vec()]);
        }
    }
    sum
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { index, revision, stored, served, .. } = self;
        write!(f, "hash {stored:08x}{served:08x} at index {index}, revision {revision}")
    }
}
