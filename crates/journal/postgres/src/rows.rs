//! Converts between the `journal` crate's types and PostgreSQL rows.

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
pub(crate) fn head(row: &Row) -> Result<Head, Fault> {
    let checkpoint = match column::<Option<i64>>(row, "checkpoint_id")? {
        Some(id) => Some(Checkpoint {
            id: CheckpointId(id.cast_unsigned()),
            position: Position {
                term: Term(number(row, "checkpoint_term")?),
                index: Index(number(row, "checkpoint_index")?),
            },
            pieces: number(row, "checkpoint_pieces")?,
            bytes: number(row, "checkpoint_bytes")?,
        }),
        None => None,
    };
    let appended: u64 = number(row, "appended_bytes")?;
    Ok(Head {
        cluster: ClusterId(column::<i64>(row, "cluster_id")?.cast_unsigned()),
        term: Term(number(row, "term")?),
        leader: column::<Option<i64>>(row, "leader")?.map(|id| NodeId(id.cast_unsigned())),
        beat: number(row, "beat")?,
        last: Index(number(row, "last_index")?),
        commit: Index(number(row, "commit_index")?),
        trimmed: Index(number(row, "trimmed_index")?),
        bytes: appended.saturating_sub(number(row, "trimmed_bytes")?),
        checkpoint,
    })
}

/// Decodes the row that `etcdd_read` returned for `first` and `bytes_max`.
pub(crate) fn page(row: &Row, first: Index, bytes_max: usize) -> Result<Page, Fault> {
    let head = head(row)?;
    let starts = numbers(row, "reign_terms")?.zip(numbers(row, "reign_firsts")?);
    let reigns = starts.zip(numbers(row, "reign_leaders")?).map(|((term, first), leader)| Reign {
        term: Term(term),
        leader: NodeId(leader),
        first: Index(first),
    });
    let entries =
        if first > head.trimmed { entries(row, first, head.last, bytes_max)? } else { Vec::new() };
    Ok(Page { head, reigns: reigns.collect(), entries })
}

/// Decodes one chunk of a checkpoint, and verifies its checksum.
pub(crate) fn piece(row: &Row) -> Result<Bytes, Fault> {
    let data: Vec<u8> = column(row, "data")?;
    if number::<u32>(row, "checksum")? != crc32c::crc32c(&data) {
        let piece: u32 = number(row, "number")?;
        return Err(damaged(format!("piece {piece} of a checkpoint has a wrong checksum")));
    }
    Ok(data.into())
}

/// Decodes the batches of a read, and verifies that no entry is missing or out of order.
fn entries(row: &Row, first: Index, last: Index, bytes_max: usize) -> Result<Vec<Entry>, Fault> {
    let starts = numbers(row, "batch_terms")?.zip(numbers(row, "batch_firsts")?);
    let mut entries = Vec::new();
    let mut next = first;
    let mut bytes = 0;
    for ((term, start), data) in starts.zip(column::<Vec<Vec<u8>>>(row, "batches")?) {
        bytes += data.len();
        let decoded = decode_entries(Term(term), Index(start), data.into())?;
        for entry in decoded.into_iter().filter(|entry| entry.index >= first) {
            if entry.index != next || next > last {
                let found = entry.index;
                return Err(damaged(format!("found entry {found} in place {next} of {last}")));
            }
            next = next.next();
            entries.push(entry);
        }
    }
    if next <= last && (bytes < bytes_max || (bytes > 0 && entries.is_empty())) {
        return Err(damaged(format!("entry {next} of {last} is missing")));
    }
    Ok(entries)
}

fn number<T: TryFrom<i64>>(row: &Row, name: &str) -> Result<T, Fault> {
    let number: i64 = column(row, name)?;
    T::try_from(number).map_err(|_| damaged(format!("{name} is {number}")))
}

fn numbers(row: &Row, name: &str) -> Result<impl Iterator<Item = u64> + use<>, Fault> {
    Ok(column::<Vec<i64>>(row, name)?.into_iter().map(i64::cast_unsigned))
}

fn damaged(detail: String) -> Fault {
    Fault::new(FaultKind::Damaged, detail)
}
