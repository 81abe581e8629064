//! The measurements, and the stores that they share.

/// A measurement that can be chosen by name.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Row {
    /// `etcdctl snapshot save` of 0.8 GB, under 500 puts a second.
    Snapshot,
    /// A physical compaction of 200,000 versions of 4 kB, under that load.
    Compact,
    /// `etcdutl snapshot restore` of 0.8 GB, which verifies the file's hash.
    Restore,
    /// Puts of a single client to one member.
    Single1,
    /// Puts of 1,000 clients to one member.
    Puts1,
    /// Pages of 500 among 400,000 keys that were written in random order.
    Pages,
    /// Puts of a single client to the leader of three members.
    Single3,
    /// Puts of 16 clients to three members.
    Sixteen,
    /// 1,000 puts a second to three members.
    Steady,
    /// Linearizable gets of 1,000 clients from three members.
    Gets,
    /// Puts of 1,000 clients to three members.
    Puts3,
    /// Transactions of 1,000 clients with values of 4 kB, to three members.
    Txn,
}

/// A new cluster with certain data.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Store {
    /// One member with many large versions.
    History,
    /// This number of members with small values.
    Small(usize),
    /// One member with many keys that were written in random order.
    Shuffled,
}

impl Row {
    /// All rows, in the order in which they run. On each store the light loads come first, because
    /// a heavy one leaves more data on a faster server.
    pub const ALL: [Self; 12] = [
        Self::Snapshot,
        Self::Compact,
        Self::Restore,
        Self::Single1,
        Self::Puts1,
        Self::Pages,
        Self::Single3,
        Self::Sixteen,
        Self::Steady,
        Self::Gets,
        Self::Puts3,
        Self::Txn,
    ];

    /// The name on the command line and in the table.
    pub fn name(self) -> &'static str {
        match self {
            Self::Snapshot => "snapshot",
            Self::Compact => "compact",
            Self::Restore => "restore",
            Self::Single1 => "single-1",
            Self::Puts1 => "puts-1",
            Self::Pages => "pages",
            Self::Single3 => "single-3",
            Self::Sixteen => "sixteen",
            Self::Steady => "steady",
            Self::Gets => "gets",
            Self::Puts3 => "puts-3",
            Self::Txn => "txn",
        }
    }

    pub(super) fn store(self) -> Store {
        match self {
            Self::Snapshot | Self::Compact | Self::Restore => Store::History,
            Self::Single1 | Self::Puts1 => Store::Small(1),
            Self::Pages => Store::Shuffled,
            Self::Single3 | Self::Sixteen | Self::Steady | Self::Gets | Self::Puts3 | Self::Txn => {
                Store::Small(3)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Row;

    #[test]
    fn each_of_the_four_stores_is_filled_once() {
        assert_eq!(Row::ALL.chunk_by(|one, next| one.store() == next.store()).count(), 4);
    }
}
