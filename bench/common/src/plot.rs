//! Plots throughput and latency by number of clients, and latency by offered load.

use anyhow::{Result, anyhow};
use plotters::coord::Shift;
use plotters::prelude::*;

use crate::report::{Medians, Series, format_thousands};

const PLOT_WIDTH_PX: u32 = 860;
const PLOT_HEIGHT_PX: u32 = 820;
const FONT: &str = "sans-serif";
const TEXT_COLOUR: RGBColor = RGBColor(50, 50, 50);
const GRID_COLOUR: RGBColor = RGBColor(225, 225, 225);

/// The palette of Okabe and Ito, which colour-blind readers can distinguish.
const SERIES_COLOURS: [RGBColor; 8] = [
    RGBColor(0, 114, 178),
    RGBColor(213, 94, 0),
    RGBColor(0, 158, 115),
    RGBColor(204, 121, 167),
    RGBColor(230, 159, 0),
    RGBColor(86, 180, 233),
    RGBColor(120, 120, 120),
    RGBColor(0, 0, 0),
];

/// Plots the throughput and the median latency of each series, and returns the image as SVG text.
pub fn plot_svg(title: &str, series: &[Series]) -> Result<String> {
    let mut svg = String::new();
    let area =
        SVGBackend::with_string(&mut svg, (PLOT_WIDTH_PX, PLOT_HEIGHT_PX)).into_drawing_area();
    draw_plot(title, series, area).map_err(|error| anyhow!("cannot draw: {error}"))?;
    Ok(svg)
}

/// The latency at one fixed rate of commands.
#[derive(Clone, Copy, Debug)]
pub struct LatencyAtRate {
    /// The offered commands per second.
    pub rate: f64,
    /// The median latency.
    pub median_ms: f64,
    /// The 99th percentile of the latency.
    pub p99_ms: f64,
}

/// Plots the median and the 99th percentile of the latency against the offered load, and returns SVG text.
pub fn plot_latency_svg(title: &str, points: &[LatencyAtRate]) -> Result<String> {
    let mut svg = String::new();
    let area =
        SVGBackend::with_string(&mut svg, (PLOT_WIDTH_PX, PLOT_HEIGHT_PX / 2)).into_drawing_area();
    draw_latency(title, points, area).map_err(|error| anyhow!("cannot draw: {error}"))?;
    Ok(svg)
}

fn draw_latency(title: &str, points: &[LatencyAtRate], area: SvgArea<'_>) -> Result<(), DrawError> {
    area.fill(&WHITE)?;
    let area = area.titled(title, (FONT, 18).into_font().color(&TEXT_COLOUR))?;

    let highest_rate = points.iter().map(|point| point.rate).fold(1.0, f64::max);
    let (low, high) = axis_range(
        points
            .iter()
            .flat_map(|point| [point.median_ms, point.p99_ms]),
    );
    let mut chart = ChartBuilder::on(&area)
        .margin(12)
        .x_label_area_size(38)
        .y_label_area_size(70)
        .build_cartesian_2d(0.0..highest_rate * 1.05, (low..high).log_scale())?;

    let font = (FONT, 13).into_font().color(&TEXT_COLOUR);
    chart
        .configure_mesh()
        .bold_line_style(GRID_COLOUR)
        .light_line_style(TRANSPARENT)
        .axis_style(TEXT_COLOUR)
        .x_desc("offered commands/s")
        .y_desc("latency, ms")
        .label_style(font.clone())
        .x_label_formatter(&|rate| format_axis_label(*rate))
        .y_label_formatter(&|ms| format_axis_label(*ms))
        .draw()?;

    let p99: Vec<_> = points.iter().map(|at| (at.rate, at.p99_ms)).collect();
    let median: Vec<_> = points.iter().map(|at| (at.rate, at.median_ms)).collect();
    for (name, line, colour) in [
        ("99th percentile", p99, SERIES_COLOURS[1]),
        ("median", median, SERIES_COLOURS[0]),
    ] {
        chart
            .draw_series(LineSeries::new(line.clone(), colour.stroke_width(2)))?
            .label(name)
            .legend(move |(x, y)| PathElement::new([(x, y), (x + 18, y)], colour.stroke_width(2)));
        chart.draw_series(line.iter().map(|at| Circle::new(*at, 3, colour.filled())))?;
    }

    chart
        .configure_series_labels()
        .position(SeriesLabelPosition::UpperLeft)
        .background_style(WHITE.mix(0.8))
        .label_font(font)
        .draw()?;
    area.present()
}

type SvgArea<'a> = DrawingArea<SVGBackend<'a>, Shift>;
type DrawError = DrawingAreaErrorKind<std::io::Error>;

fn draw_plot(title: &str, series: &[Series], area: SvgArea<'_>) -> Result<(), DrawError> {
    area.fill(&WHITE)?;
    let area = area.titled(title, (FONT, 18).into_font().color(&TEXT_COLOUR))?;
    let (upper, lower) = area.split_vertically(area.dim_in_pixel().1 as i32 * 11 / 20);
    let throughput = |cell: &Medians| cell.commits_per_s;
    let latency = |cell: &Medians| cell.median_us / 1_000.0;
    draw_panel(&upper, "commits/s", series, throughput, true)?;
    draw_panel(&lower, "median latency, ms", series, latency, false)?;
    area.present()
}

fn draw_panel(
    area: &SvgArea<'_>,
    y_label: &str,
    series: &[Series],
    value: impl Fn(&Medians) -> f64,
    legend: bool,
) -> Result<(), DrawError> {
    let cells = || series.iter().flat_map(|line| &line.cells);
    let clients = axis_range(cells().map(|(clients, _)| *clients as f64));
    let values = axis_range(cells().map(|(_, cell)| value(cell)));
    let mut chart = ChartBuilder::on(area)
        .margin(12)
        .x_label_area_size(38)
        .y_label_area_size(70)
        .build_cartesian_2d(
            (clients.0..clients.1).log_scale().base(2.0),
            (values.0..values.1).log_scale(),
        )?;

    chart
        .configure_mesh()
        .bold_line_style(GRID_COLOUR)
        .light_line_style(TRANSPARENT)
        .axis_style(TEXT_COLOUR)
        .x_desc("clients")
        .y_desc(y_label)
        .x_labels(16)
        .label_style((FONT, 13).into_font().color(&TEXT_COLOUR))
        .x_label_formatter(&|clients| format_axis_label(*clients))
        .y_label_formatter(&|value| format_axis_label(*value))
        .draw()?;

    for (number, line) in series.iter().enumerate() {
        let colour = SERIES_COLOURS[number % SERIES_COLOURS.len()];
        let point = |(clients, cell): (&usize, _)| (*clients as f64, value(cell));
        // A logarithmic scale cannot show zero.
        let points = line.cells.iter().map(point).filter(|(_, y)| *y > 0.0);
        chart
            .draw_series(LineSeries::new(points.clone(), colour.stroke_width(2)))?
            .label(&line.name)
            .legend(move |(x, y)| PathElement::new([(x, y), (x + 18, y)], colour.stroke_width(2)));
        chart.draw_series(points.map(|at| Circle::new(at, 3, colour.filled())))?;
    }

    if legend {
        chart
            .configure_series_labels()
            .position(SeriesLabelPosition::UpperLeft)
            .background_style(WHITE.mix(0.8))
            .label_font((FONT, 13).into_font().color(&TEXT_COLOUR))
            .draw()?;
    }
    Ok(())
}

/// Returns the lower and upper end of a plot axis that covers all positive `values`, plus a margin.
fn axis_range(values: impl Iterator<Item = f64>) -> (f64, f64) {
    let positive = values.filter(|value| *value > 0.0);
    let (low, high) = positive.fold((f64::INFINITY, 0.0_f64), |(low, high), value| {
        (low.min(value), high.max(value))
    });
    if high == 0.0 {
        return (0.5, 2.0);
    }
    (low / 1.4, high * 1.4)
}

fn format_axis_label(value: f64) -> String {
    if value >= 10.0 {
        format_thousands(value)
    } else {
        ((value * 100.0).round() / 100.0).to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Row;

    #[test]
    fn axis_labels_are_rounded() {
        let labels = [0.05, 0.1 + 0.2, 1.0, 4096.0].map(format_axis_label);
        assert_eq!(labels, ["0.05", "0.3", "1", "4,096"]);
    }

    #[test]
    fn every_series_is_labelled_and_drawn() {
        let series = |name, clients: &[usize], commits_per_s| {
            let mut rows = vec![Row::default(); clients.len()];
            for (row, clients) in rows.iter_mut().zip(clients) {
                row.clients = *clients;
                row.commits_per_s = commits_per_s;
                row.measured.median_us = 400;
            }
            Series::new(name, rows.iter())
        };
        let all = [
            series("ours", &[1, 64, 1024], 2_000),
            series("stalled", &[1], 0),
            series("empty", &[], 0),
        ];

        let svg = plot_svg("a title", &all).unwrap();
        for text in ["a title", "ours", "stalled", "commits/s", "median latency"] {
            assert!(svg.contains(text), "{text}");
        }
        // Each measurement is drawn as one point in the throughput panel and one in the latency panel. A throughput of
        // zero is not drawn.
        assert_eq!(svg.matches("<circle").count(), 2 * 4 - 1);
        assert!(plot_svg("nothing", &[]).unwrap().contains("<svg"));
    }
}
