//! A map from wall-clock time to revision, for finding the revision that was current at a given
//! time, as in a point-in-time restore.
//!
//! A member samples its revision at the start of each second in which it is known to be up to date.
//! Revisions never decrease along the map. Times can decrease, if the clock was set back.
//!
//! The same encoding is used in memory, on disk, in responses and in backups. A sample is two
//! varints, the time and revision deltas from the previous sample, followed by a 16-bit checksum of
//! the absolute values. So a file is append-only, and a damaged file is valid up to the damage.

use alloc::vec::Vec;
use core::iter;
use core::ops::RangeInclusive;

use prost::encoding::{decode_varint, encode_varint};
use xxhash_rust::xxh3::xxh3_64;

/// The size limit of a map. It fits one day with writes in every second. Idle time takes no space.
pub const BYTES_MAX: usize = 512 << 10;

/// If two consecutive samples are more than this many seconds apart, the time between them is a gap
/// in the map. The value tolerates one missed sample.
pub const TOLERANCE_S: i64 = 2;

/// The valid Unix times. They end before the year 9999, so every date library can print them.
const SECONDS: RangeInclusive<i64> = 0..=250_000_000_000;

/// The revision at the start of a second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TimeSample {
    /// Unix time.
    pub second: i64,
    /// The newest revision at that time.
    pub revision: i64,
    /// Whether the clock has jumped since the previous sample.
    pub follows_jump: bool,
}

/// A bounded sequence of samples. When it is full, the oldest samples are dropped.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TimeMap {
    encoded: Vec<u8>,
    last_encoded: Option<TimeSample>,
    /// The latest sample of the current idle period, which has no writes. It is encoded when the
    /// period ends.
    idle: Option<TimeSample>,
}

/// The error for a time that does not map to exactly one revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AmbiguousTime {
    /// The reason why the time is ambiguous.
    pub cause: AmbiguityCause,
    /// The candidate samples, lowest revision first.
    pub nearest: Vec<TimeSample>,
}

/// The reason why a time does not map to exactly one revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AmbiguityCause {
    /// The time is before the first sample, or the map is empty.
    BeforeStart,
    /// The time is at or after the last sample.
    AfterEnd,
    /// Keys changed while no samples were taken.
    Gap,
    /// The clock skipped or repeated this time, or has jumped since.
    ClockJump,
}

/// A decoded map, for looking up the times of many revisions.
#[derive(Debug)]
pub struct RevisionTimes(Vec<TimeSample>);

impl AmbiguityCause {
    /// Returns a phrase for an error message, to be printed after the time: "12:00 is before the
    /// first recorded time".
    #[must_use]
    pub fn description(self) -> &'static str {
        match self {
            Self::BeforeStart => "is before the first recorded time",
            Self::AfterEnd => "is after the last recorded time",
            Self::Gap => "is ambiguous, because keys changed while no times were recorded",
            Self::ClockJump => "is ambiguous, because the member's clock has jumped",
        }
    }
}

impl TimeSample {
    /// Creates a sample that does not follow a clock jump.
    #[must_use]
    pub fn new(second: i64, revision: i64) -> Self {
        Self { second, revision, follows_jump: false }
    }

    fn checksum(self) -> [u8; 2] {
        let fields = [self.second, self.revision, self.follows_jump.into()].map(i64::to_le_bytes);
        (xxh3_64(fields.as_flattened()) as u16).to_le_bytes()
    }

    /// Decodes the sample after this one. After a clock jump, the time is absolute instead of a
    /// delta.
    fn decode_next(self, bytes: &mut &[u8]) -> Option<Self> {
        let time = decode_varint(bytes).ok()?;
        let revision_delta = decode_varint(bytes).ok()?;
        let follows_jump = time & 1 == 1;
        let second = if follows_jump { 0 } else { self.second }.checked_add_unsigned(time >> 1)?;
        let next = Self {
            second,
            revision: self.revision.checked_add_unsigned(revision_delta)?,
            follows_jump,
        };
        (bytes.split_off(..2)? == next.checksum() && SECONDS.contains(&second)).then_some(next)
    }
}

impl TimeMap {
    /// Decodes a map up to its first damaged sample.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Self {
        decode(bytes).collect()
    }

    /// Returns the encoded map. It omits the end of the current idle period until
    /// [`flush`](Self::flush) is called. Later calls return the same bytes with more appended,
    /// unless the first sample has changed in between.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.encoded
    }

    /// Returns all samples, in the order in which they were taken.
    pub fn samples(&self) -> impl Iterator<Item = TimeSample> {
        decode(&self.encoded).chain(self.idle)
    }

    /// Returns the newest sample.
    #[must_use]
    pub fn last(&self) -> Option<TimeSample> {
        self.idle.or(self.last_encoded)
    }

    /// Adds a sample. If its revision is lower than the previous sample's, the member has a
    /// different history, and the map is reset. A full map drops the oldest eighth of its samples.
    pub fn record(&mut self, sample: TimeSample) {
        self.append(sample);
        if self.encoded.len() > BYTES_MAX {
            *self = self.samples().skip(self.samples().count() / 8).collect();
        }
    }

    /// Encodes the end of the current idle period.
    pub fn flush(&mut self) {
        if let Some(idle) = self.idle.take() {
            self.encode(idle);
        }
    }

    /// Returns the samples in this revision range, plus one sample on each side.
    #[must_use]
    pub fn slice(&self, revisions: RangeInclusive<i64>) -> Self {
        let before_count =
            self.samples().take_while(|sample| sample.revision < *revisions.start()).count();
        let through_end_count =
            self.samples().take_while(|sample| sample.revision <= *revisions.end()).count();
        self.samples().take(through_end_count + 1).skip(before_count.saturating_sub(1)).collect()
    }

    /// Joins consecutive slices of one history. They may overlap. The size limit does not apply.
    #[must_use]
    pub fn join(slices: &[Self]) -> Self {
        let mut map = Self::default();
        for (index, slice) in slices.iter().enumerate() {
            // A slice can end in the middle of a second. The next slice then has the final sample.
            let mut next_samples = slices.get(index + 1).into_iter().flat_map(Self::samples);
            let superseded =
                slice.last().filter(|last| next_samples.any(|sample| sample.second == last.second));
            let end = map.last();
            let position = |sample: TimeSample| (sample.revision, sample.second);
            // A jump can go back in time, so its second does not show that the map has it.
            let added = slice.samples().skip_while(|sample| match sample.follows_jump {
                true => end.is_some_and(|end| *sample == end || sample.revision < end.revision),
                false => Some(position(*sample)) <= end.map(position),
            });
            added
                .filter(|sample| Some(*sample) != superseded)
                .for_each(|added_sample| map.append(added_sample));
        }
        map
    }

    /// Returns the revision at the start of `second`.
    ///
    /// # Errors
    ///
    /// Fails if the map does not have exactly one revision for that time.
    pub fn revision_at(&self, second: i64) -> Result<i64, AmbiguousTime> {
        let mut nearest = Vec::new();
        let mut around_jump = Vec::new();
        let mut matches = 0;
        // Find each pair of consecutive samples that encloses `second`. There can be several if the
        // clock was set back. If a pair spans a gap, both of its revisions are candidates.
        for (before, after) in self.samples().zip(self.samples().skip(1)) {
            if !(before.second..after.second).contains(&second) && second != before.second {
                continue;
            }
            if after.follows_jump && second != before.second {
                around_jump.extend([before, after]);
                continue;
            }
            matches += 1;
            nearest.push(before);
            if after.second - before.second > TOLERANCE_S && second != before.second {
                nearest.push(after);
            }
        }
        nearest.dedup_by_key(|sample| sample.revision);
        let (cause, nearest) = match (&nearest[..], self.last()) {
            ([only], _) => return Ok(only.revision),
            ([_, _], _) if matches == 1 => (AmbiguityCause::Gap, nearest),
            ([_, ..], _) => (AmbiguityCause::ClockJump, nearest),
            _ if !around_jump.is_empty() => (AmbiguityCause::ClockJump, around_jump),
            (_, Some(last)) if second >= last.second => (AmbiguityCause::AfterEnd, [last].into()),
            _ => (AmbiguityCause::BeforeStart, self.samples().take(1).collect()),
        };
        Err(AmbiguousTime { cause, nearest })
    }

    /// Like [`revision_at`](Self::revision_at), but uses only the samples since the last clock
    /// jump.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as `revision_at`, and also if the time is before the last jump,
    /// because the clock may have been wrong then.
    pub fn revision_by_current_clock(&self, second: i64) -> Result<i64, AmbiguousTime> {
        let Some((index, jump)) =
            self.samples().enumerate().filter(|sample| sample.1.follows_jump).last()
        else {
            return self.revision_at(second);
        };
        if second >= jump.second {
            return Self::from_iter(self.samples().skip(index)).revision_at(second);
        }
        let mut nearest = match self.revision_at(second) {
            Ok(revision) => [TimeSample::new(second, revision)].into(),
            Err(ambiguous) => ambiguous.nearest,
        };
        nearest.push(jump);
        nearest.dedup();
        Err(AmbiguousTime { cause: AmbiguityCause::ClockJump, nearest })
    }

    /// Returns the revision at a date and time that a user has specified.
    ///
    /// # Errors
    ///
    /// Fails if either [`revision_at`](Self::revision_at) or
    /// [`revision_by_current_clock`](Self::revision_by_current_clock) fails.
    pub fn revision_of_date(&self, second: i64) -> Result<i64, AmbiguousTime> {
        self.revision_at(second).and(self.revision_by_current_clock(second))
    }

    fn append(&mut self, mut sample: TimeSample) {
        if !SECONDS.contains(&sample.second) || sample.revision < 0 {
            return;
        }
        let Some(last) = self.last().filter(|last| last.revision <= sample.revision) else {
            *self = Self::default();
            return self.encode(sample);
        };
        // A time well before the previous sample's means that the clock was set back.
        sample.follows_jump |= last.second - sample.second > TOLERANCE_S;
        if !sample.follows_jump && sample.second <= last.second {
            return;
        }
        if !sample.follows_jump && sample.revision == last.revision {
            self.idle = Some(sample);
        } else {
            self.flush();
            self.encode(sample);
        }
    }

    fn encode(&mut self, sample: TimeSample) {
        let last = self.last_encoded.replace(sample).unwrap_or_default();
        let time = sample.second.abs_diff(if sample.follows_jump { 0 } else { last.second });
        encode_varint(time << 1 | u64::from(sample.follows_jump), &mut self.encoded);
        encode_varint(sample.revision.abs_diff(last.revision), &mut self.encoded);
        self.encoded.extend(sample.checksum());
    }
}

impl FromIterator<TimeSample> for TimeMap {
    fn from_iter<I: IntoIterator<Item = TimeSample>>(samples: I) -> Self {
        let mut map = Self::default();
        samples.into_iter().for_each(|sample| map.append(sample));
        map.flush();
        map
    }
}

impl RevisionTimes {
    /// Decodes the samples of a map.
    #[must_use]
    pub fn new(map: &TimeMap) -> Self {
        Self(map.samples().collect())
    }

    /// Returns the second in which a revision was written, if that is known.
    #[must_use]
    pub fn second_of(&self, revision: i64) -> Option<i64> {
        let index = self.0.partition_point(|sample| sample.revision < revision);
        let before = self.0.get(index.checked_sub(1)?)?;
        let after = self.0.get(index)?;
        (!after.follows_jump && after.second - before.second <= TOLERANCE_S)
            .then_some(before.second)
    }
}

fn decode(mut bytes: &[u8]) -> impl Iterator<Item = TimeSample> {
    iter::successors(Some(TimeSample::default()), move |last| last.decode_next(&mut bytes)).skip(1)
}

#[cfg(test)]
mod tests;
