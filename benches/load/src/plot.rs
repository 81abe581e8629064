//! Plots of a comparison: the gains, the latencies, and the effect of maintenance on puts. Each
//! plot is a self-contained SVG file.

pub(crate) mod canvas;

use std::time::Duration;

use crate::histogram::Histogram;
use crate::measure::{Target, target};
use crate::report::{Curve, Report, Timeline, plural};
use crate::upkeep::SLOT;

use canvas::{Axis, Canvas};

/// The colours of the servers. The candidate, the last server, has the first colour.
const COLOURS: [&str; 4] = ["#c2410c", "#1d4ed8", "#0f766e", "#7c3aed"];
pub(crate) const INK: &str = "#222222";
pub(crate) const FAINT: &str = "#d4d4d4";

/// The file names and contents of all plots that have data.
pub(crate) fn all(report: &Report) -> Vec<(&'static str, String)> {
    let pictures = [
        ("better.svg", better(report)),
        ("latency.svg", latency(report)),
        ("maintenance.svg", maintenance(report)),
    ];
    pictures.into_iter().filter_map(|(name, picture)| Some((name, picture?))).collect()
}

pub(crate) fn colour(report: &Report, server: usize) -> &'static str {
    COLOURS[(report.servers.len() - 1 - server) % COLOURS.len()]
}

/// A bar for each row of the table. It begins at 1× and extends to the right if the candidate is
/// better, otherwise to the left. A mark shows the target.
fn better(report: &Report) -> Option<String> {
    const ROW: f64 = 14.0;
    const NAMES: f64 = 430.0;
    const WIDTH: f64 = 960.0;
    // Longer bars are cut at this value. The number beside the bar is exact.
    const GAIN_MAX: f64 = 20.0;
    let references = report.servers.len().checked_sub(1)?;
    let mut bars = Vec::new();
    for row in report.rows().iter().filter(|row| row.measure.is_comparable()) {
        for members in report.members() {
            for reference in 0..references {
                let gain = report.gain(reference, members, row.load, row.measure);
                let wanted = match target(row.load, row.measure) {
                    Some(Target::Better(wanted)) => Some(wanted),
                    _ => None,
                };
                let size = plural(members, "member");
                let name = format!("{}, {}, {size}", row.load, row.measure.name());
                bars.extend(gain.map(|gain| (name, reference, gain, wanted)));
            }
        }
    }
    let gains = bars.iter().map(|(_, _, gain, _)| gain.clamp(1.0 / GAIN_MAX, GAIN_MAX));
    let (least, most) =
        gains.fold((0.5_f64, 2.0_f64), |(least, most), gain| (least.min(gain), most.max(gain)));
    let axis = Axis::logarithmic((least, most), (NAMES, WIDTH - 60.0));
    let top = 50.0 + 16.0 * references as f64;
    let height = top + ROW * bars.len() as f64 + 10.0;
    let mut canvas = Canvas::new(WIDTH, height);
    let candidate = report.servers.last()?;
    canvas.text((10.0, 20.0), &format!("How many times better {candidate} is than …"), INK);
    for reference in 0..references {
        let y = 38.0 + 16.0 * reference as f64;
        canvas.text((20.0, y), &report.servers[reference], colour(report, reference));
    }
    for tick in axis.ticks() {
        let at = axis.place(tick);
        canvas.line((at, top - 8.0), (at, height - 5.0), if tick == 1.0 { INK } else { FAINT });
        canvas.text((at - 6.0, top - 12.0), &format!("{tick}×"), INK);
    }
    for (position, (name, reference, gain, wanted)) in bars.iter().enumerate() {
        let y = top + ROW * position as f64;
        canvas.text((10.0, y + 10.0), name, INK);
        let (one, end) = (axis.place(1.0), axis.place(gain.clamp(least, most)));
        let size = ((end - one).abs(), ROW - 4.0);
        canvas.bar((one.min(end), y + 2.0), size, colour(report, *reference));
        canvas.text((one.max(end) + 4.0, y + 10.0), &format!("{gain:.2}"), INK);
        if let Some(wanted) = wanted.filter(|wanted| *wanted <= most) {
            let at = axis.place(wanted);
            canvas.line((at, y), (at, y + ROW), "#dc2626");
        }
    }
    (!bars.is_empty()).then(|| canvas.finish())
}

/// A panel for each load and size of cluster. The horizontal axis shows quantiles from 50 % to
/// 99.99 %, the vertical axis the latency.
fn latency(report: &Report) -> Option<String> {
    let mut panels: Vec<(String, Vec<&Curve>)> = Vec::new();
    for curve in &report.curves {
        let title = format!("{}, {}", curve.load, plural(curve.members, "member"));
        match panels.iter_mut().find(|(known, _)| *known == title) {
            Some((_, curves)) => curves.push(curve),
            None => panels.push((title, vec![curve])),
        }
    }
    let draw = |canvas: &mut Canvas, at: (f64, f64), curves: &[&Curve]| {
        let times = |curve: &&Curve| quantiles(&curve.latencies).map(|(_, time)| time);
        let all: Vec<f64> = curves.iter().flat_map(times).collect();
        let right = Axis::linear(NINES, (at.0 + 45.0, at.0 + PANEL.0 - 15.0));
        let up = up_axis(&all, at);
        frame(canvas, at, &up);
        for (text, nines) in [("50 %", NINES.0), ("90", 1.0), ("99", 2.0), ("99.9", 3.0)] {
            canvas.text((right.place(nines) - 8.0, at.1 + PANEL.1 - 8.0), text, INK);
        }
        for curve in curves {
            let points = quantiles(&curve.latencies);
            let points = points.map(|(nines, ms)| (right.place(nines), up.place(ms)));
            canvas.polyline(&points, colour(report, curve.server));
        }
    };
    multiples(report, "Latency in ms, by quantile", &panels, draw)
}

/// A panel for each size of cluster. The horizontal axis shows the time, the vertical axis the
/// longest latency.
fn maintenance(report: &Report) -> Option<String> {
    let mut panels: Vec<(String, Vec<&Timeline>)> = Vec::new();
    for line in &report.timelines {
        let title = format!("{}, {}", line.load, plural(line.members, "member"));
        match panels.iter_mut().find(|(known, _)| *known == title) {
            Some((_, lines)) => lines.push(line),
            None => panels.push((title, vec![line])),
        }
    }
    let draw = |canvas: &mut Canvas, at: (f64, f64), lines: &[&Timeline]| {
        let ms = |time: &Duration| (time.as_secs_f64() * 1_000.0).max(0.01);
        let all: Vec<f64> = lines.iter().flat_map(|line| line.longest.iter().map(ms)).collect();
        let slots = lines.iter().map(|line| line.longest.len()).max().unwrap_or(1);
        let seconds = slots as f64 * SLOT.as_secs_f64();
        let right = Axis::linear((0.0, seconds), (at.0 + 45.0, at.0 + PANEL.0 - 15.0));
        let up = up_axis(&all, at);
        frame(canvas, at, &up);
        for line in lines {
            let colour = colour(report, line.server);
            let second = |slot: usize| slot as f64 * SLOT.as_secs_f64();
            let points: Vec<(f64, f64)> = (line.longest.iter().enumerate())
                .map(|(slot, time)| (right.place(second(slot)), up.place(ms(time))))
                .collect();
            canvas.polyline(&points, colour);
            for (name, began) in &line.marks {
                let x = right.place(began.as_secs_f64());
                canvas.line((x, at.1 + 24.0), (x, at.1 + PANEL.1 - 20.0), colour);
                canvas.text((x + 2.0, at.1 + PANEL.1 - 8.0), name, colour);
            }
        }
    };
    let title = "Longest latency in ms of the puts that were due in each tenth of a second";
    multiples(report, title, &panels, draw)
}

/// A panel's width and height.
pub(crate) const PANEL: (f64, f64) = (320.0, 220.0);
const PANELS_ACROSS: usize = 3;

/// Draws panels in rows, below a title and the names of the servers.
pub(crate) fn multiples<T>(
    report: &Report,
    title: &str,
    panels: &[(String, Vec<T>)],
    draw: impl Fn(&mut Canvas, (f64, f64), &[T]),
) -> Option<String> {
    const TOP: f64 = 50.0;
    if panels.is_empty() {
        return None;
    }
    let down = panels.len().div_ceil(PANELS_ACROSS);
    let size = (PANEL.0 * PANELS_ACROSS as f64, TOP + PANEL.1 * down as f64);
    let mut canvas = Canvas::new(size.0, size.1);
    canvas.text((10.0, 20.0), title, INK);
    for (server, name) in report.servers.iter().enumerate() {
        canvas.text((20.0 + 200.0 * server as f64, 38.0), name, colour(report, server));
    }
    for (position, (title, things)) in panels.iter().enumerate() {
        let x = PANEL.0 * (position % PANELS_ACROSS) as f64;
        let y = TOP + PANEL.1 * (position / PANELS_ACROSS) as f64;
        canvas.text((x + 45.0, y + 16.0), title, INK);
        draw(&mut canvas, (x, y), things);
    }
    Some(canvas.finish())
}

/// The vertical axis of a panel, from the lowest to the highest of these values.
pub(crate) fn up_axis(values: &[f64], at: (f64, f64)) -> Axis {
    let least = values.iter().copied().fold(f64::MAX, f64::min);
    let most = values.iter().copied().fold(f64::MIN, f64::max);
    Axis::logarithmic((least, most), (at.1 + PANEL.1 - 22.0, at.1 + 24.0))
}

pub(crate) fn frame(canvas: &mut Canvas, at: (f64, f64), up: &Axis) {
    for tick in up.ticks() {
        let y = up.place(tick);
        canvas.line((at.0 + 45.0, y), (at.0 + PANEL.0 - 15.0, y), FAINT);
        canvas.text((at.0 + 8.0, y + 4.0), &tick.to_string(), INK);
    }
}

/// The first and the last quantile of a plot, 50 % and 99.99 %, in *nines*: `-log10(1 - quantile)`.
/// So 90 % is 1 and 99 % is 2.
const NINES: (f64, f64) = (0.301, 4.0);

/// Quantiles at equal distances, in nines, with their latencies in milliseconds.
fn quantiles(latencies: &Histogram) -> [(f64, f64); 38] {
    std::array::from_fn(|step| {
        let nines = NINES.0 + (NINES.1 - NINES.0) * step as f64 / 37.0;
        let time = latencies.quantile(1.0 - 10_f64.powf(-nines));
        (nines, (time.as_secs_f64() * 1_000.0).max(0.001))
    })
}

#[cfg(test)]
mod tests;
