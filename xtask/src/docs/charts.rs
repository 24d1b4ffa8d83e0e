//! Draws the charts of the manual, from the JSON output of `sqlrep bench compare`,
//! `sqlrep bench modes` and `cargo xtask peers --only mount`.
//!
//! To redraw a chart, replace its results with those of an optimized build:
//! `sqlrep bench compare --json > docs/images/compare.json && cargo xtask docs`.

use crate::task::TaskResult;
use serde_json::Value;
use std::path::Path;

/// The name of each subject in the results, and its color.
type Subjects = &'static [(&'static str, &'static str)];

/// The benchmarks' HTML reports use the same colors. Mounts are a feature of page mode.
const MODES: Subjects = &[("page mode", "#1f6fb2"), ("statement mode", "#e09a3e")];
const MOUNTS: Subjects = &[
    ("PostgreSQL", "#999999"),
    ("mount", "#1f6fb2"),
    ("chained", "#3a9a6e"),
];

/// Each chart's file name, which begins with that of its results, its subjects, the benchmark's
/// figure, and the title.
const CHARTS: [((&str, &str), Subjects, &str, &str); 4] = [
    (
        ("modes", "rate"),
        MODES,
        "requests",
        "Requests per second (more is better)",
    ),
    (
        ("modes", "cpu"),
        MODES,
        "CPU, all nodes",
        "CPU time of all nodes per request, in µs (less is better)",
    ),
    (
        ("modes", "log"),
        MODES,
        "log bytes, leader",
        "Log bytes per request (less is better)",
    ),
    (
        ("mounts", "rate"),
        MOUNTS,
        "requests",
        "Transactions per second (more is better)",
    ),
];

/// The only figure of `bench compare` that is drawn for an unoptimized build.
const BYTES_SENT: &str = "bytes sent";

const BAR_HEIGHT: usize = 22;
const BAR_WIDTH_MAX: f64 = 260.0;

/// Returns the median, minimum and maximum of the rounds with the most clients.
fn measurement(workload: &Value, mode: &str, figure: &str) -> Option<[f64; 3]> {
    let subjects = workload["subjects"].as_array()?.iter();
    let subject = subjects
        .filter(|it| it["subject"] == mode)
        .max_by_key(|it| it["clients"].as_u64())?;
    let number = |key: &str| subject["figures"][figure][key].as_f64();
    Some([number("median")?, number("min")?, number("max")?])
}

/// One figure of one workload.
struct Row<'a> {
    workload: &'a Value,
    figure: &'a str,
    /// A second line for the label, in a chart that mixes figures.
    caption: Option<String>,
}

/// Draws the bars of one workload. Each has its own scale, because they differ a hundredfold. The
/// range runs below a bar, which leaves room for the label at the median.
fn row(
    Row {
        workload,
        figure,
        caption,
    }: &Row<'_>,
    subjects: Subjects,
    top: usize,
) -> Option<String> {
    let title = workload["title"].as_str()?.split(':').next()?;
    let title = title.replace('&', "&amp;").replace('<', "&lt;");
    let all = subjects
        .iter()
        .map(|(name, _)| measurement(workload, name, figure));
    let all = all.collect::<Option<Vec<_>>>()?;
    let scale = BAR_WIDTH_MAX / all.iter().map(|values| values[2]).fold(0.0, f64::max);
    let bar = |values: [f64; 3], color: &str, y: usize| {
        let (median, [width, low, high]) = (values[0], values.map(|value| value * scale));
        format!(
            "<g transform='translate(400 {y})'><rect width='{width:.0}' height='16' \
             fill='{color}'/><path d='M{low:.0} 18H{high:.0}' stroke='#111'/><text \
             x='{width:.0}' dx='6' y='13'>{median:.0}</text></g>\n"
        )
    };
    let bars = (0..all.len()).map(|at| bar(all[at], subjects[at].1, top + at * BAR_HEIGHT));
    let (bars, middle) = (String::from_iter(bars), all.len() * BAR_HEIGHT / 2 + 4);
    let (title, middle) = match caption {
        Some(text) => (
            format!("{title}<tspan x='390' dy='16' fill='#666'>{text}</tspan>"),
            middle - 10,
        ),
        None => (title, middle),
    };
    Some(format!(
        "<text x='390' y='{top}' dy='{middle}' text-anchor='end'>{title}</text>\n{bars}"
    ))
}

fn chart(results: &Value, subjects: Subjects, figure: &str, title: &str) -> Option<String> {
    let workloads = results.as_array()?.iter();
    let rows = workloads.map(|workload| Row {
        workload,
        figure,
        caption: None,
    });
    draw(&Vec::from_iter(rows), subjects, title)
}

/// Draws every figure of `bench compare` that is valid for the build that was measured.
fn comparison_chart(results: &Value) -> Option<String> {
    let mut rows = Vec::new();
    for workload in results.as_array()? {
        for (figure, values) in workload["subjects"][0]["figures"].as_object()? {
            let caption = Some(match values["unit"].as_str()? {
                "/s" => format!("{figure} per second (more is better)"),
                "B" => format!("{figure} per request (less is better)"),
                "us" => format!("{figure}, µs per request (less is better)"),
                unit => format!("{figure}, {unit} (less is better)"),
            });
            if workload["optimized"] == true || figure == BYTES_SENT {
                rows.push(Row {
                    workload,
                    figure,
                    caption,
                });
            }
        }
    }
    draw(&rows, MODES, "Where the modes differ")
}

fn draw(rows: &[Row<'_>], subjects: Subjects, title: &str) -> Option<String> {
    let row_height = subjects.len() * BAR_HEIGHT + 12;
    let height = 68 + rows.len() * row_height;
    let rows = (0..)
        .zip(rows)
        .map(|(at, it)| row(it, subjects, 68 + at * row_height));
    let rows = rows.collect::<Option<String>>()?;
    let legend = subjects
        .iter()
        .map(|(name, color)| format!("<tspan fill='{color}'>■</tspan> {name}"));
    let legend = Vec::from_iter(legend).join(", ");
    Some(format!(
        "<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 740 {height}' width='740' \
         font-family='sans-serif' font-size='13'>\n<rect width='740' height='{height}' \
         fill='#fff'/>\n<text x='12' y='24' font-size='15' font-weight='bold'>{title}</text>\n\
         <text x='12' y='46'>{legend}. Medians and ranges; each workload has its own scale.\
         </text>\n{rows}</svg>\n"
    ))
}

/// Returns the path and the contents of each chart.
pub(super) fn render(root: &Path) -> TaskResult<Vec<(String, String)>> {
    let render = |data: &str, name: &str, draw: &dyn Fn(&Value) -> Option<String>| {
        let file = format!("docs/images/{data}.json");
        let text = std::fs::read(root.join(&file)).map_err(|error| format!("{file}: {error}"))?;
        let results = serde_json::from_slice(&text).map_err(|error| format!("{file}: {error}"))?;
        match draw(&results) {
            Some(svg) => Ok((format!("docs/images/{data}-{name}.svg"), svg)),
            None => Err(format!("{file} lacks a figure for the chart {name:?}")),
        }
    };
    let charts = CHARTS.map(|((data, name), subjects, figure, title)| {
        render(data, name, &|results| {
            chart(results, subjects, figure, title)
        })
    });
    let comparison = render("compare", "figures", &comparison_chart);
    charts.into_iter().chain([comparison]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn rates_are_drawn_only_for_an_optimized_build() {
        let figure = |unit| json!({"unit": unit, "median": 2, "min": 1, "max": 4});
        let figures = json!({"requests": figure("/s"), BYTES_SENT: figure("B")});
        let subjects = [0, 1].map(|at| json!({"subject": MODES[at].0, "figures": figures}));
        for optimized in [false, true] {
            let results = json!([{"title": "t", "optimized": optimized, "subjects": subjects}]);
            let svg = comparison_chart(&results).unwrap();
            assert!(svg.contains(BYTES_SENT));
            assert_eq!(svg.contains("per second"), optimized);
        }
    }

    #[test]
    fn bars_are_proportional_and_a_missing_figure_is_an_error() {
        let subjects = [
            ("page mode", 1, 9),
            ("page mode", 64, 2),
            ("statement mode", 64, 1),
        ];
        let subjects = subjects.map(|(mode, clients, median)| {
            let figure = json!({"median": median, "min": 1, "max": 4});
            json!({"subject": mode, "clients": clients, "figures": {"f": figure}})
        });
        let results = json!([{"title": "a < b: details", "subjects": subjects}]);
        let svg = chart(&results, MODES, "f", "").unwrap();
        for part in [
            "width='130'",
            "width='65'",
            "M65 18H260",
            "<text x='130'",
            ">a &lt; b<",
        ] {
            assert!(svg.contains(part), "{part}: {svg}");
        }
        assert_eq!(chart(&results, MODES, "other", ""), None);
    }
}
