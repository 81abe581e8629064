//! Plots of a comparison: the gains, the latencies, and the effect of maintenance on puts. Each
//! plot is a self-contained SVG file.

pub(crate) mod chart;

use plotters::prelude::IntoLogRange;

use self::chart::{Bar, Panel, Scale, bars, colour, panels};
use crate::histogram::Histogram;
use crate::maintenance::SLOT;
use crate::report::{LoadCase, Report};

/// The file names and contents of all plots that have data.
pub(crate) fn all(report: &Report) -> Vec<(&'static str, String)> {
    let plots = [
        ("better.svg", gain_chart(report)),
        ("latency.svg", latency_chart(report)),
        ("maintenance.svg", maintenance_chart(report)),
    ];
    plots.into_iter().filter_map(|(name, svg)| Some((name, svg?))).collect()
}

/// A bar for each row of the table, and for each reference.
fn gain_chart(report: &Report) -> Option<String> {
    let all = report.lines.iter().flat_map(|line| {
        (0..report.tested).filter_map(move |reference| {
            let gain = line.gain(reference, report.tested)?;
            Some((format!("{}, {}", line.case, line.name), reference, gain))
        })
    });
    draw_gains(&report.servers, all)
}

/// Draws gains of the last server, each with its name and the position of its reference. A bar
/// begins at 1× and extends to the right if that server is better, otherwise to the left.
pub(crate) fn draw_gains(
    servers: &[String],
    all: impl Iterator<Item = (String, usize, f64)>,
) -> Option<String> {
    // Longer bars are cut at this value. The number beside the bar is exact.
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

/// A panel for each load and size of cluster. The horizontal axis shows quantiles from 50 % to
/// 99.99 %, the vertical axis the latency.
fn latency_chart(report: &Report) -> Option<String> {
    let mut all = Vec::new();
    for (case, server, latencies) in &report.histograms {
        let panel = panel_for(&mut all, case, Scale::Quantiles);
        panel.lines.push((*server, quantiles(latencies).into()));
    }
    panels("Latency in ms, by quantile", &report.servers, &all)
}

/// A panel for each size of cluster. The horizontal axis shows the time, the vertical axis the
/// longest latency.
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

/// The panel for a load and a size of cluster. It is added if it is missing.
fn panel_for<'a>(all: &'a mut Vec<Panel>, case: &LoadCase, scale: Scale) -> &'a mut Panel {
    let title = case.to_string();
    let position = all.iter().position(|panel| panel.title == title).unwrap_or(all.len());
    if position == all.len() {
        all.push(Panel { title, lines: Vec::new(), marks: Vec::new(), scale });
    }
    &mut all[position]
}

/// The first and the last quantile of a plot, 50 % and 99.99 %, in nines.
const NINES: (f64, f64) = (0.301, 4.0);

/// Quantiles at equal distances, in nines, with their latencies in milliseconds.
fn quantiles(latencies: &Histogram) -> [(f64, f64); 38] {
    std::array::from_fn(|step| {
        let nines = NINES.0 + (NINES.1 - NINES.0) * step as f64 / 37.0;
        (nines, latencies.quantile_ms(1.0 - 10_f64.powf(-nines)))
    })
}

#[cfg(test)]
mod tests;
