//! The position of a row among all rows of a job, as digits that sort in the same order.
//!
//! ```text
//! event time 15 | input 2 | topic of the input 2 | partition 6 | offset 19
//! ```

use streamgauge_formats::decode::naming::{Metadata, Origin};

use crate::expression::{Translator, Type};
use crate::literal;

/// The beginning of the year 1, in epoch milliseconds.
pub(crate) const YEAR_1_MS: i64 = -62_135_596_800_000;
pub(crate) const TIME_CHARS: usize = 15;
pub(crate) const POSITION_CHARS: usize = TIME_CHARS + 2 + 2 + 6 + 19;

impl Translator<'_> {
    /// The SQL for the position of the rows being aggregated; `None` if Flink cannot compute it.
    pub fn position(&mut self) -> Result<Option<String>, String> {
        self.site.map_or(Ok(None), |at| self.position_of_input(at))
    }

    pub fn position_of_record(&mut self, at: usize) -> Result<Option<String>, String> {
        let scan = self.inputs[at].scan;
        // Change events have no position: Flink gives a retraction the later event's metadata.
        if scan.changelog.dialect().is_some() {
            return Ok(None);
        }
        let time = time_prefix(&sortable_ms(&self.time_attribute(at)?));
        let mut own = |column| self.of_record(at, &Origin::Own(column), Type::Unknown);
        let topic = match scan.sources.len() > 1 {
            true => {
                let numbered = scan.sources.iter().enumerate();
                let cases = numbered
                    .map(|(number, it)| format!("WHEN {} THEN '{number:02}' ", literal(&it.topic)));
                let (name, cases) = (own(Metadata::Topic)?.0, String::from_iter(cases));
                format!("CASE {name} {cases}ELSE '99' END")
            }
            false => "'00'".to_owned(),
        };
        let partition = padded(&own(Metadata::Partition)?.0, 6);
        let offset = padded(&own(Metadata::Offset)?.0, 19);
        Ok(Some(format!(
            "CONCAT({time}, '{at:02}', {topic}, {partition}, {offset})"
        )))
    }
}

/// A time attribute as milliseconds since the year 1. Unlike a formatted time, this does not repeat
/// when daylight saving time ends. TIMESTAMPDIFF counts minutes, since seconds would overflow its
/// INT.
pub(crate) fn sortable_ms(time: &str) -> String {
    let minutes = format!("TIMESTAMPDIFF(MINUTE, TO_TIMESTAMP_LTZ({YEAR_1_MS}, 3), {time})");
    format!("CAST({minutes} AS BIGINT) * 60000 + CAST(DATE_FORMAT({time}, 'ssSSS') AS BIGINT)")
}

/// The first part of a position, from [`sortable_ms`].
pub(crate) fn time_prefix(ms: &str) -> String {
    padded(ms, TIME_CHARS)
}

fn padded(number: &str, digits: usize) -> String {
    format!("LPAD(CAST({number} AS STRING), {digits}, '0')")
}
