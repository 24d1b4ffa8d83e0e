//! Sizes and durations in reports: rounded for a person, and exact for a script.

use std::io::{self, IsTerminal};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Units {
    Exact,
    Readable,
}

impl Units {
    pub(crate) fn of_stdout() -> Self {
        match io::stdout().is_terminal() {
            true => Self::Readable,
            false => Self::Exact,
        }
    }

    /// Formats a size for a table, where an exact size has no unit.
    pub(crate) fn cell(self, bytes: u64) -> String {
        match self {
            Self::Exact => bytes.to_string(),
            Self::Readable => self.size(bytes),
        }
    }

    pub(crate) fn size(self, bytes: u64) -> String {
        let units = [(40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")];
        match units.into_iter().find(|(bits, _)| bytes >> bits > 0) {
            Some((bits, unit)) if self == Self::Readable => {
                format!("{:.1} {unit}", bytes as f64 / 2_f64.powi(bits))
            }
            _ => format!("{bytes} bytes"),
        }
    }

    /// Formats a duration that a node has reported in Go's syntax.
    pub(crate) fn duration(self, text: String) -> String {
        match sqlrep_env::parse_duration(&text) {
            Ok(duration) if self == Self::Readable => format_seconds(duration.as_secs()),
            _ => text,
        }
    }
}

/// Formats a duration with its two largest units.
pub(crate) fn format_seconds(seconds: u64) -> String {
    let (minutes, hours) = (seconds / 60, seconds / 3600);
    match seconds {
        0..60 => format!("{seconds}s"),
        60..3600 => format!("{minutes}m {}s", seconds % 60),
        3600..86_400 => format!("{hours}h {}m", minutes % 60),
        _ => format!("{}d {}h", hours / 24, hours % 24),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_readable_units_are_rounded() {
        for (bytes, text) in [(0, "0 bytes"), (1536, "1.5 KiB"), (3 << 30, "3.0 GiB")] {
            assert_eq!(Units::Readable.cell(bytes), text);
            assert_eq!(Units::Exact.cell(bytes), bytes.to_string());
        }
        for (exact, text) in [
            ("22.002567269s", "22s"),
            ("1m1.5s", "1m 1s"),
            ("1h2m3s", "1h 2m"),
            ("49h5m", "2d 1h"),
            ("-", "-"),
        ] {
            assert_eq!(Units::Readable.duration(exact.to_owned()), text);
            assert_eq!(Units::Exact.duration(exact.to_owned()), exact);
        }
    }
}
