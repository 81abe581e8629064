//! The position of a change in the keyspace's history: etcd's main and sub revision.

use units::Revision;

/// The position of one change: the revision that its command created, and its index among that
/// command's changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RevisionKey {
    /// The revision that clients see.
    pub main: Revision,
    /// The position within the main revision.
    pub sub: u32,
}

/// The length of an encoded [`RevisionKey`].
pub(crate) const REVISION_KEY_BYTES: usize = 12;

impl RevisionKey {
    /// The highest revision that an imported database may contain. It leaves 2^56 revisions for
    /// later writes.
    pub const MAIN_MAX: Revision = Revision(i64::MAX - (1 << 56));

    /// Returns the first position in a revision.
    #[must_use]
    pub const fn first(main: Revision) -> Self {
        Self { main, sub: 0 }
    }

    /// Returns a position after every change in a revision. No command makes 2^32 changes.
    #[must_use]
    pub const fn last(main: Revision) -> Self {
        Self { main, sub: u32::MAX }
    }

    /// Encodes the position so that the bytes sort from old to new.
    #[must_use]
    pub(crate) fn encode(self) -> [u8; REVISION_KEY_BYTES] {
        let mut bytes = [0; REVISION_KEY_BYTES];
        bytes[..8].copy_from_slice(&self.main.0.to_be_bytes());
        bytes[8..].copy_from_slice(&self.sub.to_be_bytes());
        bytes
    }

    /// Encodes the position so that the bytes sort from new to old.
    #[must_use]
    pub(crate) fn encode_descending(self) -> [u8; REVISION_KEY_BYTES] {
        self.encode().map(|byte| !byte)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (main, sub) = bytes.split_first_chunk::<8>()?;
        let main = Revision(i64::from_be_bytes(*main));
        Some(Self { main, sub: u32::from_be_bytes(sub.try_into().ok()?) })
    }

    pub(crate) fn decode_descending(bytes: &[u8]) -> Option<Self> {
        let bytes: [u8; REVISION_KEY_BYTES] = bytes.try_into().ok()?;
        Self::decode(&bytes.map(|byte| !byte))
    }

    /// Encodes the position as a key of etcd's `key` bucket: the main revision, an underscore, the
    /// sub revision, and a `t` for a tombstone. Keyspace hashes cover this key. Returns a buffer
    /// and the length of the key within it.
    #[must_use]
    pub fn etcd_key(self, tombstone: bool) -> ([u8; 18], usize) {
        let mut bytes = [b't'; 18];
        bytes[..8].copy_from_slice(&self.main.0.to_be_bytes());
        bytes[8] = b'_';
        bytes[9..17].copy_from_slice(&u64::from(self.sub).to_be_bytes());
        (bytes, if tombstone { 18 } else { 17 })
    }

    /// Parses an [`etcd_key`](Self::etcd_key). Also returns whether it belongs to a tombstone.
    #[must_use]
    pub fn of_etcd_key(bytes: &[u8]) -> Option<(Self, bool)> {
        let (main, rest) = bytes.split_first_chunk::<8>()?;
        let (sub, suffix) = rest.strip_prefix(b"_")?.split_first_chunk::<8>()?;
        let main = Revision(i64::from_be_bytes(*main));
        let at = Self { main, sub: u64::from_be_bytes(*sub).try_into().ok()? };
        let is_valid =
            (Revision(0)..=Self::MAIN_MAX).contains(&main) && matches!(suffix, b"" | b"t");
        is_valid.then_some((at, suffix == b"t"))
    }
}
