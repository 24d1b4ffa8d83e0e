//! Draws the charts of the manual, from the output of `sqlrep bench modes --json` and of
//! `cargo xtask peers --only mount --json`.

use crate::task::TaskResult;
use serde_json::Value;
use std::path::Path;

/// The name of each subject in the results, and its color.
type Subjects = &'static [(&'static str, &'static str)];

const MODES: Subjects = &[("page mode", "#1f6fb2"), ("statement mode", "#e09a3e")];
const MOUNTS: Subjects = &[
    ("PostgreSQL", "#999999"),
    ("mount", "#1f6fb2"),
    ("chained", "#e09a3e"),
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

const BAR_HEIGHT: usize = 18;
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

/// Draws the bars of one workload. Each has its own scale, because they differ a hundredfold.
fn row(workload: &Value, subjects: Subjects, figure: &str, top: usize) -> Option<String> {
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
             fill='{color}'/><path d='M{low:.0} 8H{high:.0}' stroke='#111'/><text x='{high:.0}' \
             dx='6' y='13'>{median:.0}</text></g>\n"
        )
    };
    let bars = (0..all.len()).map(|at| bar(all[at], subjects[at].1, top + at * BAR_HEIGHT));
    let (bars, middle) = (String::from_iter(bars), all.len() * BAR_HEIGHT / 2 + 4);
    Some(format!(
        "<text x='390' y='{top}' dy='{middle}' text-anchor='end'>{title}</text>\n{bars}"
    ))
}

fn chart(results: &Value, subjects: Subjects, figure: &str, title: &str) -> Option<String> {
    let (workloads, row_height) = (results.as_array()?, subjects.len() * BAR_HEIGHT + 12);
    let rows = (0..)
        .zip(workloads)
        .map(|(at, it)| row(it, subjects, figure, 68 + at * row_height));
    let rows = rows.collect::<Option<String>>()?;
    let height = 68 + workloads.len() * row_height;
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
    let draw = |((data, name), subjects, figure, title)| {
        let file = format!("docs/images/{data}.json");
        let text = std::fs::read(root.join(&file)).map_err(|error| format!("{file}: {error}"))?;
        let results = serde_json::from_slice(&text).map_err(|error| format!("{file}: {error}"))?;
        match chart(&results, subjects, figure, title) {
            Some(svg) => Ok((format!("docs/images/{data}-{name}.svg"), svg)),
            None => Err(format!("{file} lacks the figure {figure:?} of a subject")),
        }
    };
    CHARTS.into_iter().map(draw).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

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
        for part in ["width='130'", "width='65'", "M65 8H260", ">a &lt; b<"] {
            assert!(svg.contains(part), "{part}: {svg}");
        }
        assert_eq!(chart(&results, MODES, "other", ""), None);
    }
}
