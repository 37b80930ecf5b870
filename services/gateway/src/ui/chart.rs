//! Charts, as SVG.

use maud::{Markup, PreEscaped};
use plotters::prelude::*;

const WIDTH: u32 = 400;
const HEIGHT: u32 = 150;
/// Of lines, in order; the style sheet has the same for what names them.
const COLORS: [RGBColor; 2] = [RGBColor(46, 125, 214), RGBColor(217, 119, 6)];
/// Seen on light and dark.
const GRID: RGBColor = RGBColor(128, 128, 128);

/// One line of a chart: its name, and seconds before now with values.
pub(super) type Line<'a> = (&'a str, Vec<(f64, f64)>);

/// Lines over the last minutes, with their names. Nothing while there is no line to draw.
pub(super) fn over_time(title: &str, lines: &[Line<'_>]) -> Markup {
    let drawn = lines.iter().any(|(_, points)| points.len() > 1);
    maud::html! {
        figure {
            figcaption {
                (title)
                @for (at, (name, _)) in lines.iter().enumerate() {
                    " " span class={ "line line-" (at) } { (name) }
                }
            }
            @match draw(title, lines).filter(|_| drawn) {
                Some(svg) => (PreEscaped(svg)),
                None => p.quiet { "Collecting samples…" },
            }
        }
    }
}

fn draw(title: &str, lines: &[Line<'_>]) -> Option<String> {
    let mut svg = String::new();
    let drawn = draw_into(&mut svg, lines);
    if let Err(error) = drawn {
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
    fn a_chart_has_its_lines_its_names_and_no_style_of_its_own() {
        let rising = (0..10).map(|at| (f64::from(at) - 10.0, f64::from(at) * 1e3)).collect();
        let chart = over_time("Messages <each second>", &[("in", rising)]).into_string();
        assert!(chart.contains("<polyline") && chart.contains("role=\"img\""), "{chart}");
        assert!(chart.contains("Messages &lt;each second&gt;") && chart.contains("line-0"));
        assert!(!chart.contains("style="), "the policy for pages would stop it: {chart}");
    }

    #[test]
    fn one_point_is_no_line() {
        let chart = over_time("Depth", &[("all", vec![(0.0, 5.0)])]).into_string();
        assert!(!chart.contains("<svg"), "{chart}");
    }
}
