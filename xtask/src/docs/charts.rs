//! Draws the charts that compare the two modes, from the output of `sqlrep bench modes --json`.

use crate::task::TaskResult;
use serde_json::Value;
use std::path::Path;

const RESULTS: &str = "docs/images/modes.json";

/// The end of each chart's file name, the benchmark's figure, and the title.
const CHARTS: [(&str, &str, &str); 3] = [
    ("rate", "requests", "Requests per second (more is better)"),
    (
        "cpu",
        "CPU, all nodes",
        "CPU time of all nodes per request, in µs (less is better)",
    ),
    (
        "log",
        "log bytes, leader",
        "Log bytes per request (less is better)",
    ),
];

const MODES: [(&str, &str); 2] = [("page mode", "#1f6fb2"), ("statement mode", "#e09a3e")];

const ROW_HEIGHT: usize = 48;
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
fn row(workload: &Value, figure: &str, top: usize) -> Option<String> {
    let title = workload["title"].as_str()?.split(':').next()?;
    let title = title.replace('&', "&amp;").replace('<', "&lt;");
    let [page, statement] = MODES.map(|(mode, _)| measurement(workload, mode, figure));
    let (page, statement) = (page?, statement?);
    let scale = BAR_WIDTH_MAX / page[2].max(statement[2]);
    let bar = |values: [f64; 3], color: &str, y: usize| {
        let (median, [width, low, high]) = (values[0], values.map(|value| value * scale));
        format!(
            "<g transform='translate(400 {y})'><rect width='{width:.0}' height='16' \
             fill='{color}'/><path d='M{low:.0} 8H{high:.0}' stroke='#111'/><text x='{high:.0}' \
             dx='6' y='13'>{median:.0}</text></g>\n"
        )
    };
    let bars = bar(page, MODES[0].1, top) + &bar(statement, MODES[1].1, top + 18);
    Some(format!(
        "<text x='390' y='{top}' dy='22' text-anchor='end'>{title}</text>\n{bars}"
    ))
}

fn chart(results: &Value, figure: &str, title: &str) -> Option<String> {
    let workloads = results.as_array()?;
    let rows = (1..)
        .zip(workloads)
        .map(|(at, it)| row(it, figure, 20 + at * ROW_HEIGHT));
    let rows = rows.collect::<Option<String>>()?;
    let height = 20 + (workloads.len() + 1) * ROW_HEIGHT;
    let legend = MODES.map(|(mode, color)| format!("<tspan fill='{color}'>■</tspan> {mode}"));
    let legend = legend.join(", ");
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
    let text = std::fs::read(root.join(RESULTS)).map_err(|error| format!("{RESULTS}: {error}"))?;
    let results = serde_json::from_slice(&text).map_err(|error| format!("{RESULTS}: {error}"))?;
    let draw = |(name, figure, title)| match chart(&results, figure, title) {
        Some(svg) => Ok((format!("docs/images/modes-{name}.svg"), svg)),
        None => Err(format!("{RESULTS} lacks the figure {figure:?} of a mode")),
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
        let svg = chart(&results, "f", "").unwrap();
        for part in ["width='130'", "width='65'", "M65 8H260", ">a &lt; b<"] {
            assert!(svg.contains(part), "{part}: {svg}");
        }
        assert_eq!(chart(&results, "other", ""), None);
    }
}
