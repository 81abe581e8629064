//! Plots a benchmark report: how many times better the tested server is (its *gain*), the latency
//! distributions, and the effect of maintenance on puts. Each plot is a self-contained SVG file.

pub(crate) mod chart;

use plotters::prelude::IntoLogRange;

use self::chart::{Bar, Panel, Scale, bars, colour, panels};
use crate::histogram::Histogram;
use crate::maintenance::SLOT;
use crate::report::{LoadCase, Report};

/// Returns the file name and the SVG text of each plot that has data.
pub(crate) fn all(report: &Report) -> Vec<(&'static str, String)> {
    let plots = [
        ("better.svg", gain_chart(report)),
        ("latency.svg", latency_chart(report)),
        ("maintenance.svg", maintenance_chart(report)),
    ];
    plots.into_iter().filter_map(|(name, svg)| Some((name, svg?))).collect()
}

/// Draws one bar per table row and reference server.
fn gain_chart(report: &Report) -> Option<String> {
    let all = report.lines.iter().flat_map(|line| {
        (0..report.tested).filter_map(move |reference| {
            let gain = line.gain(reference, report.tested)?;
            Some((format!("{}, {}", line.case, line.name), reference, gain))
        })
    });
    draw_gains(&report.servers, all)
}

/// Draws the last server's gains, each given as a name, the position of the reference server, and
/// the gain. A bar starts at 1×, and extends to the right if the last server is better, and
/// otherwise to the left.
pub(crate) fn draw_gains(
    servers: &[String],
    all: impl Iterator<Item = (String, usize, f64)>,
) -> Option<String> {
    // Longer bars are clamped to this value. The label next to the bar stays exact.
    const GAIN_MAX: f64 = 20.0;
    let candidate = servers.last()?;
    let rows = all.map(|(name, reference, gain)| Bar {
        name,
        span: gain.clamp(1.0 / GAIN_MAX, 1.0)..gain.clamp(1.0, GAIN_MAX),
        label: format!("{gain:.2}"),
        colour: colour(servers, reference),
    });
    let rows: Vec<Bar> = rows.collect();
    let least = rows.iter().map(|bar| bar.span.start).fold(0.5, f64::min);
    let most = rows.iter().map(|bar| bar.span.end).fold(2.0, f64::max);
    let title = format!("How many times better {candidate} is");
    (!rows.is_empty()).then(|| bars(&title, servers, (least..most).log_scale(), &rows))
}

/// Draws one panel per workload and cluster size. The horizontal axis shows quantiles from 50% to
/// 99.99%, and the vertical axis shows the latency.
fn latency_chart(report: &Report) -> Option<String> {
    let mut all = Vec::new();
    for (case, server, latencies) in &report.histograms {
        let panel = panel_for(&mut all, case, Scale::Quantiles);
        panel.lines.push((*server, quantiles(latencies).into()));
    }
    panels("Latency in ms, by quantile", &report.servers, &all)
}

/// Draws one panel per cluster size. The horizontal axis shows time, and the vertical axis shows
/// the maximum latency.
fn maintenance_chart(report: &Report) -> Option<String> {
    let mut all = Vec::new();
    for line in &report.timelines {
        let panel = panel_for(&mut all, &line.case, Scale::Logarithmic);
        let seconds = (0..).map(|slot| (SLOT * slot).as_secs_f64());
        let ms = line.longest_ms.iter().map(|ms| ms.max(0.01));
        panel.lines.push((line.server, seconds.zip(ms).collect()));
        for (name, began) in &line.marks {
            let colour = colour(&report.servers, line.server);
            panel.marks.push((*began, name.to_string(), colour));
        }
    }
    let title = "Longest latency in ms of the puts that were due in each tenth of a second";
    panels(title, &report.servers, &all)
}

/// Returns the panel for a workload and cluster size, and adds it if it is missing.
fn panel_for<'a>(all: &'a mut Vec<Panel>, case: &LoadCase, scale: Scale) -> &'a mut Panel {
    let title = case.to_string();
    let position = all.iter().position(|panel| panel.title == title).unwrap_or(all.len());
    if position == all.len() {
        all.push(Panel { title, lines: Vec::new(), marks: Vec::new(), scale });
    }
    &mut all[position]
}

/// The first and the last plotted quantile, 50% and 99.99%, in *nines*: `-log10(1 - quantile)`.
const NINES: (f64, f64) = (0.301, 4.0);

/// Returns evenly spaced quantiles, in nines, each with its latency in milliseconds.
fn quantiles(latencies: &Histogram) -> [(f64, f64); 38] {
    std::array::from_fn(|step| {
        let nines = NINES.0 + (NINES.1 - NINES.0) * step as f64 / 37.0;
        (nines, latencies.quantile_ms(1.0 - 10_f64.powf(-nines)))
    })
}

#[cfg(test)]
mod tests;
