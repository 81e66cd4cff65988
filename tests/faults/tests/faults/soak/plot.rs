//! Draws all pieces of the long run, one after the other, as an SVG file.

use std::fmt::Write;
use std::fs;
use std::path::Path;

use crate::faults::soak::samples::{COLUMNS, Sample, percentile, read};

const WIDTH: f64 = 960.0;
const ROW: f64 = 90.0;
const LEFT: f64 = 150.0;
/// Maximum number of points in a line. Each is the median of its samples.
const POINTS_MAX: usize = 400;
const EVENT_COLOURS: [(&str, &str); 5] =
    [("kill", "#d33"), ("upgrade", "#36c"), ("pause", "#e90"), ("join and leave", "#393"), ("backup", "#888")];

/// Draws the pieces in `folder`, in the order in which they ran.
pub(super) fn draw(folder: &Path, to: &Path) {
    let files = fs::read_dir(folder).unwrap().map(|file| file.unwrap().path());
    let mut files: Vec<_> = files.filter(|file| file.extension().is_some_and(|end| end == "csv")).collect();
    files.sort_by_key(|file| fs::metadata(file).unwrap().modified().unwrap());
    let mut samples: Vec<Sample> = Vec::new();
    let mut pieces = Vec::new();
    for file in &files {
        let before = samples.last().map_or(0.0, |sample| sample.minutes);
        pieces.push(before);
        samples.extend(read(file).into_iter().map(|sample| Sample { minutes: sample.minutes + before, ..sample }));
    }
    fs::write(to, svg(&samples, &pieces)).unwrap();
}

fn svg(samples: &[Sample], pieces: &[f64]) -> String {
    let length = samples.last().map_or(1.0, |sample| sample.minutes).max(0.1);
    let x = |minutes: f64| LEFT + (WIDTH - LEFT - 10.0) * minutes / length;
    let height = ROW * COLUMNS.len() as f64 + 50.0;
    let mut out = format!(
        "<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 {WIDTH} {height}' font-family='sans-serif' font-size='12'>\n\
         <rect width='100%' height='100%' fill='white'/>\n"
    );
    let mut add = |text: String| writeln!(out, "{text}").unwrap();
    for (row, (name, _)) in COLUMNS.into_iter().enumerate() {
        let (top, bottom) = (ROW * row as f64 + 10.0, ROW * (row + 1) as f64 - 5.0);
        let parts = samples.chunks(samples.len().div_ceil(POINTS_MAX).max(1));
        let points: Vec<_> = parts.map(|part| (part[0].minutes, percentile(part, row, 50))).collect();
        let highest = points.iter().map(|(_, value)| *value).fold(1e-9, f64::max);
        let y = |value: f64| bottom - (bottom - top) * value / highest;
        let points: Vec<_> = points.iter().map(|(at, value)| format!("{:.1},{:.1}", x(*at), y(*value))).collect();
        add(format!("<text x='8' y='{}'>{name}</text>", top + 14.0));
        add(format!("<text x='{}' y='{}' text-anchor='end'>{highest:.0}</text>", LEFT - 6.0, top + 8.0));
        add(format!("<text x='{}' y='{bottom}' text-anchor='end'>0</text>", LEFT - 6.0));
        add(format!("<path d='M{LEFT} {top}V{bottom}H{}' fill='none' stroke='#bbb'/>", WIDTH - 10.0));
        add(format!("<polyline points='{}' fill='none' stroke='#246'/>", points.join(" ")));
    }
    let floor = height - 40.0;
    for sample in samples.iter().filter(|sample| !sample.event.is_empty()) {
        let colour = EVENT_COLOURS.iter().find(|(name, _)| *name == sample.event).map_or("#000", |(_, colour)| colour);
        add(format!("<path d='M{:.1} {floor}v8' stroke='{colour}'/>", x(sample.minutes)));
    }
    for begin in &pieces[1..] {
        add(format!("<path d='M{:.1} 10V{floor}' stroke='#999' stroke-dasharray='4'/>", x(*begin)));
    }
    let mut at = LEFT;
    for (name, colour) in EVENT_COLOURS {
        add(format!("<text x='{at}' y='{}' fill='{colour}'>{name}</text>", height - 10.0));
        at += 110.0;
    }
    add(format!("<text x='{}' y='{}' text-anchor='end'>{length:.0} minutes</text>", WIDTH - 10.0, height - 10.0));
    out + "</svg>\n"
}
