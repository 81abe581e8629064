//! The measurements of the `targets` benchmark, which `--rows` selects, and the data sets that they
//! share.

use clap::ValueEnum;

/// A measurement that can be chosen by name. The rows run in this order. On each store the light
/// loads come first, because a heavy one leaves more data on a faster server.
#[derive(Clone, Copy, Debug, Eq, PartialEq, ValueEnum)]
pub(crate) enum TargetRow {
    /// `etcdctl snapshot save` of 0.8 GB, under 500 puts a second.
    Snapshot,
    /// A physical compaction of 200,000 versions of 4 kB, under that load.
    Compact,
    /// `etcdutl snapshot restore` of 0.8 GB, which verifies the file's hash.
    Restore,
    /// Puts of a single client to one member.
    #[value(name = "single-1")]
    Single1,
    /// Gets of 1,000 clients from one member.
    #[value(name = "gets-1")]
    Gets1,
    /// Puts of 1,000 clients to one member.
    #[value(name = "puts-1")]
    Puts1,
    /// Pages of 500 among 400,000 keys that were written in random order.
    Pages,
    /// Pages of 500 among 400,000 keys that were overwritten at random, in a store of 500,000.
    Overwritten,
    /// Puts of a single client to the leader of three members.
    #[value(name = "single-3")]
    Single3,
    /// Puts of 16 clients to three members.
    Sixteen,
    /// 1,000 puts a second to three members.
    Steady,
    /// Linearizable gets of 1,000 clients from three members.
    Gets,
    /// Puts of 1,000 clients to three members.
    #[value(name = "puts-3")]
    Puts3,
    /// Transactions of 1,000 clients with values of 4 kB, to three members.
    Txn,
}

/// The size and the initial data of a new cluster.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum DataSet {
    /// One member, with many versions of large values.
    History,
    /// This many members, with small values.
    Small(usize),
    /// One member, with many keys that were written in random order.
    Shuffled,
    /// One member, with many keys that were overwritten in random order, and further keys that are
    /// never read.
    Overwritten,
}

impl TargetRow {
    /// Returns the row's name in reports.
    pub(super) fn title(self) -> &'static str {
        match self {
            Self::Snapshot => "snapshot of 0.8 GB",
            Self::Compact => "compaction of 0.8 GB",
            Self::Restore => "restore of 0.8 GB",
            Self::Single1 => "put, 1 client, 1 member",
            Self::Gets1 => "get, 1000 clients, 1 member",
            Self::Puts1 => "put, 1000 clients, 1 member",
            Self::Pages => "page, keys written at random",
            Self::Overwritten => "page, keys overwritten at random",
            Self::Single3 => "put, 1 client, 3 members",
            Self::Sixteen => "put, 16 clients, 3 members",
            Self::Steady => "1000 puts a second, 3 members",
            Self::Gets => "get, 1000 clients, 3 members",
            Self::Puts3 => "put, 1000 clients, 3 members",
            Self::Txn => "txn of 4 kB, 1000 clients, 3 members",
        }
    }

    pub(super) fn data_set(self) -> DataSet {
        match self {
            Self::Snapshot | Self::Compact | Self::Restore => DataSet::History,
            Self::Single1 | Self::Gets1 | Self::Puts1 => DataSet::Small(1),
            Self::Pages => DataSet::Shuffled,
            Self::Overwritten => DataSet::Overwritten,
            Self::Single3 | Self::Sixteen | Self::Steady | Self::Gets | Self::Puts3 | Self::Txn => {
                DataSet::Small(3)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_are_ordered_so_that_each_data_set_is_written_once() {
        let rows = TargetRow::value_variants();
        assert_eq!(rows.chunk_by(|one, next| one.data_set() == next.data_set()).count(), 5);
    }
}
