//! Whether a cluster continues the history of a backup whose revision it has compacted.
//!
//! A compaction keeps the newest version of each key, with the revisions at which the key was
//! created and changed. A key of the cluster's snapshot that was created up to the backup's
//! revision is a witness: if the cluster continues the backup, the backup has this key too.

use std::collections::{HashMap, HashSet};

use bolt::digest::{self, Hasher};
use proto::mvccpb::KeyValue;
use recovery::succession::Continuity;
use tokio::task::coop::consume_budget;

use crate::catalog::{Catalog, RestorePoint};
use crate::database::{Input, KEY};
use crate::error::Error;
use crate::manifest::Manifest;
use crate::store::Store;

/// How many versions are compared from each side of the backup's revision. They need about 20 MB.
/// A cluster that was rolled back differs in those that are closest to this revision.
const WITNESSES_MAX: usize = 50_000;

/// Compares a new snapshot with the state at a backup. Reads all files of that backup's chain.
pub(crate) async fn compare(
    snapshot: &Input,
    store: &Store,
    catalog: &Catalog<'_>,
    backup: &Manifest,
) -> Result<Continuity, Error> {
    let mut comparison = Comparison::new(snapshot, backup.revision).await?;
    for link in catalog.chain(RestorePoint::Number(backup.number)).await? {
        comparison.read(&store.open(&link).await?).await?;
    }
    Ok(comparison.verdict())
}

/// Keys and values can be large, so only their SHA-256 is kept.
type Digest = [u8; digest::BYTES];

#[derive(Clone, Copy, Eq, PartialEq)]
struct Version {
    created: i64,
    changed: i64,
    number: i64,
    value: Digest,
}

impl Version {
    fn of(record: &KeyValue) -> Self {
        Self {
            created: record.create_revision,
            changed: record.mod_revision,
            number: record.version,
            value: digest_of(&record.value),
        }
    }

    /// Whether puts after `revision` can lead from `earlier` to this version. A revision changes a
    /// key at most once.
    fn can_follow(&self, earlier: &Self, revision: i64) -> bool {
        let puts = self.number - earlier.number;
        self.created == earlier.created && (1..=self.changed - revision).contains(&puts)
    }
}

struct Comparison {
    /// The revision of the backup.
    revision: i64,
    /// For each witness, its version in the snapshot that is closest to `revision`, and its version
    /// in the backup.
    witnesses: HashMap<Digest, (Version, Option<Version>)>,
    /// The keys of the backup that have no lease. `None` if there were too many to track.
    lasting: Option<HashSet<Digest>>,
}

impl Comparison {
    async fn new(snapshot: &Input, revision: i64) -> Result<Self, Error> {
        let mut older = 0_usize;
        for record in snapshot.reader.records(KEY)? {
            consume_budget().await;
            if snapshot.revision(&record?.0)? > revision {
                break;
            }
            older += 1;
        }
        let mut witnesses = HashMap::new();
        let mut skipped = older.saturating_sub(WITNESSES_MAX);
        for record in snapshot.reader.records(KEY)? {
            consume_budget().await;
            let record = record?;
            if skipped > 0 {
                skipped -= 1;
                continue;
            }
            let is_older = snapshot.revision(&record.0)? <= revision;
            let record: KeyValue = snapshot.decode(record)?;
            // A deletion has no revision of creation.
            let existed = (1..=revision).contains(&record.create_revision);
            let key = digest_of(&record.key);
            match (is_older, existed) {
                (true, true) => _ = witnesses.insert(key, (Version::of(&record), None)),
                (true, false) => _ = witnesses.remove(&key),
                (false, _) if witnesses.len() >= 2 * WITNESSES_MAX => break,
                (false, true) => _ = witnesses.entry(key).or_insert((Version::of(&record), None)),
                (false, false) => {}
            }
        }
        Ok(Self { revision, witnesses, lasting: Some(HashSet::new()) })
    }

    /// Reads the next file of the backup's chain.
    async fn read(&mut self, file: &Input) -> Result<(), Error> {
        for record in file.reader.records(KEY)? {
            consume_budget().await;
            let record: KeyValue = file.decode(record?)?;
            let (key, exists) = (digest_of(&record.key), record.create_revision > 0);
            if let Some((_, saved)) = self.witnesses.get_mut(&key) {
                *saved = exists.then(|| Version::of(&record));
            }
            if let Some(lasting) = &mut self.lasting {
                _ = if exists && record.lease == 0 {
                    lasting.insert(key)
                } else {
                    lasting.remove(&key)
                };
            }
            self.lasting.take_if(|lasting| lasting.len() > WITNESSES_MAX);
        }
        Ok(())
    }

    fn verdict(&self) -> Continuity {
        // If all keys of the backup expire, it has nothing that a cluster could have lost.
        let mut continues = self.lasting.as_ref().is_some_and(HashSet::is_empty);
        for (current, saved) in self.witnesses.values() {
            match saved {
                Some(saved) if saved == current => continues = true,
                // This proves nothing: a program that starts again creates its keys in the same
                // order.
                Some(saved) if current.can_follow(saved, self.revision) => {}
                _ => return Continuity::Differs,
            }
        }
        if continues { Continuity::Continues } else { Continuity::Unknown }
    }
}

fn digest_of(bytes: &[u8]) -> Digest {
    let mut hasher = Hasher::new();
    hasher.update(bytes);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    //! Snapshots after a compaction, compared with a backup at revision 5.

    use super::Continuity::{Continues, Differs, Unknown};
    use super::*;
    use crate::database::samples::{database, deletion, leased, put};

    async fn verdict(saved: &[KeyValue], current: &[KeyValue]) -> Continuity {
        let mut comparison = Comparison::new(&database(current, &[]).await, 5).await.expect("read");
        comparison.read(&database(saved, &[]).await).await.expect("read");
        comparison.verdict()
    }

    #[tokio::test]
    async fn only_an_unchanged_key_proves_the_history() {
        let (a, b) = (put("a", 2, 2, 1), put("b", 3, 3, 1));
        let saved = [a.clone(), b.clone(), put("c", 4, 4, 1), deletion("c", 5)];
        for (current, expected) in [
            (vec![a.clone(), put("b", 3, 9, 5), put("new", 10, 10, 1)], Continues),
            (vec![b.clone(), put("c", 4, 4, 1), deletion("c", 5)], Continues),
            (vec![put("a", 2, 8, 2), put("b", 3, 9, 2)], Unknown),
            (vec![put("a", 9, 9, 1)], Unknown),
            (vec![], Unknown),
            (vec![KeyValue { value: "other".into(), ..a.clone() }, b], Differs),
            (vec![a.clone(), put("other", 3, 3, 1)], Differs),
            (vec![a.clone(), put("c", 4, 9, 2)], Differs),
            (vec![a.clone(), put("b", 4, 9, 2)], Differs),
            (vec![a, put("b", 3, 9, 6)], Differs),
        ] {
            assert_eq!(verdict(&saved, &current).await, expected, "{current:?}");
        }
    }

    #[tokio::test]
    async fn a_backup_without_lasting_keys_needs_no_proof() {
        let saved = [put("a", 2, 2, 1), leased("b", 3, 7), deletion("a", 4)];
        assert_eq!(verdict(&saved, &[put("new", 9, 9, 1)]).await, Continues);
        assert_eq!(verdict(&saved, &[put("other", 3, 3, 1)]).await, Differs);
    }
}
