//! Exposes the parsers of import files and rollback plans to the `fuzz` crate.

use std::io::Write;
use std::iter;

use tempfile::SpooledTempFile;

use super::error::LineError;
use super::lines::{ExportRecord, RecordReader};
use super::rollback::RollbackPlan;
use super::rollback::file::PlanFile;

/// Reads the lines of an import file, up to the first one that cannot be skipped.
pub fn read_lines(file: &[u8], record_bytes_max: usize) -> Vec<Result<ExportRecord, LineError>> {
    let mut reader = RecordReader::new(file, record_bytes_max);
    iter::from_fn(|| reader.next().ok().flatten()).collect()
}

/// Opens and verifies a plan file, without checking it against a cluster.
pub fn open_plan(bytes: &[u8]) -> Option<RollbackPlan> {
    let mut file = SpooledTempFile::new(usize::MAX);
    file.write_all(bytes).expect("the file stays in memory");
    RollbackPlan::from_file(PlanFile::Temporary(file)).ok()
}
