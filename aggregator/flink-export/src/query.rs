//! The parts of a query other than its views: the results, and window and pattern clauses.

use streamgauge_aggregates::window::Length;
use streamgauge_logical_plan::declaration::{
    AfterMatch, Column, Quantifier, ResultKey, Window, WindowKind,
};
use streamgauge_logical_plan::logical::{Match, NamedScalar};

use crate::expression::{Scope, Translator, Type, Typed};
use crate::{interval, quoted};

pub(crate) const BOUNDS: [&str; 2] = ["window_start", "window_end"];
pub(crate) const NO_TIME: &str = "join: Flink SQL cannot go on by the later of two times; that takes an inner \
                       join whose interval looks only one way";

pub(crate) struct Query {
    pub statements: Vec<String>,
    pub columns: Vec<(String, Type)>,
    pub key: RecordKey,
}

/// The key of the results.
#[derive(PartialEq, Eq)]
pub(crate) enum RecordKey {
    /// A JSON object of these columns, unless there are none.
    Columns(Vec<String>),
    /// The last column, which is excluded from the value. It combines all key columns in one
    /// string, since Flink allows no NULL in a primary key.
    Computed,
    /// Like `Computed`, for results that Flink updates.
    Upsert,
}

pub(crate) type Named = Vec<(String, Typed)>;

pub(crate) fn insertion(topic: &str, columns: &Named, from: &str) -> String {
    let selected = columns
        .iter()
        .map(|(name, (sql, _))| format!("{sql} AS {}", quoted(name)));
    let selected = Vec::from_iter(selected).join(",\n  ");
    format!(
        "INSERT INTO {} SELECT\n  {selected}\nFROM {from}",
        quoted(topic)
    )
}

impl Translator<'_> {
    /// The columns that are the key of a flat job's results.
    pub fn flat_key(&self, columns: &Named) -> Result<Vec<String>, String> {
        let job = self.job;
        let names = |columns: &[Column]| {
            columns
                .iter()
                .map(|column| column.name.clone())
                .collect::<Vec<_>>()
        };
        let are_selected = |key: &[Column]| {
            key.iter()
                .all(|key| columns.iter().any(|(name, _)| *name == key.name))
        };
        Ok(match (&job.select, &job.pattern) {
            (None, _) if job.key == ResultKey::Group => names(&job.group_by),
            (None, _) => [names(&job.group_by), BOUNDS.map(str::to_owned).to_vec()].concat(),
            (_, Some(pattern)) if job.key_columns.is_empty() && are_selected(&pattern.by) => {
                names(&pattern.by)
            }
            _ if are_selected(&job.key_columns) => names(&job.key_columns),
            _ => return Err("key: only selected columns are exported".to_owned()),
        })
    }

    fn columns(
        &mut self,
        columns: &[NamedScalar],
        field: &str,
        scope: Scope,
    ) -> Result<Named, String> {
        let column = |NamedScalar { name, expression }: &NamedScalar| match self.text(
            expression,
            scope,
            Type::Unknown,
        ) {
            Ok(typed) => Ok((name.clone(), typed)),
            Err(reason) => Err(format!("{field}.{name}: {reason}")),
        };
        columns.iter().map(column).collect()
    }

    pub fn windows(
        &self,
        window: &Window,
        table: &str,
        time: &str,
        groups: &[String],
    ) -> Result<String, String> {
        if window.time_zone.as_deref().unwrap_or("UTC") != self.time_zone {
            return Err("window.time_zone: in Flink, all windows have the same".to_owned());
        }
        let (function, lengths) = match window.kind {
            WindowKind::Tumbling { size } => ("TUMBLE", vec![size]),
            WindowKind::Hopping { size, every } => ("HOP", vec![every, size]),
            WindowKind::Cumulative { size, every } => ("CUMULATE", vec![every, size]),
            WindowKind::Session {
                gap_ms,
                max_ms: None,
            } => ("SESSION", vec![Length::Time(gap_ms)]),
            WindowKind::Session { .. } => {
                return Err("window.max: Flink's sessions have no greatest length".to_owned());
            }
        };
        let mut arguments = Vec::new();
        for length in &lengths {
            arguments.push(match length {
                Length::Weeks(_) | Length::Months(_) => {
                    Err("window: Flink SQL has no calendar weeks or months")
                }
                Length::Time(_) if self.time_zone != "UTC" => {
                    Err("window.time_zone: only whole days are the same in Flink")
                }
                _ if length.about_ms() % lengths[0].about_ms() != 0 => {
                    Err("window.every: in Flink SQL, it must divide the size")
                }
                _ => Ok(interval(length.about_ms())),
            }?);
        }
        arguments.extend((window.offset_ms != 0).then(|| interval(window.offset_ms)));
        let partitions = match function == "SESSION" && !groups.is_empty() {
            true => format!(" PARTITION BY ({})", groups.join(", ")),
            false => String::new(),
        };
        Ok(format!(
            "TABLE({function}(TABLE {table}{partitions}, DESCRIPTOR({time}), {}))",
            arguments.join(", ")
        ))
    }

    pub fn matches(&mut self, found: &Match, view: &str) -> Result<(Named, String), String> {
        let (pattern, select) = (&found.pattern, &found.columns);
        if !pattern.is_strict {
            return Err("pattern: Flink SQL has only strict patterns".to_owned());
        }
        let by = self.columns(&found.by, "pattern.by", Scope::Record)?;
        let by: Vec<String> = by.into_iter().map(|(_, (sql, _))| self.view(sql)).collect();
        self.naming.steps = pattern
            .sequence
            .iter()
            .map(|step| step.name.clone())
            .collect();
        let (mut steps, mut conditions) = (Vec::new(), Vec::new());
        for (at, step) in pattern.sequence.iter().enumerate() {
            let refuse = |reason: &str| format!("pattern.sequence.{}: {reason}", step.name);
            let times =
                quantifier(step.quantifier, at + 1 == pattern.sequence.len()).map_err(refuse)?;
            let (condition, _) = self
                .text(&found.conditions[at], Scope::Match(Some(at)), Type::Boolean)
                .map_err(|reason| refuse(&reason))?;
            steps.push(quoted(&step.name) + &times);
            conditions.push(format!("{} AS {condition}", quoted(&step.name)));
        }
        let mut columns = self.columns(select, "select", Scope::Match(None))?;
        let measures = columns.iter_mut().map(|(name, (sql, _))| {
            format!(
                "{} AS {}",
                std::mem::replace(sql, quoted(name)),
                quoted(name)
            )
        });
        let time = ["MATCH_ROWTIME() AS `$matched`".to_owned()];
        let skip = match &pattern.after_match {
            AfterMatch::PastLast => "PAST LAST ROW".to_owned(),
            AfterMatch::ToNext => "TO NEXT ROW".to_owned(),
            AfterMatch::ToFirst(step) => format!("TO FIRST {}", quoted(step)),
            AfterMatch::ToLast(step) => format!("TO LAST {}", quoted(step)),
        };
        let clauses = [
            (!by.is_empty()).then(|| format!("PARTITION BY {}", by.join(", "))),
            Some(format!(
                "ORDER BY `$time`\n  MEASURES {}",
                measures.chain(time).collect::<Vec<_>>().join(", ")
            )),
            Some(format!(
                "AFTER MATCH SKIP {skip}\n  PATTERN ({})",
                steps.join(" ")
            )),
            pattern
                .within_ms
                .map(|within_ms| format!("WITHIN {}", interval(within_ms))),
            Some(format!("DEFINE {}", conditions.join(", "))),
        ];
        let clauses: Vec<String> = clauses.into_iter().flatten().collect();
        Ok((
            columns,
            format!("{view} MATCH_RECOGNIZE (\n  {}\n)", clauses.join("\n  ")),
        ))
    }
}

fn quantifier(times: Option<Quantifier>, is_last: bool) -> Result<String, &'static str> {
    let Quantifier {
        min,
        max,
        is_reluctant,
    } = times.ok_or("Flink SQL has no absent events")?;
    let reluctant = if is_reluctant { "?" } else { "" };
    Ok(match (min, max) {
        (1, 1) => String::new(),
        _ if min == max => format!("{{{min}}}"),
        _ if is_last && !is_reluctant => return Err("Flink SQL has no greedy step at the end"),
        (0, 1) if is_reluctant => return Err("Flink SQL has no reluctant optional step"),
        (_, u32::MAX) => format!("{{{min},}}{reluctant}"),
        _ => format!("{{{min},{max}}}{reluctant}"),
    })
}
