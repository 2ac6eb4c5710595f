//! The query of a job without a logical plan. Windows and patterns read a view that has the joined
//! and filtered records.

use super::expression::{Scope, Translator, Type, Typed, Viewed};
use super::{interval, literal, quoted};
use crate::query::declaration::{
    AfterMatch, Column, JoinKind, Pattern, Quantifier, ResultKey, Window, WindowKind, Within,
};
use crate::windowing::window::Length;

const BOUNDS: [&str; 2] = ["window_start", "window_end"];
pub(super) const NO_TIME: &str = "join: Flink SQL cannot go on by the later of two times; that takes an inner \
                       join whose interval looks only one way";

pub(super) struct Query {
    pub statements: Vec<String>,
    pub columns: Vec<(String, Type)>,
    pub key: RecordKey,
}

/// The key of the results.
#[derive(PartialEq, Eq)]
pub(super) enum RecordKey {
    /// A JSON object of these columns, unless there are none.
    Columns(Vec<String>),
    /// The last column, which the value lacks. Flink allows no NULL in a primary key, so this is one
    /// text for all columns of the key.
    Computed,
    /// The same, for results that Flink revises.
    Upsert,
}

pub(super) type Named = Vec<(String, Typed)>;

impl Query {
    pub fn new(statements: Vec<String>, columns: Named, key: RecordKey) -> Query {
        let columns = columns.into_iter().map(|(name, (_, found))| (name, found));
        Query {
            statements,
            columns: columns.collect(),
            key,
        }
    }
}

pub(super) fn insertion(topic: &str, columns: &Named, from: &str) -> String {
    let selected = columns
        .iter()
        .map(|(name, (sql, _))| format!("{sql} AS {}", quoted(name)));
    let selected = Vec::from_iter(selected).join(",\n  ");
    format!(
        "INSERT INTO {} SELECT\n  {selected}\nFROM {from}",
        quoted(topic)
    )
}

impl<'d> Translator<'d> {
    pub fn query(&mut self) -> Result<Query, String> {
        let job = self.job;
        self.viewed = Viewed::default();
        self.naming.steps.clear();
        let (records, time) = self.records()?;
        let view = quoted(&format!("{} records", job.topic));
        let (columns, from) = match (&job.pattern, &job.select) {
            (Some(pattern), Some(select)) => self.matches(pattern, select, &view)?,
            (None, Some(select)) => {
                let bounds = BOUNDS.iter().filter(|bound| {
                    self.naming.has_window && select.iter().all(|column| column.name != **bound)
                });
                let mut columns: Named = bounds
                    .map(|bound| {
                        (
                            (*bound).to_owned(),
                            self.time_text(&self.joined_bound(bound)),
                        )
                    })
                    .collect();
                columns.extend(self.columns(select, "select", Scope::Record)?);
                (columns, records.clone())
            }
            (_, None) => self.aggregates(&view)?,
        };
        let mut statements = Vec::new();
        if job.pattern.is_some() || job.select.is_none() {
            let mut viewed = match self.naming.has_window {
                true => BOUNDS
                    .map(|bound| format!("{}.{bound}", self.alias(0)))
                    .to_vec(),
                false => vec![time.ok_or(NO_TIME)?],
            };
            let groups = self.groups()?.into_iter().map(|(_, (column, _))| column);
            let groups = Vec::from_iter(groups);
            let columns = self.viewed.columns.iter().enumerate();
            viewed.extend(columns.map(|(at, sql)| format!("{sql} AS `${at}`")));
            let query = format!("SELECT\n  {}\nFROM {records}", viewed.join(",\n  "));
            let query = self.viewed.with_steps(query, &groups);
            statements.push(format!("CREATE VIEW {view} AS {query}"));
        }
        statements.push(insertion(&job.topic, &columns, &from));
        let key = RecordKey::Columns(self.key(&columns)?);
        Ok(Query::new(statements, columns, key))
    }

    fn key(&self, columns: &Named) -> Result<Vec<String>, String> {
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

    fn columns(&mut self, columns: &[Column], field: &str, scope: Scope) -> Result<Named, String> {
        let column = |Column { name, expression }: &Column| match self.text(
            expression,
            scope,
            Type::Unknown,
        ) {
            Ok(typed) => Ok((name.clone(), typed)),
            Err(reason) => Err(format!("{field}.{name}: {reason}")),
        };
        columns.iter().map(column).collect()
    }

    /// The joined and filtered records, and their event time if Flink has it as a time attribute.
    fn records(&mut self) -> Result<(String, Option<String>), String> {
        let job = self.job;
        let mut sql = self.stream(0)?;
        let mut time = Some(format!("{}.`$time`", self.alias(0)));
        for (input, join) in (1..).zip(&job.join) {
            let (on, _) = self
                .text(&join.on, Scope::Record, Type::Boolean)
                .map_err(|reason| format!("join.on: {reason}"))?;
            let (alias, left) = (self.alias(input), time.take().ok_or(NO_TIME)?);
            sql += &format!("\n{:?} JOIN ", join.kind).to_uppercase();
            sql += &match join.within {
                Within::Table if self.naming.has_window => {
                    return Err("join: a table beside a window join is not exported".to_owned());
                }
                Within::Table => format!(
                    "{} FOR SYSTEM_TIME AS OF {} AS {alias} ON {on}",
                    self.table(input),
                    time.insert(left)
                ),
                Within::SameWindow => {
                    let same =
                        BOUNDS.map(|bound| format!("{}.{bound} = {alias}.{bound}", self.alias(0)));
                    format!(
                        "{} ON {on}\n  AND {}",
                        self.stream(input)?,
                        same.join(" AND ")
                    )
                }
                Within::Interval {
                    before_ms,
                    after_ms,
                } => {
                    let right = format!("{alias}.`$time`");
                    let between = format!(
                        "{right} BETWEEN {left} - {} AND {left} + {}",
                        interval(before_ms),
                        interval(after_ms)
                    );
                    time = match join.kind {
                        JoinKind::Inner | JoinKind::Right if before_ms <= 0 => Some(right),
                        JoinKind::Inner | JoinKind::Left if after_ms <= 0 => Some(left),
                        _ => None,
                    };
                    format!("{} ON {on}\n  AND {between}", self.stream(input)?)
                }
            };
        }
        if let Some(predicate) = &job.predicate {
            let (condition, _) = self
                .text(predicate, Scope::Record, Type::Boolean)
                .map_err(|reason| format!("where: {reason}"))?;
            sql += &format!("\nWHERE {condition}");
        }
        Ok((sql, time))
    }

    fn stream(&self, input: usize) -> Result<String, String> {
        let from = match self.naming.has_window {
            true => self.windows(self.window()?, &self.table(input), "`$time`", &[])?,
            false => self.table(input) + " WHERE `$time` IS NOT NULL",
        };
        Ok(format!("(SELECT * FROM {from}) AS {}", self.alias(input)))
    }

    fn aggregates(&mut self, view: &str) -> Result<(Named, String), String> {
        let job = self.job;
        let mut columns: Named = BOUNDS
            .map(|bound| (bound.to_owned(), self.time_text(bound)))
            .to_vec();
        let named = self.groups()?;
        let groups = Vec::from_iter(named.iter().map(|(_, (column, _))| column.clone()));
        columns.extend(named);
        columns.extend(self.columns(&job.aggregate, "aggregate", Scope::Result)?);
        let mut from = match self.naming.has_window {
            true if job.join.iter().any(|join| join.kind.keeps_right()) => {
                return Err(
                    "join.type: Flink SQL cannot aggregate the windows of a right or full join"
                        .to_owned(),
                );
            }
            true => view.to_owned(),
            false => self.windows(self.window()?, view, "`$time`", &groups)?,
        };
        from += "\nGROUP BY window_start, window_end";
        from.extend(groups.iter().map(|group| format!(", {group}")));
        if let Some(having) = &job.having {
            let (condition, _) = self
                .text(having, Scope::Result, Type::Boolean)
                .map_err(|reason| format!("having: {reason}"))?;
            from += &format!("\nHAVING {condition}");
        }
        Ok((columns, from))
    }

    /// The groups, as columns of the view.
    fn groups(&mut self) -> Result<Named, String> {
        let groups = self.columns(&self.job.group_by, "group_by", Scope::Record)?;
        let viewed = |(name, (sql, found))| (name, (self.view(sql), found));
        Ok(groups.into_iter().map(viewed).collect())
    }

    fn window(&self) -> Result<&'d Window, &'static str> {
        self.job.window.as_ref().ok_or("window: is missing")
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

    pub fn matches(
        &mut self,
        pattern: &Pattern,
        select: &[Column],
        view: &str,
    ) -> Result<(Named, String), String> {
        if !pattern.is_strict {
            return Err("pattern: Flink SQL has only strict patterns".to_owned());
        }
        let by = self.columns(&pattern.by, "pattern.by", Scope::Record)?;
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
                .text(&step.condition, Scope::Match(Some(at)), Type::Boolean)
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
        let time = self
            .site
            .map(|_| "MATCH_ROWTIME() AS `$matched`".to_owned());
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

    /// A bound of the window of joined records, of which either side may be missing.
    pub fn joined_bound(&self, bound: &str) -> String {
        format!(
            "COALESCE({}.{bound}, {}.{bound})",
            self.alias(0),
            self.alias(1)
        )
    }

    /// `window_start`, `window_end` or `window_time` as the text that results have.
    pub fn bound_text(&self, name: &str) -> Typed {
        self.time_text(match name {
            "window_time" => "window_end - INTERVAL '0.001' SECOND",
            bound => bound,
        })
    }

    /// A time of Flink as the text that results have.
    pub fn time_text(&self, time: &str) -> Typed {
        let sql = match self.time_zone {
            "UTC" => format!("DATE_FORMAT({time}, 'yyyy-MM-dd''T''HH:mm:ss.SSS''Z''')"),
            zone => format!(
                "(REPLACE(CONVERT_TZ(DATE_FORMAT({time}, 'yyyy-MM-dd HH:mm:ss'), {}, 'UTC'), ' ', 'T') \
                 || DATE_FORMAT({time}, '.SSS''Z'''))",
                literal(zone)
            ),
        };
        (sql, Type::Text)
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
