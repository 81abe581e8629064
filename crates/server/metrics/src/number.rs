//! Counters and gauges, and how Go writes numbers.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

/// A number that only grows.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Adds to the number.
    pub fn add(&self, amount: u64) {
        self.0.fetch_add(amount, Ordering::Relaxed);
    }

    /// The number.
    #[must_use]
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// A number that grows and shrinks.
#[derive(Debug, Default)]
pub struct Gauge(AtomicI64);

impl Gauge {
    /// Adds to the number. `change` may be negative.
    pub fn add(&self, change: i64) {
        self.0.fetch_add(change, Ordering::Relaxed);
    }

    /// Replaces the number.
    pub fn set(&self, number: i64) {
        self.0.store(number, Ordering::Relaxed);
    }

    /// The number.
    #[must_use]
    pub fn get(&self) -> i64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// A value that a page can show.
pub trait Number {
    /// The value as Prometheus stores it.
    fn number(&self) -> f64;
}

/// Implements [`Number`] for types whose conversion may round. Prometheus has only `f64`, and
/// numbers up to 2^53 are exact.
macro_rules! rounded {
    ($($kind:ty)*) => {
        $(impl Number for $kind {
            fn number(&self) -> f64 {
                *self as f64
            }
        })*
    };
}

rounded!(f64 i64 u64 usize);

impl Number for bool {
    fn number(&self) -> f64 {
        f64::from(u8::from(*self))
    }
}

impl Number for Counter {
    fn number(&self) -> f64 {
        self.get().number()
    }
}

impl Number for Gauge {
    fn number(&self) -> f64 {
        self.get().number()
    }
}

impl<N: Number> Number for &N {
    fn number(&self) -> f64 {
        (*self).number()
    }
}

/// Numbers from here on have an exponent.
const PLAIN_EXPONENT_END: i32 = 6;

/// Numbers with a lower exponent have one, too.
const PLAIN_EXPONENT_MIN: i32 = -4;

/// The number as Go's format `g` writes it: the label `le` of a histogram contains such texts, and
/// queries may compare them.
pub(crate) fn format_float(number: f64) -> String {
    if number.is_infinite() {
        return if number > 0.0 { "+Inf".to_owned() } else { "-Inf".to_owned() };
    }
    let scientific = format!("{number:e}");
    let (digits, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    let exponent: i32 = exponent.parse().unwrap_or(0);
    if (PLAIN_EXPONENT_MIN..PLAIN_EXPONENT_END).contains(&exponent) {
        return number.to_string();
    }
    let sign = if exponent < 0 { '-' } else { '+' };
    format!("{digits}e{sign}{:02}", exponent.abs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_formatted_as_in_go() {
        for (number, expected) in [
            (0.0, "0"),
            (1.0, "1"),
            (-2.5, "-2.5"),
            (0.0001, "0.0001"),
            (0.00001, "1e-05"),
            (0.8192, "0.8192"),
            (524_288.0, "524288"),
            (1_048_576.0, "1.048576e+06"),
            (8_388_608.0, "8.388608e+06"),
            (1e100, "1e+100"),
            (f64::INFINITY, "+Inf"),
            (f64::NAN, "NaN"),
        ] {
            assert_eq!(format_float(number), expected);
        }
    }
}
