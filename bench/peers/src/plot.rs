//! Plots commits per second by number of clients, with logarithmic axes and one line per comparable system.

use anyhow::{Result, anyhow};
use plotters::prelude::*;

use crate::report::Line;

const SIZE: (u32, u32) = (900, 540);

/// The systems that replicate each command and sync it before they acknowledge it, with their names in the
/// documentation. The colours also differ for readers who see few colours.
const SHOWN: [(&str, &str, RGBColor); 6] = [
    (
        "ours_segments",
        "raft-actor, segments",
        RGBColor(0, 114, 178),
    ),
    (
        "ours_segments_outside",
        "the same, separate clients",
        RGBColor(86, 180, 233),
    ),
    ("ours_rocksdb", "raft-actor, RocksDB", RGBColor(213, 94, 0)),
    (
        "ours_rocksdb_outside",
        "the same, separate clients",
        RGBColor(230, 159, 0),
    ),
    ("nats", "NATS JetStream", RGBColor(0, 158, 115)),
    ("etcd", "etcd", RGBColor(0, 0, 0)),
];

/// With a comma between thousands.
fn number(value: f64) -> String {
    let digits = format!("{value:.0}");
    let mut text = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// The picture as SVG. Of nothing, an empty one.
pub(crate) fn svg(lines: &[Line]) -> Result<String> {
    let mut text = String::new();
    draw(lines, SVGBackend::with_string(&mut text, SIZE))
        .map_err(|error| anyhow!("cannot draw the plot: {error}"))?;
    Ok(text)
}

fn draw(lines: &[Line], backend: SVGBackend) -> Result<(), Box<dyn std::error::Error>> {
    let area = backend.into_drawing_area();
    area.fill(&WHITE)?;
    let points = |line: &Line| -> Vec<(f64, f64)> {
        let cells = line
            .cells
            .iter()
            .filter(|(_, cell)| cell.commits_per_s > 0.0);
        cells
            .map(|(clients, cell)| (*clients as f64, cell.commits_per_s))
            .collect()
    };
    let shown = SHOWN.iter().filter_map(|(name, label, colour)| {
        let line = lines.iter().find(|line| line.name == *name)?;
        Some((points(line), *label, colour))
    });
    let all: Vec<_> = shown.clone().flat_map(|(points, ..)| points).collect();
    if all.is_empty() {
        return Ok(area.present()?);
    }
    let most_clients = all.iter().map(|(clients, _)| *clients).fold(2.0, f64::max);
    let least = all
        .iter()
        .map(|(_, commits)| *commits)
        .fold(f64::MAX, f64::min);
    let most = all.iter().map(|(_, commits)| *commits).fold(0.0, f64::max);
    let mut chart = ChartBuilder::on(&area)
        .margin(12)
        .caption(
            "Commits per second: three nodes, each command synced",
            ("sans-serif", 20),
        )
        .x_label_area_size(44)
        .y_label_area_size(76)
        .build_cartesian_2d(
            (1.0..most_clients * 1.1).log_scale().base(4.0),
            (least * 0.7..most * 1.4).log_scale(),
        )?;
    chart
        .configure_mesh()
        .x_desc("clients")
        .x_label_formatter(&|clients| number(*clients))
        .y_label_formatter(&|commits| number(*commits))
        .label_style(("sans-serif", 15))
        .light_line_style(WHITE)
        .draw()?;
    for (points, label, colour) in shown {
        let style = colour.stroke_width(2);
        chart
            .draw_series(LineSeries::new(points, style).point_size(3))?
            .label(label)
            .legend(move |(x, y)| PathElement::new(vec![(x, y), (x + 18, y)], style));
    }
    chart
        .configure_series_labels()
        .position(SeriesLabelPosition::UpperLeft)
        .label_font(("sans-serif", 17))
        .background_style(WHITE.mix(0.85))
        .border_style(BLACK.mix(0.3))
        .draw()?;
    Ok(area.present()?)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::report::Cell;

    fn line(name: &str, commits: &[(usize, f64)]) -> Line {
        let cell = |commits_per_s| Cell {
            commits_per_s,
            median_us: 1.0,
            p99_us: 1.0,
            cpu_us: 1.0,
            servers_cpu_us: None,
            errors: 0,
        };
        let cells: BTreeMap<_, _> = commits
            .iter()
            .map(|(clients, commits)| (*clients, cell(*commits)))
            .collect();
        Line {
            name: name.to_owned(),
            cells,
        }
    }

    #[test]
    fn only_systems_that_replicate_and_sync_are_in_the_picture() {
        let lines = [
            line("openraft_memory", &[(4_096, 9.0)]),
            line("ours_segments", &[(1, 2_000.0), (1_024, 400_000.0)]),
            line("etcd", &[(1, 900.0)]),
        ];
        let text = svg(&lines).unwrap();
        assert!(text.starts_with("<svg") && text.trim_end().ends_with("</svg>"));
        assert!(text.contains("raft-actor") && text.contains("etcd"));
        assert!(text.contains("1,024") && !text.contains("4,096"));
    }

    #[test]
    fn nothing_and_zero_draw_nothing_and_fail_not() {
        assert!(svg(&[]).unwrap().contains("<svg"));
        assert!(svg(&[line("etcd", &[(1, 0.0)])]).unwrap().contains("<svg"));
    }
}
