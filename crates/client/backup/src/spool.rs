//! [`ChangeSpool`] keeps the changes since a member's last backup, so that a compaction cannot
//! remove them before the next one.

use std::collections::VecDeque;
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use client::{Client, Keys, Watch};
use prost::Message;
use proto::etcdserverpb::WatchResponse;
use tokio::sync::watch;

use crate::error::Error;

/// The size at which the newest responses move from memory to a file. A quiet cluster never needs a
/// file, and a gigabyte needs 128.
const SEGMENT_BYTES: usize = 8 << 20;

/// The responses of a watch on all keys. Clones share them.
#[derive(Clone)]
pub struct ChangeSpool(watch::Sender<SpooledChanges>);

/// Reads the responses that a [`ChangeSpool`] had at one point in time.
pub(crate) struct SpoolReader {
    segments: VecDeque<SpoolSegment>,
    /// The responses that follow the segments.
    tail: Bytes,
    unread: Bytes,
}

#[derive(Default)]
struct SpooledChanges {
    /// The spool has the revisions after this one, up to `last_revision`.
    after_revision: i64,
    last_revision: i64,
    segments: VecDeque<SpoolSegment>,
    /// The newest responses, each with its length.
    tail: Vec<u8>,
    has_ended: bool,
}

/// An unnamed file with responses, each with its length.
#[derive(Clone)]
struct SpoolSegment {
    file: Arc<File>,
    bytes: usize,
    last_revision: i64,
}

impl ChangeSpool {
    /// Creates an empty spool for the revisions after this one.
    #[must_use]
    pub fn new(after_revision: i64) -> Self {
        let last_revision = after_revision;
        Self(watch::Sender::new(SpooledChanges { after_revision, last_revision, ..<_>::default() }))
    }

    /// Fills the spool, with files in `directory`. Ends if the watch or the disk fails, or if
    /// `may_grow_to` refuses a size in bytes. The spool keeps what it has.
    pub async fn fill(
        &self,
        client: &Client,
        directory: &Path,
        may_grow_to: impl Fn(u64) -> bool,
    ) -> Result<(), Error> {
        let result = self.append_responses(client, directory, may_grow_to).await;
        self.0.send_modify(|spool| spool.has_ended = true);
        result
    }

    /// Returns whether the spool has stopped receiving changes.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.0.borrow().has_ended
    }

    /// Returns whether the spool is receiving all changes after this revision.
    #[must_use]
    pub fn continues(&self, revision: i64) -> bool {
        self.0.borrow().after_revision <= revision && !self.has_ended()
    }

    /// Frees the files that have only changes up to this revision.
    pub fn discard_up_to(&self, revision: i64) {
        self.0.send_modify(|spool| {
            while let Some(segment) = spool.segments.pop_front_if(|it| it.last_revision <= revision)
            {
                spool.after_revision = segment.last_revision;
            }
            if spool.segments.is_empty() && spool.last_revision <= revision {
                spool.after_revision = spool.last_revision;
                spool.tail.clear();
            }
        });
    }

    /// Waits for `last_revision`. Returns a reader whose responses include the revisions after
    /// `after_revision` up to that one, or `None` if the spool lacks some.
    pub(crate) async fn read(
        &self,
        after_revision: i64,
        last_revision: i64,
    ) -> Option<SpoolReader> {
        let mut receiver = self.0.subscribe();
        let has_last = |spool: &SpooledChanges| spool.last_revision >= last_revision;
        let spool = receiver.wait_for(|spool| has_last(spool) || spool.has_ended).await.ok()?;
        (has_last(&spool) && spool.after_revision <= after_revision).then(|| SpoolReader {
            segments: spool.segments.clone(),
            tail: Bytes::copy_from_slice(&spool.tail),
            unread: Bytes::new(),
        })
    }

    async fn append_responses(
        &self,
        client: &Client,
        directory: &Path,
        may_grow_to: impl Fn(u64) -> bool,
    ) -> Result<(), Error> {
        let watch = Watch::new(Keys::all()).start_revision(self.0.borrow().last_revision + 1);
        let mut fragments = client.watch_fragments(watch).await?;
        let mut revision = Vec::new();
        loop {
            let response = fragments.next().await?;
            response.encode_length_delimited(&mut revision).expect("a vector grows as needed");
            // The spool has only whole revisions.
            let last_record = response.events.last().and_then(|event| event.kv.as_ref());
            let Some(last_record) = last_record.filter(|_| !response.fragment) else { continue };
            let mut result = Ok(());
            self.0.send_modify(|spool| {
                spool.tail.append(&mut revision);
                spool.last_revision = last_record.mod_revision;
                if spool.tail.len() >= SEGMENT_BYTES {
                    result = spool.write_segment(directory, &may_grow_to);
                }
            });
            result?;
        }
    }
}

impl SpooledChanges {
    fn write_segment(
        &mut self,
        directory: &Path,
        may_grow_to: impl Fn(u64) -> bool,
    ) -> Result<(), Error> {
        let bytes = self.tail.len();
        let total_bytes = bytes + self.segments.iter().map(|it| it.bytes).sum::<usize>();
        if !may_grow_to(total_bytes as u64) {
            return Err(Error::new(format!("{directory:?} has no room for {total_bytes} bytes")));
        }
        let file = tempfile::tempfile_in(directory)
            .and_then(|mut file| file.write_all(&self.tail).map(|()| file.into()))
            .map_err(Error::file("write a file in", directory))?;
        self.segments.push_back(SpoolSegment { file, bytes, last_revision: self.last_revision });
        self.tail.clear();
        self.tail.shrink_to(2 * SEGMENT_BYTES);
        Ok(())
    }
}

impl SpoolReader {
    /// Returns the next response, or `None` after the last.
    pub(crate) fn next(&mut self) -> Result<Option<WatchResponse>, Error> {
        let to_error = |cause: String| Error::new(format!("cannot read spooled changes: {cause}"));
        if self.unread.is_empty() {
            self.unread = match self.segments.pop_front() {
                Some(SpoolSegment { file, bytes, .. }) => {
                    let mut content = vec![0; bytes];
                    file.read_exact_at(&mut content, 0).map_err(|it| to_error(it.to_string()))?;
                    content.into()
                }
                None if self.tail.is_empty() => return Ok(None),
                None => std::mem::take(&mut self.tail),
            };
        }
        let response = WatchResponse::decode_length_delimited(&mut self.unread);
        response.map(Some).map_err(|cause| to_error(cause.to_string()))
    }
}
