//! Chooses the power cuts that a test tries.
//!
//! By default, tests run in a short form with a few fixed seeds. Setting `ETCDD_POWER_CUTS` selects
//! the long form, which tries random seeds at every sync.

use std::{env, fmt, thread};

use crate::device::Image;
use crate::disk::Disk;
use crate::loss::{KEEP_NAMES, KILL_ONLY, LOSE_ALL};

/// The environment variable that sets the number of random seeds per image.
const SEED_COUNT_ENV: &str = "ETCDD_POWER_CUTS";
/// The number of power cuts that [`check_recovery`] tries in the short form. They take about a
/// second.
const RECOVERY_CUTS_SHORT: usize = 15;

/// A power cut whose result is currently loaded on the disk. If the test panics, dropping this
/// value prints which cut it was.
pub struct Cut<'a> {
    /// The disk's state before the power cut.
    pub image: &'a Image,
    /// The seed that decided what was lost.
    pub seed: u64,
}

/// Whether `ETCDD_POWER_CUTS` is set, which selects the long form of the tests.
#[must_use]
pub fn is_long_run() -> bool {
    env::var_os(SEED_COUNT_ENV).is_some()
}

/// Returns the first seed for a test that iterates over seeds itself. The long form picks a random
/// seed, and prints it.
#[must_use]
pub fn first_seed() -> u64 {
    let new = is_long_run().then(|| fastrand::u32(..).into());
    new.inspect(|seed| println!("the first seed is {seed}")).unwrap_or(LOSE_ALL)
}

/// Returns an iterator that loads one power cut after another onto the disk, starting with the last
/// image.
///
/// The short form uses at most `short_max` evenly spaced images, each with one fixed seed. The long
/// form uses every image. With `ETCDD_POWER_CUTS=N`, each image gets `N` random seeds, and up to
/// `N` of the three extreme seeds.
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

/// Stops recording, calls `check` after each [power cut](cuts()), and prints the totals. `check`
/// returns an error if the Raft log or storage engine under test refuses to open its data.
///
/// # Panics
///
/// Panics if the data is rejected although the disk has lost nothing, or if it is rejected after
/// half of the power cuts or more.
pub fn check_recovery(disk: &Disk, mut check: impl FnMut(&Cut<'_>) -> Result<(), String>) {
    let images = disk.images();
    let mut count = 0;
    let mut rejected = 0;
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
