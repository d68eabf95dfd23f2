//! Line plots with a logarithmic vertical axis.

use super::html::Html;
use super::svg::{Anchor, Svg};

const WIDTH: f64 = 540.0;
const HEIGHT: f64 = 260.0;
// The edges of the plot area. The legend is to its right.
const LEFT: f64 = 62.0;
const RIGHT: f64 = 390.0;
const TOP: f64 = 8.0;
const BOTTOM: f64 = 226.0;
/// The number of `seriesN` classes in `style.css`.
const COLOURS: usize = 8;

/// A named series of `(x, y)` points in ascending order of `x`.
pub type Line = (String, Vec<(f64, f64)>);

/// Maps a quantile to an axis on which 0.9, 0.99 and 0.999 are equally spaced.
pub fn nines(quantile: f64) -> f64 {
    -(1.0 - quantile).log10()
}

/// Plots `lines`. `ticks` label the horizontal axis. Points whose `y` is not positive and finite are skipped.
pub fn plot(title: &str, axes: &str, ticks: &[(f64, String)], lines: &[Line]) -> Html {
    let figure = |content| Html::element("figure", &[], Html::element("figcaption", &[], title).append(content));
    let points = || lines.iter().flat_map(visible);
    if points().next().is_none() {
        return figure(Html::default().paragraph("No data."));
    }
    let (x_min, x_max) = range(points().map(|(x, _)| x).chain(ticks.iter().map(|(x, _)| *x)));
    let (y_min, y_max) = range(points().map(|(_, y)| y.log10()));
    let y_min = y_min.floor();
    let y_max = y_max.ceil().max(y_min + 1.0);
    let x = |value: f64| LEFT + (value - x_min) / (x_max - x_min).max(1e-9) * (RIGHT - LEFT);
    let y = |value: f64| BOTTOM - (value.log10() - y_min) / (y_max - y_min) * (BOTTOM - TOP);

    let mut svg = Svg::new(WIDTH, HEIGHT);
    for value in (y_min as i32..=y_max as i32).map(|power| 10_f64.powi(power)) {
        svg.line("grid", [(LEFT, y(value)), (RIGHT, y(value))]);
        svg.label((LEFT - 5.0, y(value) + 4.0), Anchor::End, &value.to_string());
    }
    for (value, name) in ticks {
        svg.line("grid", [(x(*value), TOP), (x(*value), BOTTOM)]);
        svg.label((x(*value), BOTTOM + 14.0), Anchor::Middle, name);
    }
    svg.label((LEFT, HEIGHT - 5.0), Anchor::Start, axes);
    for (index, line @ (name, _)) in lines.iter().enumerate() {
        let class = format!("series{}", index % COLOURS);
        svg.line(&class, visible(line).map(|point| (x(point.0), y(point.1))));
        for point in visible(line) {
            svg.dot(&class, (x(point.0), y(point.1)), 2.2, &format!("{name}: {:.3}", point.1));
        }
        let legend_y = 18.0 + index as f64 * 15.0;
        svg.rect(&class, (RIGHT + 8.0, legend_y - 9.0), (9.0, 9.0), "");
        svg.label((RIGHT + 21.0, legend_y), Anchor::Start, name);
    }
    figure(svg.finish())
}

fn visible((_, points): &Line) -> impl Iterator<Item = (f64, f64)> + '_ {
    points.iter().copied().filter(|(_, y)| *y > 0.0 && y.is_finite())
}

fn range(values: impl Iterator<Item = f64>) -> (f64, f64) {
    values.fold((f64::INFINITY, f64::NEG_INFINITY), |(min, max), value| (min.min(value), max.max(value)))
}
