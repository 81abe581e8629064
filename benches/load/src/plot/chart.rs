//! Draws SVG charts with `plotters`: grids of line or scatter panels, and horizontal bar charts.

use std::error::Error;
use std::ops::Range;

use plotters::coord::Shift;
use plotters::coord::ranged1d::{AsRangedCoord, ValueFormatter};
use plotters::prelude::*;

/// The colours of the servers. The server under test is listed last, and gets the first colour.
pub(crate) const COLOURS: [RGBColor; 4] =
    [RGBColor(194, 65, 12), RGBColor(29, 78, 216), RGBColor(15, 118, 110), RGBColor(124, 58, 237)];
pub(crate) const LIGHT_GREY: RGBColor = RGBColor(212, 212, 212);
const FONT: (&str, u32) = ("sans-serif", 13);

const PANEL_SIZE: (u32, u32) = (320, 220);
const PANELS_ACROSS: usize = 3;
/// The height of a chart's title and legend.
const HEADER_HEIGHT: u32 = 44;
const BAR_HEIGHT: u32 = 15;

/// Smaller values are clamped to this one on a logarithmic axis, which has no zero.
const LOGARITHMIC_MIN: f64 = 0.001;

type Area<'a> = DrawingArea<SVGBackend<'a>, Shift>;
type DrawResult = Result<(), Box<dyn Error>>;

/// The scales of a panel's axes.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Scale {
    /// Both axes are linear, and start at zero.
    Linear,
    /// The vertical axis is logarithmic.
    Logarithmic,
    BothLogarithmic,
    /// Like `Logarithmic`, but the horizontal axis shows quantiles in *nines*: `-log10(1 -
    /// quantile)`. So 90% is 1, and 99% is 2.
    Quantiles,
}

/// One line chart in the grid that [`panels`] draws.
pub(crate) struct Panel {
    pub(crate) title: String,
    /// For each line, the position of its server and its points.
    pub(crate) lines: Vec<(usize, Vec<(f64, f64)>)>,
    /// Vertical marker lines, each with its x value, label and colour.
    pub(crate) marks: Vec<(f64, String, RGBColor)>,
    pub(crate) scale: Scale,
}

/// One scatter plot in the grid that [`scatters`] draws. Its vertical axis is logarithmic.
pub(crate) struct Scatter {
    pub(crate) title: String,
    pub(crate) dots: Vec<Dot>,
}

/// A point in a [`Scatter`].
pub(crate) struct Dot {
    /// The position of the server, which determines the colour.
    pub(crate) server: usize,
    pub(crate) x: f64,
    pub(crate) y: f64,
    pub(crate) is_cross: bool,
}

/// A row in [`bars`].
pub(crate) struct Bar {
    pub(crate) name: String,
    pub(crate) span: Range<f64>,
    /// The text next to the bar.
    pub(crate) label: String,
    pub(crate) colour: RGBColor,
}

pub(crate) fn colour(servers: &[String], server: usize) -> RGBColor {
    COLOURS[(servers.len() - 1 - server) % COLOURS.len()]
}

/// Draws a grid of line charts. Returns `None` if there are no panels.
pub(crate) fn panels(title: &str, servers: &[String], panels: &[Panel]) -> Option<String> {
    grid(title, servers, panels, |area, panel| {
        let points = || panel.lines.iter().flat_map(|(_, points)| points);
        let x = span(points().map(|point| point.0));
        let y = span(points().map(|point| point.1));
        match panel.scale {
            Scale::Linear => panel.draw(area, servers, 0.0..x.end, 0.0..y.end),
            Scale::BothLogarithmic => panel.draw(area, servers, log_axis(x), log_axis(y)),
            _ => panel.draw(area, servers, x, log_axis(y)),
        }
    })
}

/// Draws a grid of scatter plots that share the same vertical axis. Returns `None` if there are no
/// panels.
pub(crate) fn scatters(title: &str, servers: &[String], panels: &[Scatter]) -> Option<String> {
    let y = span(panels.iter().flat_map(|panel| &panel.dots).map(|dot| dot.y));
    grid(title, servers, panels, |area, panel| {
        let x = || panel.dots.iter().map(|dot| dot.x);
        let x = x().fold(0.0, f64::min)..span(x()).end;
        let mut chart = builder(area, &panel.title).build_cartesian_2d(x, log_axis(y.clone()))?;
        let mut mesh = chart.configure_mesh();
        mesh.max_light_lines(0).x_labels(6).x_label_formatter(&tick_label);
        mesh.y_label_formatter(&tick_label).draw()?;
        for dot in &panel.dots {
            let at = (dot.x, dot.y.max(y.start));
            let colour = colour(servers, dot.server);
            if dot.is_cross {
                chart.plotting_area().draw(&Cross::new(at, 4_i32, colour))?;
            } else {
                chart.plotting_area().draw(&Circle::new(at, 2_i32, colour.mix(0.6).filled()))?;
            }
        }
        Ok(())
    })
}

/// Draws a horizontal bar chart, with the names on the left.
pub(crate) fn bars<X>(title: &str, servers: &[String], axis: X, bars: &[Bar]) -> String
where
    X: AsRangedCoord<Value = f64, CoordDescType: ValueFormatter<f64>>,
{
    let names = bars.iter().map(|bar| bar.name.len() as u32 * 6 + 20).max().unwrap_or(0);
    svg(title, servers, (names + 400, BAR_HEIGHT * bars.len() as u32 + 20), |area| {
        let mut chart = ChartBuilder::on(area)
            .margin_left(names)
            .margin_right(60)
            .x_label_area_size(20)
            .build_cartesian_2d(axis, bars.len() as f64..0.0)?;
        let mut mesh = chart.configure_mesh();
        mesh.label_style(FONT)
            .disable_y_mesh()
            .max_light_lines(0)
            .x_labels(6)
            .x_label_formatter(&tick_label)
            .draw()?;
        for (row, Bar { name, span, label, colour }) in (0..).zip(bars) {
            area.draw_text(name, &FONT.into(), (10, row * BAR_HEIGHT as i32 + 3))?;
            let top = f64::from(row) + 0.15;
            let bottom = f64::from(row) + 0.85;
            let bar = Rectangle::new([(span.start, top), (span.end, bottom)], colour.filled());
            chart.plotting_area().draw(&bar)?;
            let label = EmptyElement::at((span.end, top)) + Text::new(label.clone(), (4, 1), FONT);
            chart.plotting_area().draw(&label)?;
        }
        Ok(())
    })
}

impl Panel {
    fn draw<X, Y>(&self, area: &Area<'_>, servers: &[String], x: X, y: Y) -> DrawResult
    where
        X: AsRangedCoord<Value = f64, CoordDescType: ValueFormatter<f64>>,
        Y: AsRangedCoord<Value = f64, CoordDescType: ValueFormatter<f64>>,
    {
        let mut chart = builder(area, &self.title).build_cartesian_2d(x, y)?;
        let x_label = |x: &f64| match self.scale {
            Scale::Quantiles => format!("{} %", tick_label(&(100.0 - 10_f64.powf(2.0 - x)))),
            _ => tick_label(x),
        };
        let mut mesh = chart.configure_mesh();
        mesh.max_light_lines(0).x_labels(6).x_label_formatter(&x_label);
        mesh.y_label_formatter(&tick_label).draw()?;
        let Range { start: bottom, end: top } = chart.y_range();
        for (x, name, colour) in &self.marks {
            chart.draw_series(LineSeries::new([(*x, bottom), (*x, top)], colour))?;
            chart.draw_series([Text::new(
                name.clone(),
                (*x, top),
                FONT.into_font().color(colour),
            )])?;
        }
        for (server, points) in &self.lines {
            let points = points.iter().map(|(x, y)| (*x, y.max(bottom)));
            chart.draw_series(LineSeries::new(points, colour(servers, *server)))?;
        }
        Ok(())
    }
}

/// Returns a chart builder with the title and the margins of a panel.
fn builder<'a, 'b>(area: &'a Area<'b>, title: &str) -> ChartBuilder<'a, 'static, SVGBackend<'b>> {
    let mut builder = ChartBuilder::on(area);
    builder.caption(title, FONT).margin_right(20).x_label_area_size(30).y_label_area_size(45);
    builder
}

/// Creates an SVG document with a grid of panels. Returns `None` if there are no panels.
fn grid<P>(
    title: &str,
    servers: &[String],
    panels: &[P],
    draw: impl Fn(&Area<'_>, &P) -> DrawResult,
) -> Option<String> {
    let rows = Some(panels.len().div_ceil(PANELS_ACROSS)).filter(|rows| *rows > 0)?;
    let size = (PANEL_SIZE.0 * PANELS_ACROSS as u32, PANEL_SIZE.1 * rows as u32);
    Some(svg(title, servers, size, |area| {
        for (area, panel) in area.split_evenly((rows, PANELS_ACROSS)).iter().zip(panels) {
            draw(area, panel)?;
        }
        Ok(())
    }))
}

/// Creates an SVG document with a title, a legend of the servers, and a drawing area of the given
/// size.
fn svg(
    title: &str,
    servers: &[String],
    (width, height): (u32, u32),
    draw: impl FnOnce(&Area<'_>) -> DrawResult,
) -> String {
    let mut text = String::new();
    let write = |page: Area<'_>| -> DrawResult {
        page.fill(&WHITE)?;
        page.draw_text(title, &FONT.into(), (10, 8))?;
        for (server, name) in servers.iter().enumerate() {
            let style = FONT.into_font().color(&colour(servers, server));
            page.draw_text(name, &style, (20 + 200 * server as i32, 26))?;
        }
        draw(&page.margin(HEADER_HEIGHT, 0, 0, 0))?;
        Ok(page.present()?)
    };
    let page =
        SVGBackend::with_string(&mut text, (width, HEADER_HEIGHT + height)).into_drawing_area();
    write(page).expect("drawing into a String does not fail");
    text
}

/// Returns a non-empty range of positive numbers that covers the values.
fn span(values: impl Iterator<Item = f64> + Clone) -> Range<f64> {
    let most = values.clone().fold(LOGARITHMIC_MIN, f64::max);
    values.fold(most, f64::min).max(LOGARITHMIC_MIN)..most * 1.05
}

/// Returns a logarithmic axis that is extended to powers of ten, because only those are sure to get
/// labels.
fn log_axis(Range { start, end }: Range<f64>) -> LogCoord<f64> {
    (10_f64.powf(start.log10().floor())..10_f64.powf(end.log10().ceil())).log_scale().into()
}

/// Formats a tick label. Converting to `f32` hides rounding errors.
fn tick_label(value: &f64) -> String {
    (*value as f32).to_string()
}
