//! Converts between PostgreSQL rows and the records of a journal. A malformed row results in a
//! [`Fault`] of kind [`FaultKind::Damaged`].

use bytes::Bytes;
use journal::{Checkpoint, CheckpointId, Fault, FaultKind, Head, Page, Reign, decode_entries};
use tokio_postgres::Row;
use tokio_postgres::types::FromSql;
use units::{ClusterId, Entry, Index, NodeId, Position, Term};

/// Converts a number that the database sorts or adds, and so must fit into a signed `bigint`. IDs
/// are only tested for equality, so they are cast bit for bit instead.
pub(crate) fn to_bigint(number: u64) -> Result<i64, Fault> {
    i64::try_from(number).map_err(|_| {
        Fault::new(FaultKind::Refused, format!("{number} is too large for the type bigint"))
    })
}

pub(crate) fn column<'a, T: FromSql<'a>>(row: &'a Row, name: &str) -> Result<T, Fault> {
    row.try_get(name).map_err(|error| damaged(format!("{name}: {}", tls::innermost(&error))))
}

/// Decodes a row of `etcdd_heads`, which holds a cluster's metadata.
pub(crate) fn decode_head(row: &Row) -> Result<Head, Fault> {
    let checkpoint = match column::<Option<i64>>(row, "checkpoint_id")? {
        Some(id) => Some(Checkpoint {
            id: CheckpointId(id.cast_unsigned()),
            position: Position {
                term: Term(number_column(row, "checkpoint_term")?),
                index: Index(number_column(row, "checkpoint_index")?),
            },
            pieces: number_column(row, "checkpoint_pieces")?,
            bytes: number_column(row, "checkpoint_bytes")?,
        }),
        None => None,
    };
    let appended: u64 = number_column(row, "appended_bytes")?;
    Ok(Head {
        cluster: ClusterId(column::<i64>(row, "cluster_id")?.cast_unsigned()),
        term: Term(number_column(row, "term")?),
        leader: column::<Option<i64>>(row, "leader")?.map(|id| NodeId(id.cast_unsigned())),
        beat: number_column(row, "beat")?,
        last: Index(number_column(row, "last_index")?),
        commit: Index(number_column(row, "commit_index")?),
        trimmed: Index(number_column(row, "trimmed_index")?),
        bytes: appended.saturating_sub(number_column(row, "trimmed_bytes")?),
        checkpoint,
    })
}

/// Decodes the row that `etcdd_read` returned for `first` and `bytes_max`. It has the cluster's
/// metadata, the leader and first index of each term (the reigns), and the entries.
pub(crate) fn decode_page(row: &Row, first: Index, bytes_max: usize) -> Result<Page, Fault> {
    let head = decode_head(row)?;
    let starts =
        number_array_column(row, "reign_terms")?.zip(number_array_column(row, "reign_firsts")?);
    let reigns =
        starts.zip(number_array_column(row, "reign_leaders")?).map(|((term, first), leader)| {
            Reign { term: Term(term), leader: NodeId(leader), first: Index(first) }
        });
    let entries = if first > head.trimmed {
        decode_batches(row, first, head.last, bytes_max)?
    } else {
        Vec::new()
    };
    Ok(Page { head, reigns: reigns.collect(), entries })
}

/// Decodes one chunk of a checkpoint, and verifies its checksum.
pub(crate) fn decode_piece(row: &Row) -> Result<Bytes, Fault> {
    let data: Vec<u8> = column(row, "data")?;
    if number_column::<u32>(row, "checksum")? != crc32c::crc32c(&data) {
        let piece: u32 = number_column(row, "number")?;
        return Err(damaged(format!("piece {piece} of a checkpoint has a wrong checksum")));
    }
    Ok(data.into())
}

/// Decodes the batches of a read, and verifies that no entry is missing or out of order.
fn decode_batches(
    row: &Row,
    first: Index,
    last: Index,
    bytes_max: usize,
) -> Result<Vec<Entry>, Fault> {
    let starts =
        number_array_column(row, "batch_terms")?.zip(number_array_column(row, "batch_firsts")?);
    let mut entries = Vec::new();
    let mut expected_index = first;
    let mut bytes = 0;
    for ((term, start), data) in starts.zip(column::<Vec<Vec<u8>>>(row, "batches")?) {
        bytes += data.len();
        let decoded = decode_entries(Term(term), Index(start), data.into())?;
        for entry in decoded.into_iter().filter(|entry| entry.index >= first) {
            if entry.index != expected_index || expected_index > last {
                // The message lists the index that was found, the expected index, and the last
                // index of the journal.
                let found = entry.index;
                return Err(damaged(format!(
                    "found entry {found} in place {expected_index} of {last}"
                )));
            }
            expected_index = expected_index.next();
            entries.push(entry);
        }
    }
    // A read may end before `last` only at the size limit, and a batch that it returns must contain
    // a requested entry.
    if expected_index <= last && (bytes < bytes_max || (bytes > 0 && entries.is_empty())) {
        return Err(damaged(format!("entry {expected_index} of {last} is missing")));
    }
    Ok(entries)
}

fn number_column<T: TryFrom<i64>>(row: &Row, name: &str) -> Result<T, Fault> {
    let number: i64 = column(row, name)?;
    T::try_from(number).map_err(|_| damaged(format!("{name} is {number}")))
}

fn number_array_column(row: &Row, name: &str) -> Result<impl Iterator<Item = u64> + use<>, Fault> {
    Ok(column::<Vec<i64>>(row, name)?.into_iter().map(i64::cast_unsigned))
}

fn damaged(detail: String) -> Fault {
    Fault::new(FaultKind::Damaged, detail)
}
