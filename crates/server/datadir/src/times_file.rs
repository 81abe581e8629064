//! Reads and writes `DIR/member/times`, which persists the map from wall-clock time to revision.
//!
//! The first line identifies the timeline that the revisions belong to. The encoded map follows.
//!
//! The file is never synced, so that it cannot delay the Raft log. A power failure can therefore
//! leave a gap in the map.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use recovery::Timeline;
use recovery::times::{BYTES_MAX, TimeMap, TimeSample};

use crate::directory::TIMES_FILE;

/// The file that stores a member's [`TimeMap`].
#[derive(Debug)]
pub struct TimesFile {
    path: PathBuf,
    /// The timeline, the first sample and the encoded length of the map at the last successful
    /// save.
    saved: Option<(Timeline, Option<TimeSample>, usize)>,
}

impl TimesFile {
    /// Locates the file in this data directory. The file need not exist.
    #[must_use]
    pub fn at(data_dir: &Path) -> Self {
        Self { path: data_dir.join("member").join(TIMES_FILE), saved: None }
    }

    /// Reads the map, and the timeline to which it belongs.
    ///
    /// # Errors
    ///
    /// Fails if the file exists but is unreadable, or if its first line is damaged.
    pub fn load(&self) -> io::Result<(Timeline, TimeMap)> {
        let mut bytes = Vec::new();
        if self.path.exists() {
            File::open(&self.path)?.take(2 * BYTES_MAX as u64).read_to_end(&mut bytes)?;
        }
        let mut sections = bytes.splitn(2, |byte| *byte == b'\n');
        let timeline = String::from_utf8_lossy(sections.next().unwrap_or_default()).parse();
        Ok((
            timeline.map_err(io::Error::other)?,
            TimeMap::decode(sections.next().unwrap_or_default()),
        ))
    }

    /// Returns whether [`save`](Self::save) has nothing to write.
    #[must_use]
    pub fn is_current(&self, timeline: &Timeline, map: &TimeMap) -> bool {
        self.unsaved_bytes(timeline, map).is_some_and(<[u8]>::is_empty)
    }

    /// Appends the new samples, or replaces the file if older ones have changed.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error. The next call then rewrites the whole file.
    pub fn save(&mut self, timeline: &Timeline, map: &TimeMap) -> io::Result<()> {
        let unsaved = self.unsaved_bytes(timeline, map);
        self.saved = None;
        if let Some(bytes) = unsaved {
            File::options().append(true).open(&self.path)?.write_all(bytes)?;
        } else {
            let temporary = self.path.with_added_extension("tmp");
            fs::write(&temporary, [format!("{timeline}\n").as_bytes(), map.as_bytes()].concat())?;
            fs::rename(temporary, &self.path)?;
        }
        self.saved = Some((timeline.clone(), map.samples().next(), map.as_bytes().len()));
        Ok(())
    }

    /// Returns the bytes to append to the file, or `None` if the whole file must be rewritten.
    fn unsaved_bytes<'a>(&self, timeline: &Timeline, map: &'a TimeMap) -> Option<&'a [u8]> {
        let (saved, first, bytes) = self.saved.as_ref()?;
        map.as_bytes().get(*bytes..).filter(|_| saved == timeline && *first == map.samples().next())
    }
}
