//! Classifies PostgreSQL server errors and connection errors as [`Fault`]s.

use std::error::Error as _;
use std::io;
use std::time::Duration;

use journal::{Fault, FaultKind};

pub(crate) fn classify(error: &tokio_postgres::Error) -> Fault {
    // The server's details and hints are left out, because they can quote stored data.
    if let Some(error) = error.as_db_error() {
        let code = error.code().code();
        let message = error.message();
        return Fault::new(kind_of_sqlstate(code, message), format!("{message} (SQLSTATE {code})"));
    }
    let is_disconnected = match error.source().and_then(|source| source.downcast_ref::<io::Error>())
    {
        // TLS errors have the kind `InvalidData`.
        Some(error) => error.kind() != io::ErrorKind::InvalidData,
        None => error.is_closed(),
    };
    let kind = if is_disconnected { FaultKind::Unreachable } else { FaultKind::Refused };
    match error.source() {
        Some(source) => Fault::new(kind, format!("{error}: {source}")),
        None => Fault::new(kind, error.to_string()),
    }
}

pub(crate) fn timed_out(timeout: Duration) -> Fault {
    Fault::new(FaultKind::Unreachable, format!("no answer within {timeout:?}"))
}

/// Maps a SQLSTATE code to a fault kind. The codes are listed in the "PostgreSQL Error Codes"
/// appendix of the PostgreSQL manual.
fn kind_of_sqlstate(code: &str, message: &str) -> FaultKind {
    match (code.get(..2).unwrap_or_default(), code) {
        (_, "53100") => FaultKind::Full,
        (_, "25006") => FaultKind::ReadOnly,
        // Class 23 is a constraint violation. It means that the tables have rows that the cluster's
        // metadata row does not account for. The two `XX` codes report corrupt data or indexes.
        ("23", _) | (_, "XX001" | "XX002") => FaultKind::Damaged,
        // Unsupported features, invalid values, unknown users, databases or schemas, missing
        // privileges, and errors that our functions raise.
        ("0A" | "22" | "28" | "3D" | "3F" | "42" | "P0", _) => FaultKind::Refused,
        // PgBouncer uses this code for all its errors, so the message has to be checked.
        (_, "08P01") if message.contains("authentication failed") => FaultKind::Refused,
        _ => FaultKind::Unreachable,
    }
}

#[cfg(test)]
mod tests {
    //! Tests the classification of the errors that operators commonly see.

    use super::*;

    #[test]
    fn sqlstate_codes_map_to_fault_kinds() {
        let kinds = [
            ("53100", "could not extend file", FaultKind::Full),
            ("53300", "too many clients already", FaultKind::Unreachable),
            ("25006", "cannot execute UPDATE", FaultKind::ReadOnly),
            ("XX001", "invalid page in block 7", FaultKind::Damaged),
            ("28P01", "password authentication failed", FaultKind::Refused),
            ("42501", "permission denied", FaultKind::Refused),
            ("55P03", "lock timeout", FaultKind::Unreachable),
            ("57P01", "terminating connection", FaultKind::Unreachable),
            ("08P01", "SASL authentication failed", FaultKind::Refused),
            ("08P01", "query_wait_timeout", FaultKind::Unreachable),
            ("", "", FaultKind::Unreachable),
        ];
        for (code, message, kind) in kinds {
            assert_eq!(kind_of_sqlstate(code, message), kind, "{code}: {message}");
        }
    }
}
