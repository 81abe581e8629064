//! Converts the key-value store's faults into Raft log faults.

use raftlog::Fault;

/// Converts a fault and adds advice for the operator. The offset is 0, because stores do not
/// provide one.
pub(crate) fn to_log_fault(fault: home::Fault) -> Fault {
    match fault.into_permanent() {
        home::Fault::Corrupt { file, what } => Fault::Corrupt {
            file,
            offset: 0,
            what: format!("{what}; replace this member with a new one"),
        },
        home::Fault::Foreign { directory, what } => Fault::Foreign { directory, what },
        // `into_permanent` has already converted this variant, but the match must be exhaustive.
        home::Fault::Full { doing } => {
            Fault::Io { doing, error: "there is no room on the disk".to_string() }
        }
        home::Fault::Io { doing, error } => Fault::Io { doing, error },
        home::Fault::Locked { directory } => Fault::Locked { path: directory },
    }
}
