//! Counters and gauges, and Go-compatible number formatting.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

/// A metric that only increases.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Increases the counter by `amount`.
    pub fn add(&self, amount: u64) {
        self.0.fetch_add(amount, Ordering::Relaxed);
    }

    /// Returns the current value.
    #[must_use]
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// A metric that can increase and decrease.
#[derive(Debug, Default)]
pub struct Gauge(AtomicI64);

impl Gauge {
    /// Adds `change`, which may be negative.
    pub fn add(&self, change: i64) {
        self.0.fetch_add(change, Ordering::Relaxed);
    }

    /// Sets the gauge to `number`.
    pub fn set(&self, number: i64) {
        self.0.store(number, Ordering::Relaxed);
    }

    /// Returns the current value.
    #[must_use]
    pub fn get(&self) -> i64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// A value that can be exported as a Prometheus sample.
pub trait Number {
    /// Converts the value to `f64`, the only type that Prometheus stores.
    fn number(&self) -> f64;
}

/// Implements [`Number`] for types whose conversion to `f64` may round. Integers up to 2^53 are
/// exact.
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

/// Numbers with at least this decimal exponent use scientific notation.
const PLAIN_EXPONENT_END: i32 = 6;

/// Numbers with a decimal exponent below this one use scientific notation.
const PLAIN_EXPONENT_MIN: i32 = -4;

/// Formats a number like Go's `%g`. The exact text matters, because it appears in a histogram's
/// `le` label, which queries may match as a string.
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
