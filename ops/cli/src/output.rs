//! Output of commands: text, or JSON with `--json`. Progress and notes go to standard error, so that standard
//! output can be piped.

use crate::exit::Failure;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use serde::Serialize;
use std::io::{IsTerminal, Write};
use std::time::Duration;

/// Output format of this run.
#[derive(Clone, Copy, Debug)]
pub struct Output {
    pub json: bool,
}

impl Output {
    /// Prints `value` as JSON with `--json`, and `text` otherwise.
    pub fn show(self, value: &impl Serialize, text: impl FnOnce() -> String) -> Result<(), Failure> {
        if self.json { self.json_line(value) } else { self.line(&text()) }
    }

    /// Prints a JSON document on its own line.
    pub fn json_line(self, value: &impl Serialize) -> Result<(), Failure> {
        self.line(&serde_json::to_string(value).expect("our own types serialise"))
    }

    /// Prints text, with a line end unless it has one.
    pub fn line(self, text: &str) -> Result<(), Failure> {
        let mut out = std::io::stdout().lock();
        let end = if text.ends_with('\n') { "" } else { "\n" };
        write!(out, "{text}{end}").and_then(|()| out.flush()).map_err(|error| Failure::output(&error))
    }

    /// Says so if this program was built without optimization.
    pub fn remark_if_unoptimized(self) {
        if env!("BUILT_AT_OPT_LEVEL") == "0" {
            self.remark("note: this build is unoptimized; to measure or deploy, use `cargo build --release`");
        }
    }

    /// Prints a note to standard error. Does nothing with `--json`.
    pub fn remark(self, text: &str) {
        if !self.json {
            // A lost note is no reason for the command to fail.
            let _ = writeln!(std::io::stderr(), "{text}");
        }
    }

    /// Creates a progress line on standard error, drawn only on a terminal. `total` is the number of steps,
    /// if known.
    pub fn progress(self, total: Option<u64>) -> ProgressBar {
        let bar = match total {
            Some(total) => ProgressBar::new(total).with_style(style("{bar:30} {pos}/{len} {msg}")),
            None => ProgressBar::new_spinner().with_style(style("{spinner} {elapsed} {msg}")),
        };
        if self.json || !std::io::stderr().is_terminal() {
            bar.set_draw_target(ProgressDrawTarget::hidden());
        } else {
            bar.enable_steady_tick(Duration::from_millis(200));
        }
        bar
    }
}

fn style(template: &str) -> ProgressStyle {
    ProgressStyle::with_template(template).expect("the template is constant")
}

/// Formats `1234567` as `1 234 567`.
pub fn grouped(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::with_capacity(digits.len() + digits.len() / 3);
    for (i, digit) in digits.chars().enumerate() {
        if i > 0 && (digits.len() - i).is_multiple_of(3) {
            text.push(' ');
        }
        text.push(digit);
    }
    text
}

/// Formats bytes with a decimal unit and three digits: `1.23 MB`.
pub fn human_bytes(bytes: f64) -> String {
    let mut value = bytes;
    for unit in ["B", "kB", "MB", "GB", "TB"] {
        if value < 999.5 || unit == "TB" {
            return match unit {
                "B" => format!("{value:.0} B"),
                _ if value < 9.995 => format!("{value:.2} {unit}"),
                _ if value < 99.95 => format!("{value:.1} {unit}"),
                _ => format!("{value:.0} {unit}"),
            };
        }
        value /= 1000.0;
    }
    unreachable!("the last unit returns")
}

/// Formats milliseconds as µs, ms or s.
pub fn human_ms(ms: f64) -> String {
    match ms {
        _ if ms < 1.0 => format!("{:.0} µs", ms * 1000.0),
        _ if ms < 10.0 => format!("{ms:.2} ms"),
        _ if ms < 1000.0 => format!("{ms:.0} ms"),
        _ => format!("{:.2} s", ms / 1000.0),
    }
}

/// Formats an age in a unit that suits it, up to days.
pub fn human_age(ms: u64) -> String {
    let seconds = ms as f64 / 1000.0;
    match ms / 60_000 {
        0 if ms == 0 => "0 s".to_owned(),
        0..2 => human_ms(ms as f64),
        2..120 => format!("{:.1} min", seconds / 60.0),
        120..2880 => format!("{:.1} h", seconds / 3600.0),
        _ => format!("{:.1} d", seconds / 86_400.0),
    }
}

/// Formats a timestamp as RFC 3339 in UTC. Negative ones mean "no time" and become `-`.
pub fn time_of_ms(ms: i64) -> String {
    match jiff::Timestamp::from_millisecond(ms) {
        Ok(time) if ms >= 0 => format!("{time:.3}"),
        _ => "-".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_sizes_and_durations_are_readable() {
        assert_eq!(
            ["7", "999", "1 000", "1 234 567"],
            [7, 999, 1000, 1_234_567].map(grouped).each_ref().map(|s| s.as_str())
        );
        let bytes = [0.0, 999.0, 1000.0, 1234.0, 12_345.0, 999_600.0, 1.5e9, 2.5e15].map(human_bytes);
        assert_eq!(
            bytes.each_ref().map(|s| s.as_str()),
            ["0 B", "999 B", "1.00 kB", "1.23 kB", "12.3 kB", "1.00 MB", "1.50 GB", "2500 TB"]
        );
        let times = [0.05, 1.234, 12.3, 1500.0].map(human_ms);
        assert_eq!(times.each_ref().map(|s| s.as_str()), ["50 µs", "1.23 ms", "12 ms", "1.50 s"]);
    }

    #[test]
    fn times_are_utc_to_the_millisecond() {
        assert_eq!(time_of_ms(1_700_000_000_123), "2023-11-14T22:13:20.123Z");
        assert_eq!(time_of_ms(-1), "-");
    }
}
