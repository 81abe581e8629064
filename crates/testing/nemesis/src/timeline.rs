//! The record of a nemesis run: its faults, its operator actions, and the latency and errors of its
//! client calls.

use std::fs;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use nemesis::GoCall;

/// A call or watch event that takes longer than this counts as an error. An election takes less.
const LATE: Duration = Duration::from_secs(3);

pub(crate) struct RunTimeline {
    /// The output of the run.
    pub(crate) log: String,
    pub(crate) calls: Vec<GoCall>,
}

/// Prints a timestamped line to the run's log, from which the timeline is built.
pub(crate) fn record_event(kind: &str, text: &str) {
    let now = UNIX_EPOCH.elapsed().expect("the clock is after 1970");
    println!("{:.3} {kind} {text}", now.as_secs_f64());
}

/// Counts the lines that contain `text` in all logs of the run in `dir`.
pub(crate) fn count_log_lines(dir: &Path, text: &str) -> usize {
    let entries = fs::read_dir(dir).expect("each run has a directory");
    let paths = entries.map(|entry| entry.expect("the directory is readable").path());
    let logs = paths.filter(|path| path.extension().is_some_and(|extension| extension == "log"));
    let count = |log: Vec<u8>| String::from_utf8_lossy(&log).matches(text).count();
    logs.map(|path| count(fs::read(path).expect("the log is readable"))).sum()
}

impl RunTimeline {
    pub(crate) fn read(dir: &Path) -> Self {
        let log = fs::read_to_string(dir.join("run.log")).expect("each run has a log");
        Self { log, calls: GoCall::read_all(dir) }
    }

    /// Returns the number of recorded events of a kind, such as `fault`.
    pub(crate) fn count(&self, kind: &str) -> usize {
        self.events().filter(|(_, text)| text.starts_with(kind)).count()
    }

    /// Returns the number of calls that failed, plus the calls and watch events that were late.
    pub(crate) fn disruptions(&self) -> usize {
        let has_failed = |call: &GoCall| call.error.is_some() && call.watcher.is_none();
        self.calls.iter().filter(|call| has_failed(call) || call.latency > LATE).count()
    }

    /// Renders the timeline as SVG. Time runs downwards, so that each event has its own line of
    /// text.
    pub(crate) fn plot(&self) -> String {
        let mut text = String::new();
        self.draw(&mut text).expect("drawing into a String does not fail");
        text
    }

    fn draw(&self, text: &mut String) -> Result<(), Box<dyn std::error::Error>> {
        use plotters::prelude::*;
        const LINE_PIXELS: f64 = 13.0;
        const SECOND_PIXELS: f64 = 30.0;
        let starts = self.calls.iter().map(|call| call.started_at.as_secs_f64());
        let times = || starts.clone().chain(self.events().map(|(time, _)| time));
        let first = times().fold(f64::MAX, f64::min);
        let length = times().fold(first, f64::max) - first + 3.0;
        let size = (900, 80 + (length * SECOND_PIXELS) as u32);
        let canvas = SVGBackend::with_string(text, size).into_drawing_area();
        canvas.fill(&WHITE)?;
        let title = "Latency in ms, by second: calls (blue), events (green) and errors (red)";
        let mut chart = ChartBuilder::on(&canvas);
        chart.caption(title, ("sans-serif", 15)).margin_right(260);
        chart.top_x_label_area_size(25).y_label_area_size(45);
        let mut chart = chart.build_cartesian_2d((1.0..1e5).log_scale(), length..0.0)?;
        chart.configure_mesh().max_light_lines(0).disable_y_mesh().draw()?;
        chart.draw_series(self.calls.iter().map(|call| {
            let colour = if call.watcher.is_some() { GREEN } else { BLUE };
            let colour = if call.error.is_some() { RED } else { colour };
            let ms = (call.latency.as_secs_f64() * 1e3).clamp(1.0, 1e5);
            Circle::new((ms, call.started_at.as_secs_f64() - first), 2, colour.mix(0.5).filled())
        }))?;
        let mut row = f64::MIN;
        for (time, label) in self.events().map(|(time, label)| (time - first, label)) {
            chart.draw_series(LineSeries::new([(1.0, time), (1e5, time)], BLACK.mix(0.3)))?;
            row = time.max(row + LINE_PIXELS / SECOND_PIXELS);
            chart.draw_series([Text::new(label.to_owned(), (1e5, row), ("sans-serif", 14))])?;
        }
        Ok(canvas.present()?)
    }

    fn events(&self) -> impl Iterator<Item = (f64, &str)> {
        let lines = self.log.lines().filter_map(|line| line.split_once(' '));
        lines.filter_map(|(time, text)| Some((time.parse().ok()?, text)))
    }
}
