//! The table of all flags of etcd 3.7 and etcdd, grouped by topic.

mod cluster;
mod ignored;
mod row;
mod security;
mod serving;
mod storage;

use std::sync::LazyLock;

pub(crate) use self::cluster::NAME_DEFAULT;
pub(crate) use self::ignored::IGNORED;
pub(crate) use self::row::{FlagDefinition, FlagSupport};

/// The sections of `--help`, each with its flags. The most commonly used come first.
pub(crate) static TOPICS: &[(&str, &[FlagDefinition])] = &[
    ("Common", cluster::COMMON),
    ("Client TLS", security::CLIENT_TLS),
    ("Peer TLS", security::PEER_TLS),
    ("Authentication and RBAC", security::AUTH),
    ("Storage and compaction", storage::STORAGE),
    ("Scheduled backups", storage::BACKUPS),
    ("Monitoring", serving::MONITORING),
    ("Logging", serving::LOGGING),
    ("Client API and limits", serving::CLIENT_API),
    ("Raft and membership", cluster::RAFT),
    ("Autopilot", cluster::AUTOPILOT),
    ("Corruption checks and disaster recovery", storage::RECOVERY),
    ("Discovery", cluster::DISCOVERY),
    ("Components and PostgreSQL", storage::COMPONENTS),
    ("Unsafe", storage::UNSAFE),
    ("Accepted without effect", ignored::WITHOUT_EFFECT),
];

/// Every flag, sorted by name. etcd logs its environment variables in this order.
pub(crate) static FLAGS: LazyLock<Vec<&FlagDefinition>> = LazyLock::new(|| {
    let mut flags: Vec<&FlagDefinition> = TOPICS.iter().flat_map(|(_, flags)| *flags).collect();
    flags.sort_by_key(|flag| flag.name);
    flags
});

/// Returns the flag with this name.
pub(crate) fn find(name: &str) -> Option<&'static FlagDefinition> {
    let index = FLAGS.binary_search_by_key(&name, |flag| flag.name).ok()?;
    Some(FLAGS[index])
}
