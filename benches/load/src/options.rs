//! Parsers for command-line values that several benchmarks accept.

use std::num::{NonZeroU32, ParseIntError};
use std::ops::RangeBounds;
use std::time::Duration;

use clap::ValueEnum;
use clap::builder::RangedU64ValueParser;

/// Returns a parser that accepts integers within `range`.
pub(crate) fn within(range: impl RangeBounds<u64>) -> RangedU64ValueParser<usize> {
    RangedU64ValueParser::new().range(range)
}

/// Parses a positive number of seconds.
pub(crate) fn seconds(text: &str) -> Result<Duration, ParseIntError> {
    Ok(Duration::from_secs(text.parse::<NonZeroU32>()?.get().into()))
}

/// Parses a positive number of minutes.
pub(crate) fn minutes(text: &str) -> Result<Duration, ParseIntError> {
    Ok(seconds(text)? * 60)
}

/// An enum whose variants are selected by name on the command line.
pub(crate) trait Choice: ValueEnum + Copy + PartialEq {
    /// Returns the variant's name on the command line and in reports.
    fn name(self) -> String {
        self.to_possible_value().expect("no variant is skipped").get_name().to_owned()
    }

    /// Joins the names of the variants with commas.
    fn list(variants: &[Self]) -> String {
        variants.iter().map(|variant| variant.name()).collect::<Vec<_>>().join(",")
    }

    /// Returns the requested variants in declaration order, or all variants if none was requested.
    fn selected(requested: &[Self]) -> Vec<Self> {
        let all = Self::value_variants().iter().copied();
        all.filter(|variant| requested.is_empty() || requested.contains(variant)).collect()
    }
}

impl<T: ValueEnum + Copy + PartialEq> Choice for T {}
