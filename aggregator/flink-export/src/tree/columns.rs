//! The columns of the view of each operator.

use streamgauge_formats::decode::naming::{JOIN_WINDOW_COLUMNS, Metadata, Origin};
use streamgauge_formats::decode::{PathStep, path_text};
use streamgauge_logical_plan::declaration::JoinKind;
use streamgauge_logical_plan::logical::{
    Aggregate, ColumnRef, Firing, Join, JoinBound, Operator, Project,
};

use super::{Node, Want};
use crate::expression::{Scope, Translator, Type, Typed};
use crate::input::EventTime;
use crate::query::NO_TIME;
use crate::{literal, quoted};

const NO_WINDOW: &str = "Flink SQL does not know the window of these rows; select its bounds";

impl Translator<'_> {
    /// Resolves a name in an expression of operator `at` to a column of its input's view.
    pub fn operand(
        &mut self,
        at: usize,
        input: usize,
        origin: Origin,
        wanted: Type,
    ) -> Result<Typed, String> {
        let node = &self.nodes[at];
        let width = node.relation.inputs[0].scope().len();
        let (below, input) = match (node.inputs.as_slice(), input.checked_sub(width)) {
            ([_, right], Some(input)) => (*right, input),
            _ => (node.inputs[0], input),
        };
        self.provide(below, &Want::Column(input, origin), wanted)
    }

    /// Adds a column to the view of an operator, and returns its name.
    pub(super) fn provide(
        &mut self,
        at: usize,
        want: &Want,
        wanted: Type,
    ) -> Result<Typed, String> {
        let (parts, found) = match self.nodes[at].relation.operator {
            Operator::Union => self.of_union(at, want, wanted)?,
            _ => match self.compute(at, want, wanted)? {
                // Cast a bare NULL, since Flink rejects a column without a type.
                (sql, _) if sql == "NULL" => (
                    vec![format!("CAST(NULL AS {})", wanted.of_results())],
                    wanted,
                ),
                (sql, found) => (vec![sql], found),
            },
        };
        let hint = match want {
            Want::Column(_, Origin::Path(path)) => &path_text(path),
            Want::Column(..) => "metadata",
            Want::Time => "time",
            Want::WindowStart => "start",
            Want::WindowEnd => "end",
        };
        let Node { relation, scan, .. } = self.nodes[at];
        let is_scan = matches!(relation.operator, Operator::Scan(_));
        let is_time = is_scan && parts.iter().any(|sql| self.event_time_of(sql).is_some());
        let name = self.select(at, parts, hint);
        if is_time && let EventTime::Field(_, Some(unit)) = self.inputs[scan].time {
            self.time_numbers.insert(name.clone(), unit);
        }
        if is_scan
            && found == Type::Text
            && let Some(zone) = self.inputs[scan].zone_of_field(hint)
        {
            self.local_times.insert(name.clone(), literal(zone));
        }
        Ok((name, found))
    }

    /// Adds a column to the view of operator `at`, and returns its name. A column that is passed
    /// through keeps its name, and any other gets a name that is unique across views.
    pub(super) fn select(&mut self, at: usize, parts: Vec<String>, hint: &str) -> String {
        let node = &self.nodes[at];
        let has = |node: &Node, name: &String| node.selected.values().any(|own| own == name);
        let name = match (node.selected.get(&parts), parts.as_slice()) {
            (Some(name), _) => name.clone(),
            (_, [sql]) if node.inputs.iter().any(|it| has(&self.nodes[*it], sql)) => sql.clone(),
            _ => match quoted(&format!("{hint}${at}")) {
                name if !has(node, &name) => name,
                _ => quoted(&format!("{hint}${at}_{}", node.selected.len())),
            },
        };
        self.nodes[at].selected.insert(parts, name.clone());
        name
    }

    /// The time attribute or a window bound of an operator's input.
    pub(super) fn of_input(
        &mut self,
        at: usize,
        side: usize,
        want: &Want,
    ) -> Result<String, String> {
        Ok(self
            .provide(self.nodes[at].inputs[side], want, Type::Unknown)?
            .0)
    }

    /// The SQL for the wanted column of operator `at`, over the columns of its view's FROM clause.
    pub(super) fn compute(
        &mut self,
        at: usize,
        want: &Want,
        wanted: Type,
    ) -> Result<Typed, String> {
        let Node { relation, scan, .. } = self.nodes[at];
        let raw = |sql: &str| Ok((sql.to_owned(), Type::Unknown));
        let name = match want {
            Want::Column(0, Origin::Path(path)) => match path.as_slice() {
                [PathStep::Field(name)] => name.as_str(),
                _ => "",
            },
            _ => "",
        };
        match (&relation.operator, want) {
            (Operator::Scan(_), Want::Column(_, origin)) => self.of_record(scan, origin, wanted),
            (Operator::Scan(_), Want::Time) => raw(&self.time_attribute(scan)?),
            (Operator::Scan(_), _) => Err(NO_WINDOW.to_owned()),
            _ if relation.is_opening_row() => Err("constant rows have no time".to_owned()),
            (Operator::Over(over), Want::Time | Want::WindowStart | Want::WindowEnd)
                if over.firing.is_some() =>
            {
                Err("in Flink SQL, OVER by a key that is no time gives rows without a time".into())
            }
            // Take `_time` from the input: it is the record's time, not the joined row's or
            // window's.
            (
                Operator::Join(_) | Operator::Filter(_) | Operator::Windows(_),
                Want::Column(input, Origin::EventTime),
            ) => self.operand(at, *input, Origin::EventTime, wanted),
            (_, Want::Column(_, Origin::EventTime)) => {
                let (time, _) = self.compute(at, &Want::Time, Type::Unknown)?;
                Ok(self.milliseconds(&time))
            }
            (Operator::Project(project), Want::Column(_, Origin::Path(path))) => {
                self.of_project(at, project, path, wanted)
            }
            (Operator::Unnest(unnest), Want::Column(input, origin))
                if *input == relation.inputs[0].scope().len() =>
            {
                self.of_element(at, unnest, origin, wanted)
            }
            (Operator::Windows(_), Want::Time) => raw("window_time"),
            (Operator::Windows(_), Want::WindowStart) => raw("window_start"),
            (Operator::Windows(_), Want::WindowEnd) => raw("window_end"),
            (Operator::Windows(_), _) if relation.window_columns().contains(&name) => {
                Ok(self.bound_text(name.trim_start_matches('$')))
            }
            // Either side of a window join may be missing.
            (Operator::Join(_), _) if JOIN_WINDOW_COLUMNS.contains(&name) => {
                let (left, found) = self.provide(self.nodes[at].inputs[0], want, wanted)?;
                let right = self.of_input(at, 1, want)?;
                Ok((format!("COALESCE({left}, {right})"), found))
            }
            (Operator::Aggregate(aggregate), _) => self.of_group(at, aggregate, want, wanted),
            (Operator::Match(_), Want::Time) => raw("`$matched`"),
            (Operator::Match(found), _) => {
                let (columns, _) = self.match_recognize(at, found)?;
                let column = columns.into_iter().find(|(own, _)| own == name);
                Ok(column.ok_or("only the measures of a match are exported")?.1)
            }
            (Operator::Rank(rank), _) if name == rank.column => {
                Ok(("`$rank`".to_owned(), Type::Whole))
            }
            (Operator::FirstSeen(distinct), _) if Some(name) == distinct.column.as_deref() => {
                Ok(("CAST(1 AS BIGINT)".to_owned(), Type::Whole))
            }
            (Operator::Over(over), _) if over.calls.iter().any(|(own, _)| own == name) => {
                let number = over.calls.iter().take_while(|(own, _)| own != name).count();
                let (_, found) = self.over_call(at, &over.calls[number].1, wanted)?;
                Ok((format!("`$over{number}`"), found))
            }
            (_, Want::Column(input, origin)) => self.operand(at, *input, origin.clone(), wanted),
            (Operator::Join(join), _) => raw(&self.of_input(at, side_of(join, want)?, want)?),
            _ => raw(&self.of_input(at, 0, want)?),
        }
    }

    fn of_project(
        &mut self,
        at: usize,
        project: &Project,
        path: &[PathStep],
        wanted: Type,
    ) -> Result<Typed, String> {
        let mut columns = project.columns.iter();
        let column = columns.find(|it| path.first() == Some(&PathStep::Field(it.name.clone())));
        let (input, path) = match (column, path) {
            (Some(column), [_]) => return self.over_input(at, &column.expression, wanted),
            (Some(column), [_, inner @ ..]) => match ColumnRef::of(&column.expression) {
                ColumnRef::Of(input, Origin::Path(base)) => (input, [&base, inner].concat()),
                _ => return Err(no_members(path)),
            },
            _ => (project.rest.first().copied().unwrap_or(0), path.to_vec()),
        };
        self.operand(at, input, Origin::Path(path), wanted)
    }

    fn of_group(
        &mut self,
        at: usize,
        aggregate: &Aggregate,
        want: &Want,
        wanted: Type,
    ) -> Result<Typed, String> {
        let bound = match want {
            Want::Column(_, Origin::Path(path)) => {
                let [PathStep::Field(name)] = path.as_slice() else {
                    return Err(no_members(path));
                };
                return self.within(at, |this| {
                    let outer = std::mem::replace(&mut this.scope, Scope::Result);
                    let column = this.result_column(name, wanted);
                    this.scope = outer;
                    column
                });
            }
            Want::Column(_, Origin::Own(Metadata::Timestamp)) => {
                return self.compute(at, &Want::Column(0, Origin::EventTime), wanted);
            }
            Want::Column(..) => return Err("the metadata of a group is not exported".to_owned()),
            _ if aggregate.firing == Firing::Continuous => {
                return Err("in Flink SQL, GROUP BY without a window has no event time".to_owned());
            }
            _ if aggregate.window.is_none() => self.group_by_input(at, want)?,
            Want::Time => "window_time".to_owned(),
            Want::WindowStart => "window_start".to_owned(),
            Want::WindowEnd => "window_end".to_owned(),
        };
        self.nodes[at].grouped.insert(bound.clone());
        Ok((bound, Type::Unknown))
    }

    /// The time or a window bound of input rows that are already windowed, as a GROUP BY operand.
    pub(super) fn group_by_input(&mut self, at: usize, want: &Want) -> Result<String, String> {
        let bound = self.of_input(at, 0, want)?;
        Ok(self.within(at, |this| this.view(bound)))
    }

    fn of_union(
        &mut self,
        at: usize,
        want: &Want,
        wanted: Type,
    ) -> Result<(Vec<String>, Type), String> {
        let (mut parts, mut common) = (Vec::new(), wanted);
        // Two passes: the first finds the common type, and the second applies it to untyped parts.
        for _ in 0..2 {
            let inputs = self.nodes[at].inputs.clone().into_iter();
            let provided = inputs.map(|input| self.provide(input, want, common));
            parts = provided.collect::<Result<Vec<_>, _>>()?;
            common = parts.iter().map(|part| part.1).max().unwrap_or(wanted);
        }
        let parts = parts.into_iter().map(|(sql, found)| match found == common {
            true => sql,
            false => format!("CAST({sql} AS {})", common.of_results()),
        });
        Ok((parts.collect(), common))
    }
}

/// The input of a join that has the time or the window of the joined rows.
fn side_of(join: &Join, want: &Want) -> Result<usize, &'static str> {
    let is_time = matches!(want, Want::Time);
    match (join.bound, join.kind) {
        (JoinBound::Window, JoinKind::Full) => {
            Err("join: Flink SQL cannot go on by the windows of a full join")
        }
        (JoinBound::Window, kind) => Ok(usize::from(kind == JoinKind::Right)),
        (JoinBound::AsOfEventTime | JoinBound::AsOfProcessingTime, _) => Ok(0),
        (
            JoinBound::Interval {
                before_ms,
                after_ms,
            },
            kind,
        ) if is_time => match (join.time_of, kind) {
            (Some(side), _) => Ok(side),
            (_, JoinKind::Inner | JoinKind::Right) if before_ms <= 0 => Ok(1),
            (_, JoinKind::Inner | JoinKind::Left) if after_ms <= 0 => Ok(0),
            _ => Err(NO_TIME),
        },
        _ if is_time => Err(NO_TIME),
        _ => Err(NO_WINDOW),
    }
}

pub(super) fn no_members(path: &[PathStep]) -> String {
    let path = path_text(path);
    format!("'{path}' is not exported: it is a member of a computed column")
}
