//! The progress bar of the `check` commands, which looks like the one in etcd's `etcdctl`.

use std::io::{IsTerminal, stderr};
use std::time::{Duration, Instant};

/// The width of the bar, which avoids wrapping on an 80-column terminal.
const COLUMNS: usize = 79;

/// A progress bar on standard error. The final state is printed on drop. Intermediate states are
/// drawn only on a terminal.
pub(crate) struct ProgressBar {
    done: u64,
    total: u64,
    started: Instant,
}

impl ProgressBar {
    pub(crate) fn new(total: u64) -> Self {
        Self { done: 0, total, started: Instant::now() }
    }

    pub(crate) fn set(&mut self, done: u64) {
        self.done = done.min(self.total);
    }

    pub(crate) fn draw(&self) {
        if stderr().is_terminal() {
            eprint!("{}\r", render(self.done, self.total, self.started.elapsed()));
        }
    }
}

impl Drop for ProgressBar {
    fn drop(&mut self) {
        eprintln!("{}", render(self.done, self.total, self.started.elapsed()));
    }
}

fn render(done: u64, total: u64, elapsed: Duration) -> String {
    let fraction = done as f64 / total as f64;
    let speed = match done {
        0 => "?".to_owned(),
        _ => format!("{:.0}", done as f64 / elapsed.as_secs_f64()),
    };
    let left = format!("{done} / {total} [");
    let right = format!("] {:.2}% {speed} p/s", fraction * 100.0);
    let width = COLUMNS.saturating_sub(left.len() + right.len());
    let mut arrow = "-".repeat((fraction * width as f64).ceil() as usize);
    if done < total && arrow.pop().is_some() {
        arrow.push('>');
    }
    format!("{left}{arrow:_<width$}{right}")
}

#[cfg(test)]
mod tests {
    use super::{Duration, render};

    #[test]
    fn the_arrow_grows_in_a_line_of_constant_length() {
        let line_at = |done| render(done, 60, Duration::from_secs(15));
        assert_eq!(line_at(0), format!("0 / 60 [{:_<58}] 0.00% ? p/s", ""));
        assert_eq!(line_at(15), format!("15 / 60 [{:_<56}] 25.00% 1 p/s", "------------->"));
        assert_eq!(line_at(60), format!("60 / 60 [{:-<55}] 100.00% 4 p/s", ""));
    }
}
