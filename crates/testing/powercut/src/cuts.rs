//! Which power cuts a test tries.

use std::{env, fmt, thread};

use crate::device::Image;
use crate::disk::Disk;
use crate::loss::{KEEP_NAMES, KILL_ONLY, LOSE_ALL};

/// The variable with the number of new seeds for each image.
const SEED_COUNT_ENV: &str = "ETCDD_POWER_CUTS";
/// The number of power cuts of a log or an engine in the short form. They take about a second.
const RECOVERY_CUTS_SHORT: usize = 15;

/// A power cut whose result is on the disk. If the test panics, this value prints itself.
pub struct Cut<'a> {
    /// The state before the power cut.
    pub image: &'a Image,
    /// The seed that has decided what is lost.
    pub seed: u64,
}

/// Whether `ETCDD_POWER_CUTS` asks for the long form of the tests.
#[must_use]
pub fn is_long_run() -> bool {
    env::var_os(SEED_COUNT_ENV).is_some()
}

/// The first seed of a test that counts its seeds itself. The long form prints a new one.
#[must_use]
pub fn first_seed() -> u64 {
    let new = is_long_run().then(|| fastrand::u32(..).into());
    new.inspect(|seed| println!("the first seed is {seed}")).unwrap_or(LOSE_ALL)
}

/// Loads one power cut after the other onto the disk, beginning with the last image.
///
/// The short form takes at most `short_max` images, evenly spread, each with one fixed seed. The
/// long form takes all, each with as many new seeds as `ETCDD_POWER_CUTS` says, and with as many
/// of the three extremes.
pub fn cuts<'a>(
    disk: &'a Disk,
    images: &'a [Image],
    short_max: usize,
) -> impl Iterator<Item = Cut<'a>> {
    let step = if is_long_run() { 1 } else { images.len().div_ceil(short_max) };
    let images = images.iter().rev().step_by(step).zip(0..);
    images.flat_map(move |(image, position)| {
        seeds(position).into_iter().map(move |seed| {
            disk.load(image, seed);
            Cut { image, seed }
        })
    })
}

/// Ends the recording, calls `check` after each of its [power cuts](cuts()), and prints the totals.
/// An error of `check` is the reason for which a log or an engine refuses its data.
///
/// # Panics
///
/// If the part refuses although the disk has lost nothing, or after most power cuts.
pub fn check_recovery(disk: &Disk, mut check: impl FnMut(&Cut<'_>) -> Result<(), String>) {
    let (images, mut count, mut rejected) = (disk.images(), 0, 0);
    for cut in cuts(disk, &images, RECOVERY_CUTS_SHORT) {
        count += 1;
        if let Err(reason) = check(&cut) {
            assert_ne!(cut.seed, KILL_ONLY, "{reason}");
            println!("refused after {cut}: {reason}");
            rejected += 1;
        }
    }
    println!("{count} power cuts in {} images; {rejected} refusals", images.len());
    assert!(2 * rejected < count, "the part refuses too often");
}

fn seeds(position: u64) -> Vec<u64> {
    let mut extremes = [LOSE_ALL, KEEP_NAMES, KILL_ONLY];
    let Ok(count) = env::var(SEED_COUNT_ENV) else {
        return vec![*extremes.get(position as usize % 5).unwrap_or(&position)];
    };
    let count: usize = count.parse().expect("ETCDD_POWER_CUTS is a number");
    fastrand::shuffle(&mut extremes);
    extremes.into_iter().take(count).chain((0..count).map(|_| fastrand::u64(..))).collect()
}

impl fmt::Display for Cut<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "a power cut with seed {} at {}", self.seed, self.image)
    }
}

impl Drop for Cut<'_> {
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("after {self}");
        }
    }
}
