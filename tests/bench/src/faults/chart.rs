//! Draws latency over time as SVG, with a panel for each fault.
//!
//! The background is transparent and all colours are mid-tones, because the theme of a page need not be that of the browser.

use std::collections::BTreeMap;

use super::Trial;
use super::fault::Fault;
use super::options::Options;
use super::report::LATE_MS;
use super::schedule::Schedule;
use super::servers::System;

const COLUMNS: usize = 3;
const PANEL_WIDTH: f64 = 228.0;
const PANEL_HEIGHT: f64 = 84.0;
const COLUMN_WIDTH: usize = 248;
const ROW_HEIGHT: usize = 134;
const LEFT: usize = 52;
const TOP: usize = 80;
/// Each point is the slowest request that was due in a step of this many.
const STEPS: f64 = 48.0;
/// The labels of the logarithmic axis.
const DECADES: [&str; 5] = ["1 ms", "10 ms", "100 ms", "1 s", "10 s"];
const GREY: &str = "#768390";

pub(super) fn draw(nodes: u16, options: &Options, trials: &[Trial]) -> String {
    let mut faults = options.faults.clone();
    if faults.len() > 1 {
        faults.retain(|fault| *fault != Fault::None);
    }
    let width = LEFT + COLUMNS * COLUMN_WIDTH;
    let height = TOP + faults.len().div_ceil(COLUMNS) * ROW_HEIGHT - 28;
    let title = format!("The slowest request while one of {nodes} nodes is sick");
    let mut svg = vec![
        format!(r#"<svg xmlns="http://www.w3.org/2000/svg" width="{width}" viewBox="0 0 {width} {height}" role="img""#),
        format!(r#" font-family="system-ui,sans-serif" font-size="11" fill="{GREY}"><title>{title}</title>"#),
        format!(r#"<text x="{LEFT}" y="20" font-size="15" font-weight="600">{title}</text>"#),
        legend(&options.systems),
    ];
    let panel = Panel(options.schedule);
    for (index, &fault) in faults.iter().enumerate() {
        let left = LEFT + index % COLUMNS * COLUMN_WIDTH;
        let top = TOP + index / COLUMNS * ROW_HEIGHT;
        svg.push(format!(r#"<g transform="translate({left} {top})">"#));
        svg.extend(panel.frame(fault));
        if left == LEFT {
            svg.extend((0..).zip(DECADES).map(axis_label));
        }
        svg.extend(trials.iter().rev().filter(|trial| trial.fault == fault).map(|trial| panel.curve(trial)));
        svg.push("</g>".into());
    }
    svg.join("\n") + "\n</svg>\n"
}

fn colour(system: System) -> &'static str {
    match system {
        System::Rondo => "#2f81f7",
        System::Etcd => "#d9730d",
    }
}

fn legend(systems: &[System]) -> String {
    let names = String::from_iter(systems.iter().map(|&system| {
        let name = match system {
            System::Rondo => "Rondo",
            System::Etcd => "etcd (fault on the leader)",
        };
        format!(r#"<tspan fill="{}" font-weight="600">━ {name}</tspan>&#8195; "#, colour(system))
    }));
    let marks = format!("● failed requests&#8195; ╌ {LATE_MS} ms&#8195; shaded: the fault");
    format!(r#"<text x="{LEFT}" y="42" font-size="12">{names}{marks}</text>"#)
}

fn axis_label((exponent, label): (i32, &str)) -> String {
    format!(r#"<text x="-7" y="{:.0}" text-anchor="end">{label}</text>"#, y(10_f64.powi(exponent)) + 4.0)
}

fn y(latency_ms: f64) -> f64 {
    PANEL_HEIGHT * (1.0 - latency_ms.max(1.0).log10() / (DECADES.len() - 1) as f64)
}

#[derive(Default)]
struct Point {
    slowest_ms: f64,
    has_failure: bool,
}

struct Panel(Schedule);

impl Panel {
    fn x(&self, due_s: f64) -> f64 {
        PANEL_WIDTH * (due_s + Schedule::LEAD.as_secs_f64()) / self.0.length().as_secs_f64()
    }

    fn frame(&self, fault: Fault) -> Vec<String> {
        let duration_s = self.0.fault.as_secs_f64();
        let begin = self.x(0.0);
        let end = match fault {
            Fault::None => begin,
            // A restart takes as long as the server needs, so only its start is marked.
            Fault::Restart => begin + 4.0,
            _ => self.x(duration_s),
        };
        let level = |ms: f64| format!("M0 {:.0}h{PANEL_WIDTH}", y(ms));
        let grid = String::from_iter((0..DECADES.len() as i32).map(|exponent| level(10_f64.powi(exponent))));
        let below = PANEL_HEIGHT + 14.0;
        let time = |s: f64| format!(r#"<text x="{:.0}" y="{below}" text-anchor="middle">{s} s</text>"#, self.x(s));
        let title = fault.name().replace('-', " ").replace("cpu", "CPU");
        vec![
            format!(r#"<text y="-8" font-size="13" font-weight="600">{title}</text>"#),
            format!(r#"<path d="M{begin:.0} 0H{end:.0}v{PANEL_HEIGHT}H{begin:.0}z" opacity=".12"/>"#),
            format!(r#"<path d="{grid}" stroke="{GREY}" opacity=".18"/>"#),
            format!(r#"<path d="{}" stroke="{GREY}" stroke-dasharray="3 3"/>"#, level(LATE_MS)),
            time(0.0),
            time(duration_s),
        ]
    }

    fn curve(&self, trial: &Trial) -> String {
        let colour = colour(trial.system);
        if trial.clients.is_empty() {
            let name = trial.system.name();
            return format!(r#"<text x="{PANEL_WIDTH}" y="-8" text-anchor="end">{name} not measured</text>"#);
        }
        let mut line = Vec::new();
        let mut failures = String::new();
        for (step, point) in self.points(trial) {
            let place = format!("{:.1},{:.0}", (f64::from(step) + 0.5) * PANEL_WIDTH / STEPS, y(point.slowest_ms));
            if point.has_failure {
                failures += &format!("M{place}h0");
            }
            line.push(place);
        }
        let line = line.join(" ");
        let paths = format!(r#"<path d="M{line}" stroke-width="1.6"/><path d="{failures}" stroke-width="5"/>"#);
        format!(r#"<g fill="none" stroke="{colour}" stroke-linejoin="round" stroke-linecap="round">{paths}</g>"#)
    }

    fn points(&self, trial: &Trial) -> BTreeMap<u32, Point> {
        let mut points = BTreeMap::<u32, Point>::new();
        for sample in trial.samples() {
            let point = points.entry((self.x(sample.due_s) / PANEL_WIDTH * STEPS) as u32).or_default();
            point.slowest_ms = point.slowest_ms.max(sample.latency_ms);
            point.has_failure |= sample.error.is_some();
        }
        points
    }
}
