//! Draws the timeline of a soak run as an SVG file.

use std::error::Error;
use std::path::PathBuf;
use std::sync::Arc;

use plotters::coord::Shift;
use plotters::prelude::*;

use super::deployment::{GATEWAY, Service};
use super::resources::RESOURCES;
use super::timeline::{Events, Timeline};
use crate::network::MEMBERS;

type Area<'a> = DrawingArea<SVGBackend<'a>, Shift>;
type Drawn = Result<(), Box<dyn Error>>;

const FONT: (&str, u32) = ("sans-serif", 14);
const ACKNOWLEDGED: RGBColor = RGBColor(86, 160, 211);
const FAILED: RGBColor = RGBColor(213, 60, 0);

/// Writes the picture on drop, so that a failed run has one too.
pub(super) struct Picture {
    pub(super) timeline: Arc<Timeline>,
    pub(super) file: PathBuf,
}

impl Drop for Picture {
    fn drop(&mut self) {
        match self.draw() {
            Ok(()) => println!("the timeline is in {}", self.file.display()),
            Err(error) => assert!(std::thread::panicking(), "cannot draw the timeline: {error}"),
        }
    }
}

impl Picture {
    fn draw(&self) -> Drawn {
        std::fs::create_dir_all(self.file.with_file_name(""))?;
        let events = self.timeline.events();
        let end = self.timeline.now();
        let root = SVGBackend::new(&self.file, (1600, 1200)).into_drawing_area();
        root.fill(&WHITE)?;
        let areas = root.split_evenly((Service::ALL.len() + RESOURCES.len(), 1));
        for (service, area) in Service::ALL.into_iter().zip(&areas) {
            draw_service(area, &events, service, end)?;
        }
        for (resource, area) in areas[Service::ALL.len()..].iter().enumerate() {
            draw_resource(area, &events, resource, end)?;
        }
        Ok(root.present()?)
    }
}

fn chart<'a, 'b>(area: &'a Area<'b>, caption: &str) -> ChartBuilder<'a, 'static, SVGBackend<'b>> {
    let mut chart = ChartBuilder::on(area);
    chart.caption(caption, FONT).margin(8).x_label_area_size(20).y_label_area_size(70);
    chart
}

fn draw_service(area: &Area<'_>, events: &Events, service: Service, end: f64) -> Drawn {
    let caption = "faults (gray), acknowledged writes (blue) and failed writes (red)";
    let mut chart = chart(area, &format!("{}: {caption}", service.name()))
        .build_cartesian_2d(0.0..end, -0.5..7.5)?;
    let nodes: Vec<usize> = service.nodes().chain([GATEWAY]).collect();
    let label = |row: &f64| match nodes.get(*row as usize) {
        Some(&GATEWAY) => "gateway".to_owned(),
        node => node.map(|node| format!("node {}", node + 1)).unwrap_or_default(),
    };
    chart
        .configure_mesh()
        .disable_mesh()
        .x_label_formatter(&seconds)
        .y_label_formatter(&label)
        .draw()?;
    for (index, fault) in events.faults.iter().filter(|fault| fault.service == service).enumerate()
    {
        let corner = (fault.time.start, 4.5 + (index % 4) as f64);
        let corners = [corner, (fault.time.end.min(end), -0.5)];
        chart.draw_series([Rectangle::new(corners, BLACK.mix(0.12).filled())])?;
        chart.draw_series([Text::new(fault.label.clone(), corner, FONT)])?;
    }
    for (row, node) in nodes.iter().enumerate() {
        let writes = events.writes.iter().filter(|write| write.service == service);
        let writes: Vec<_> = writes.filter(|write| write.node == *node).collect();
        let streaks = writes.chunk_by(|one, next| {
            one.is_acknowledged == next.is_acknowledged && next.time.start - one.time.end < 1.0
        });
        chart.draw_series(streaks.map(|streak| {
            let first = streak[0];
            let last = streak[streak.len() - 1];
            let row = row as f64;
            let color = if first.is_acknowledged { ACKNOWLEDGED } else { FAILED };
            // A single write is at least one pixel wide.
            let right = last.time.end.max(first.time.start + end / 1400.0);
            Rectangle::new([(first.time.start, row + 0.3), (right, row - 0.3)], color.filled())
        }))?;
    }
    Ok(())
}

fn draw_resource(area: &Area<'_>, events: &Events, resource: usize, end: f64) -> Drawn {
    let peak = events.samples.iter().map(|sample| sample.values[resource]).fold(1, u64::max);
    let legend = "replica (green), coordinator (blue), broker (magenta) and gateway (black)";
    let mut chart = chart(area, &format!("{}: {legend}", RESOURCES[resource].name))
        .build_cartesian_2d(0.0..end, 0..peak)?;
    chart.configure_mesh().disable_mesh().x_label_formatter(&seconds).y_labels(5).draw()?;
    for node in 0..=GATEWAY {
        let samples = events.samples.iter().filter(|sample| sample.node == node);
        let points = samples.map(|sample| (sample.time, sample.values[resource]));
        let color = [RGBColor(0, 140, 70), BLUE, MAGENTA, BLACK][node / MEMBERS];
        chart.draw_series(LineSeries::new(points, color))?;
    }
    Ok(())
}

fn seconds(time: &f64) -> String {
    format!("{time:.0} s")
}
