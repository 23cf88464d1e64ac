//! Draws Callboard's throughput relative to etcd's as an SVG bar chart.

use std::fmt::Write as _;

use super::results::Results;

const WIDTH: f64 = 760.0;
const LABEL_WIDTH: f64 = 300.0;
const BAR_WIDTH_MAX: f64 = 400.0;
const ROW_HEIGHT: f64 = 26.0;
const TOP: f64 = 64.0;

/// Returns the chart of all workloads that ran on both servers.
pub fn svg(results: &Results) -> String {
    let bars: Vec<(&str, f64)> = (results.loads.iter())
        .map(|row| (row.name.as_str(), row.select(|load| load.per_second).medians()))
        .map(|(name, [theirs, ours])| (name, ours / theirs))
        .filter(|(_, ratio)| ratio.is_finite())
        .collect();
    let etcd = results.etcd.as_deref().expect("the chart needs a run with etcd");
    let scale = BAR_WIDTH_MAX / bars.iter().fold(1.0, |max, (_, ratio)| ratio.max(max));
    let bottom = TOP + ROW_HEIGHT * bars.len() as f64;
    let mut svg = format!(
        r##"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {}" width="{WIDTH}" font-family="sans-serif" font-size="13" fill="#1f2328">
<rect width="100%" height="100%" fill="#fff"/>
<text x="16" y="28" font-size="16" font-weight="bold">Callboard's throughput as a multiple of {etcd}'s</text>
"##,
        bottom + 12.0
    );
    for (row, (name, ratio)) in bars.iter().enumerate() {
        let name = name.replace('`', "");
        let (y, width) = (TOP + ROW_HEIGHT * row as f64, ratio * scale);
        let (text_y, label_x, value_x) = (y + 14.0, LABEL_WIDTH - 8.0, LABEL_WIDTH + width + 6.0);
        _ = write!(
            svg,
            r##"<text x="{label_x}" y="{text_y}" text-anchor="end">{name}</text>
<rect x="{LABEL_WIDTH}" y="{y}" width="{width:.0}" height="18" fill="#4c8fd6"/>
<text x="{value_x:.0}" y="{text_y}">{ratio:.1}×</text>
"##
        );
    }
    let (x, line_y, text_y) = (LABEL_WIDTH + scale, TOP - 6.0, TOP - 10.0);
    _ = write!(
        svg,
        r##"<path d="M{x:.0} {line_y}V{bottom}" stroke="#1f2328" stroke-dasharray="3"/>
<text x="{x:.0}" y="{text_y}" text-anchor="middle">etcd</text>
</svg>
"##
    );
    svg
}
