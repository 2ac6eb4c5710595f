//! The position in a job's sources from which a reset recomputes.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use streamgauge_common::timestamp::{read_timestamp, timestamp_text};

/// The limit for an offset. A larger number is far more likely to be meant as epoch milliseconds.
const OFFSET_MAX: i64 = 1_000_000_000_000;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Position {
    Earliest,
    Latest,
    /// The start of the first window that contains this event time.
    Time(i64),
    /// The same offset in every partition of `from.topic`.
    Offset(i64),
    /// Offsets in some partitions of `from.topic`. The others are read from their start.
    Offsets(Vec<(i32, i64)>),
}

/// The value of the config `aggregation.reset`: `[force] [replace] POSITION [after MILLISECONDS]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reset {
    pub from: Position,
    /// True if the reset must proceed even if results may be lost, or counted twice downstream.
    pub is_forced: bool,
    /// True if a job that writes single rows must delete the rows that it wrote earlier.
    pub replaces_rows: bool,
    /// See [`super::Version::written_to_ms`].
    pub written_to_ms: Option<i64>,
}

const FORCE: &str = "force ";
const REPLACE: &str = "replace ";
const AFTER: &str = " after ";

impl FromStr for Reset {
    type Err = String;

    fn from_str(text: &str) -> Result<Reset, String> {
        let rest = text.trim_start_matches(FORCE);
        let timed = rest
            .split_once(AFTER)
            .and_then(|(rest, ms)| Some((rest, Some(ms.parse().ok()?))));
        let (rest, written_to_ms) = timed.unwrap_or((rest, None));
        Ok(Reset {
            from: rest.trim_start_matches(REPLACE).parse()?,
            is_forced: text.starts_with(FORCE),
            replaces_rows: rest.starts_with(REPLACE),
            written_to_ms,
        })
    }
}

impl fmt::Display for Reset {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let force = if self.is_forced { FORCE } else { "" };
        let replace = if self.replaces_rows { REPLACE } else { "" };
        write!(out, "{force}{replace}{}", self.from)?;
        self.written_to_ms
            .map_or(Ok(()), |ms| write!(out, "{AFTER}{ms}"))
    }
}

impl FromStr for Position {
    type Err = String;

    fn from_str(text: &str) -> Result<Position, String> {
        let offset = |text: &str| {
            text.trim()
                .parse()
                .ok()
                .filter(|offset: &i64| (0..OFFSET_MAX).contains(offset))
        };
        let pair = |text: &str| {
            let (partition, at) = text.split_once(':')?;
            Some((i32::try_from(offset(partition)?).ok()?, offset(at)?))
        };
        let position = match text.trim() {
            "earliest" => Some(Position::Earliest),
            "latest" => Some(Position::Latest),
            text => offset(text)
                .map(Position::Offset)
                .or_else(|| {
                    text.split(',')
                        .map(pair)
                        .collect::<Option<_>>()
                        .map(Position::Offsets)
                })
                .or_else(|| read_timestamp(text).map(Position::Time)),
        };
        position.ok_or_else(|| {
            format!(
                "'{text}' is not a position; write earliest, latest, a time such as \
                 2026-11-22T10:00:00Z, an offset, or offsets by partition such as 0:1200,1:900"
            )
        })
    }
}

impl fmt::Display for Position {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Position::Earliest => out.write_str("earliest"),
            Position::Latest => out.write_str("latest"),
            Position::Time(time_ms) => out.write_str(&timestamp_text(*time_ms)),
            Position::Offset(offset) => write!(out, "{offset}"),
            Position::Offsets(offsets) => {
                let pairs = offsets
                    .iter()
                    .map(|(partition, offset)| format!("{partition}:{offset}"));
                out.write_str(&Vec::from_iter(pairs).join(","))
            }
        }
    }
}
