//! Stores the [`BackupLedger`], the cluster's replicated record of its backups. It is read only
//! once per backup, so it is not cached in memory.

use backend::{Fault, View};
use mvcc::Overlay;
use prost::Message;
use recovery::ledger::BackupLedger;

use crate::tables::{BACKUPS, CLUSTER, damaged};

/// Reads the ledger, applies `change` to it, and writes it back.
pub(crate) fn change(
    tables: &mut Overlay,
    change: impl FnOnce(&mut BackupLedger),
) -> Result<(), Fault> {
    let mut ledger = read(tables)?;
    change(&mut ledger);
    tables.put(CLUSTER, BACKUPS, ledger.encode_to_vec());
    Ok(())
}

pub(crate) fn read(view: &dyn View) -> Result<BackupLedger, Fault> {
    let stored = view.get(CLUSTER, BACKUPS)?.unwrap_or_default();
    BackupLedger::decode(stored).map_err(|_| damaged(CLUSTER, "the backup ledger is malformed"))
}
