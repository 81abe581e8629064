//! Guards against a damaged `sfa` archive, the container format of SST files and of the manifest.
//!
//! ```text
//!   sections …
//!   table of contents   magic (4 bytes) · number of sections u32 · an entry for each section
//!   trailer             … · position of the table of contents u64 · its length u64
//! ```
//!
//! `sfa` allocates memory for the number of sections before it verifies their checksum. One flipped
//! bit can make that allocation fail, which aborts the process instead of reporting the damage.

use std::io::{self, Read, Seek, SeekFrom};

const MAGIC_BYTES: u64 = 4;

/// The most sections that an archive may have. Both kinds of files have fewer than ten.
const SECTIONS_MAX: u32 = 1 << 10;

/// Checks that it is safe to open an archive with `sfa`, which detects all other damage.
pub(crate) fn check_section_count(mut archive: impl Read + Seek) -> io::Result<()> {
    let mut position = [0; 8];
    let mut count = [0; 4];
    let trailer_fields = archive.seek(SeekFrom::End(-16))?;
    archive.read_exact(&mut position)?;
    let position = u64::from_le_bytes(position);
    let damaged = || io::Error::new(io::ErrorKind::InvalidData, "its table of contents is wrong");
    if position >= trailer_fields {
        return Err(damaged());
    }
    archive.seek(SeekFrom::Start(position + MAGIC_BYTES))?;
    archive.read_exact(&mut count)?;
    if u32::from_le_bytes(count) <= SECTIONS_MAX { Ok(()) } else { Err(damaged()) }
}
