//! The progress bar of etcd's `check` commands.

use std::io::{IsTerminal, stderr};
use std::time::{Duration, Instant};

/// A line of this length does not wrap on a terminal of the usual width.
const COLUMNS: usize = 79;

/// A line on standard error. Its last state is printed when this value is dropped, and only a
/// terminal gets the earlier ones.
pub(crate) struct Bar {
    done: u64,
    total: u64,
    begun: Instant,
}

impl Bar {
    pub(crate) fn new(total: u64) -> Self {
        Self { done: 0, total, begun: Instant::now() }
    }

    pub(crate) fn set(&mut self, done: u64) {
        self.done = done.min(self.total);
    }

    pub(crate) fn draw(&self) {
        if stderr().is_terminal() {
            eprint!("{}\r", line(self.done, self.total, self.begun.elapsed()));
        }
    }
}

impl Drop for Bar {
    fn drop(&mut self) {
        eprintln!("{}", line(self.done, self.total, self.begun.elapsed()));
    }
}

fn line(done: u64, total: u64, took: Duration) -> String {
    let share = done as f64 / total as f64;
    let speed = match done {
        0 => "?".to_owned(),
        _ => format!("{:.0}", done as f64 / took.as_secs_f64()),
    };
    let left = format!("{done} / {total} [");
    let right = format!("] {:.2}% {speed} p/s", share * 100.0);
    let width = COLUMNS.saturating_sub(left.len() + right.len());
    let mut arrow = "-".repeat((share * width as f64).ceil() as usize);
    if done < total && arrow.pop().is_some() {
        arrow.push('>');
    }
    format!("{left}{arrow:_<width$}{right}")
}

#[cfg(test)]
mod tests {
    use super::{Duration, line};

    #[test]
    fn the_arrow_grows_in_a_line_of_constant_length() {
        let at = |done| line(done, 60, Duration::from_secs(15));
        assert_eq!(at(0), format!("0 / 60 [{:_<58}] 0.00% ? p/s", ""));
        assert_eq!(at(15), format!("15 / 60 [{:_<56}] 25.00% 1 p/s", "------------->"));
        assert_eq!(at(60), format!("60 / 60 [{:-<55}] 100.00% 4 p/s", ""));
    }
}
