//! Values on the command line that several benchmarks accept.

use std::num::{NonZeroU32, ParseIntError};
use std::ops::RangeBounds;
use std::time::Duration;

use clap::ValueEnum;
use clap::builder::RangedU64ValueParser;

/// Accepts the numbers of a range.
pub(crate) fn within(range: impl RangeBounds<u64>) -> RangedU64ValueParser<usize> {
    RangedU64ValueParser::new().range(range)
}

/// Accepts a positive number of seconds.
pub(crate) fn seconds(text: &str) -> Result<Duration, ParseIntError> {
    Ok(Duration::from_secs(text.parse::<NonZeroU32>()?.get().into()))
}

/// Accepts a positive number of minutes.
pub(crate) fn minutes(text: &str) -> Result<Duration, ParseIntError> {
    Ok(seconds(text)? * 60)
}

/// An enum whose variants the command line selects by name.
pub(crate) trait Choice: ValueEnum + Copy + PartialEq {
    /// The name on the command line and in reports.
    fn name(self) -> String {
        self.to_possible_value().expect("no variant is skipped").get_name().to_owned()
    }

    /// The names of some variants, separated by commas.
    fn list(variants: &[Self]) -> String {
        variants.iter().map(|variant| variant.name()).collect::<Vec<_>>().join(",")
    }

    /// The given variants in the order of their declaration, or all if none is given.
    fn selected(requested: &[Self]) -> Vec<Self> {
        let all = Self::value_variants().iter().copied();
        all.filter(|variant| requested.is_empty() || requested.contains(variant)).collect()
    }
}

impl<T: ValueEnum + Copy + PartialEq> Choice for T {}
