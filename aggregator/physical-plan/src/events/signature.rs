//! Inputs, selections and the legacy planner's chains in a plan's signature.

use streamgauge_formats::decode::{Decoder, PathStep};
use streamgauge_formats::format::{CsvType, Format};
use streamgauge_formats::source::{BadValues, Source};
use streamgauge_logical_plan::declaration::{AfterMatch, JoinKind, Quantifier, Unit, Within};
use streamgauge_logical_plan::event_time::EventTime;

use super::input::InputColumn;
use super::{Conditions, Grouping, Input, JoinKey, JoinStage, Selection, Sink};
use crate::canonical::{Canonical, canonical};

canonical! { struct Input {
    source, decoder, is_table, event_time, has_own_time, lacks_time, columns, filter,
} }
canonical! { struct Source { topic, format, key_format, unnest, bad_values } }
canonical! { enum InputColumn {
    Field { path, is_written }, WholeValue, KeyField(path), Own(value), EventTime, RawKey, Element,
} }
canonical! { enum EventTime {
    Record, Append, Processing, Field { expression, reading, window_end },
} }
canonical! { struct Selection { value, key, record_keys } }
canonical! { struct Conditions { 0 } }
canonical! { struct JoinKey { 0 } }
canonical! { struct JoinStage {
    kind, within, left_key, right_key, is_by_record_key, residual, delay_ms,
} }
canonical! { enum Sink { Records(selection), Pattern(pattern), Windows(grouping) } }
canonical! { struct Grouping { windows, group_by, functions, arguments } }
canonical! { debug AfterMatch<usize>, BadValues, JoinKind, Quantifier, Unit, Within }

impl Canonical for Format {
    /// Prints skipped CSV columns and regexes as reserved column names, as pinned signatures do.
    fn canonical(&self) -> String {
        let reserved = |name: &str| (format!("\0{name}"), CsvType::Text);
        let (columns, delimiter): (Vec<_>, _) = match self {
            Format::Csv(csv) => {
                let columns = csv.columns.iter().cloned();
                let columns = columns.map(|it| it.unwrap_or_else(|| reserved("skip")));
                let rest = csv.skips_rest.then(|| reserved("rest"));
                (columns.chain(rest).collect(), csv.delimiter)
            }
            Format::Regex(it) => {
                let pattern = reserved(&format!("regex {}", it.pattern));
                (it.groups.iter().cloned().chain([pattern]).collect(), b'\n')
            }
            other => return format!("{other:?}"),
        };
        format!("Csv(Csv {{ columns: {columns:?}, delimiter: {delimiter} }})")
    }
}

impl Canonical for Decoder {
    /// Prints the field path of each slot.
    fn canonical(&self) -> String {
        let paths = (0..).map(|slot| self.projection().path(slot));
        Vec::from_iter(paths.take_while(|path| !path.is_empty())).canonical()
    }
}

impl Canonical for PathStep {
    fn canonical(&self) -> String {
        match self {
            PathStep::Field(name) => name.canonical(),
            PathStep::Element(position) => position.to_string(),
        }
    }
}
