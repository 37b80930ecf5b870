//! Line charts, rendered as SVG.

use maud::Html;
use plotters::prelude::*;

const WIDTH: u32 = 400;
const HEIGHT: u32 = 150;
/// Line colors, in order. The style sheet uses the same colors for the legend.
const COLORS: [RGBColor; 2] = [RGBColor(46, 125, 214), RGBColor(217, 119, 6)];
/// Visible on both light and dark backgrounds.
const GRID: RGBColor = RGBColor(128, 128, 128);

/// One line of a chart: its name and its points, as seconds relative to now and value.
pub(super) type Line<'a> = (&'a str, Vec<(f64, f64)>);

/// Renders a time series chart with a legend, or a placeholder until a line has two points.
pub(super) fn over_time(title: &str, lines: &[Line<'_>]) -> Html {
    let has_data = lines.iter().any(|(_, points)| points.len() > 1);
    maud::html! {
        figure {
            figcaption {
                (title)
                @for (at, (name, _)) in lines.iter().enumerate() {
                    " " span class={ "line line-" (at) } { (name) }
                }
            }
            @match draw(title, lines).filter(|_| has_data) {
                Some(svg) => (Html::from_already_escaped(svg)),
                None => p.quiet { "Collecting samples…" },
            }
        }
    }
}

fn draw(title: &str, lines: &[Line<'_>]) -> Option<String> {
    let mut svg = String::new();
    if let Err(error) = draw_into(&mut svg, lines) {
        tracing::warn!(%error, title, "cannot render a chart");
        return None;
    }
    let label = maud::html! { (title) }.into_string();
    Some(svg.replacen("<svg ", &format!("<svg role=\"img\" aria-label=\"{label}\" "), 1))
}

fn draw_into(svg: &mut String, lines: &[Line<'_>]) -> Result<(), Box<dyn std::error::Error>> {
    let points = || lines.iter().flat_map(|(_, points)| points);
    let from = points().map(|(at, _)| *at).fold(-30.0, f64::min);
    let top = points().map(|(_, value)| *value).fold(1.0, f64::max) * 1.1;
    let area = SVGBackend::with_string(svg, (WIDTH, HEIGHT)).into_drawing_area();
    let mut chart = ChartBuilder::on(&area)
        .margin(8)
        .margin_right(16)
        .x_label_area_size(24)
        .y_label_area_size(46)
        .build_cartesian_2d(from..0.0, 0.0..top)?;
    chart
        .configure_mesh()
        .x_labels(5)
        .y_labels(5)
        .axis_style(GRID)
        .bold_line_style(GRID.mix(0.3))
        .light_line_style(TRANSPARENT)
        .x_label_formatter(&|at| format!("{:.0} s", at + 0.0))
        .y_label_formatter(&|value| super::format::short(*value))
        .draw()?;
    for ((_, points), color) in lines.iter().zip(COLORS) {
        chart.draw_series(LineSeries::new(points.iter().copied(), color.stroke_width(2)))?;
    }
    area.present()?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chart_has_lines_and_legend_but_no_inline_style() {
        let rising = (0..10).map(|at| (f64::from(at) - 10.0, f64::from(at) * 1e3)).collect();
        let chart = over_time("Messages <each second>", &[("in", rising)]).into_string();
        assert!(chart.contains("<polyline") && chart.contains("role=\"img\""), "{chart}");
        assert!(chart.contains("Messages &lt;each second&gt;") && chart.contains("line-0"));
        assert!(!chart.contains("style="), "the CSP forbids inline styles: {chart}");
    }

    #[test]
    fn single_point_renders_no_chart() {
        let chart = over_time("Depth", &[("all", vec![(0.0, 5.0)])]).into_string();
        assert!(!chart.contains("<svg"), "{chart}");
    }
}
