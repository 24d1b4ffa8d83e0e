//! Growth as one page for a browser: a chart for each figure, both sizes of a cluster side by side.

use super::{Growing, Growth, Stop};
use crate::modes::chart::{Bar, Group, bars, round};
use crate::modes::page::head;
use crate::report::{Row, short};
use std::fmt::Write;

/// The page. `about` says in a few words of which release and machine it tells.
#[must_use]
pub fn page(measured: &[Growth], about: &[String]) -> String {
    let mode = measured.first().map(|one| format!("{} mode", one.mode));
    let mut out = head(
        "how cost grows",
        "How cost grows",
        about.iter().chain(&mode),
    );
    out.push_str(
        "<p class=\"legend\"><span><i class=\"s\"></i>three nodes</span><span><i class=\"p\"></i>five nodes</span></p></header><main>",
    );
    let titles = [
        (Growing::Rows, "By the number of rows"),
        (Growing::Bytes, "By the bytes of a row"),
    ];
    for (growing, title) in titles {
        let here: Vec<&Growth> = measured
            .iter()
            .filter(|one| one.growing == growing)
            .collect();
        if !here.is_empty() {
            put!(out, "<section><h2>{title}</h2><div class=\"charts\">");
            charts(&mut out, &here);
            out.push_str("</div></section>");
        }
    }
    out + "</main><footer>Bars are medians over the rounds, the thin lines on them the range. All nodes and the load share the machine. \
           Made by <code>sqlrep bench growth --html</code>.</footer></body></html>\n"
}

/// A figure of a stop; none where the machine doesn't tell it.
type Figure = fn(&Stop) -> Option<&Row>;

fn charts(out: &mut String, measured: &[&Growth]) {
    let figures: [(&str, Figure); 4] = [
        ("INSERTs per second", |stop| Some(&stop.insert)),
        ("Point SELECTs per second", |stop| Some(&stop.select)),
        ("Memory of the leader, MiB", |stop| stop.memory.as_ref()),
        ("Raw writes and syncs per second, for comparison", |stop| {
            Some(&stop.raw)
        }),
    ];
    for (title, figure) in figures {
        let svg = bars(title, &groups(measured, figure), None);
        put!(
            out,
            "<figure><figcaption>{title}</figcaption>{svg}</figure>"
        );
    }
}

/// For each stop, what both clusters gave.
fn groups(measured: &[&Growth], figure: Figure) -> Vec<Group> {
    let bar = |nodes: usize, at: usize| {
        let one = measured.iter().find(|one| one.nodes == nodes)?;
        let stop = one.stops.get(at)?;
        let (label, row) = (one.label(stop), figure(stop)?);
        Some(Bar {
            parts: vec![row.median],
            range: Some(row.range),
            told: format!("{label}, {nodes} nodes: {} {}", short(row.median), row.unit),
        })
    };
    let stops = measured.first().map_or(&[][..], |one| &one.stops);
    let group = |(at, stop): (usize, &Stop)| Group {
        label: round(stop.size as f64),
        bars: super::CLUSTERS.map(|nodes| bar(nodes, at)),
    };
    stops.iter().enumerate().map(group).collect()
}
