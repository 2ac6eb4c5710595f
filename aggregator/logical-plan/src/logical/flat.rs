//! Recognizes a *flat* query, which the fields of a declaration can hold: one of
//!
//! ```text
//! topic -> join … -> filter -> projection | windowed aggregation
//! topic -> filter -> pattern -> projection
//! ```
//!
//! Such a job has the same plan, state and results whether it is written in SQL or in YAML.

use super::{
    Aggregate, JoinBound, Match, NamedScalar, Operator, Project, Relation, Scalar, ScanTime, quoted,
};
use crate::declaration::{Column, JoinKind, JoinTime, Pattern, Text, Window, Within};

#[derive(Clone, Debug, Default)]
pub struct Flat {
    pub from: Input,
    pub joins: Vec<Joined>,
    pub predicate: Option<Text>,
    pub pattern: Option<Pattern>,
    /// See [`crate::declaration::Declaration::select`].
    pub select: Option<Vec<Column>>,
    /// The window of the window join, or of the aggregation.
    pub window: Option<Window>,
    pub aggregate: Aggregate,
    /// The parsed forms of the expressions that the fields above hold as text.
    pub expressions: Vec<Scalar>,
}

#[derive(Clone, Debug, Default)]
pub struct Input {
    pub topic: Text,
    pub alias: String,
    /// `None` if no operator uses a time column of this topic as its event time.
    pub time: Option<JoinTime>,
}

#[derive(Clone, Debug)]
pub struct Joined {
    pub input: Input,
    pub on: Text,
    pub kind: JoinKind,
    pub within: Within,
    /// See [`super::Join::is_open`].
    pub is_open: [bool; 2],
}

impl Flat {
    /// Converts a plan to a flat query. `None` if it is nested. It must scan only undeclared
    /// topics.
    pub fn of(root: &Relation) -> Option<Flat> {
        Flat::fields_of(root).map(|fields| Flat {
            expressions: root.expressions(),
            ..fields
        })
    }

    fn fields_of(root: &Relation) -> Option<Flat> {
        let input = root.inputs.first()?;
        match (&root.operator, &input.operator) {
            (Operator::Project(project), Operator::Match(found)) => {
                Flat::filtered(input.inputs.first()?)?.with_pattern(found, project)
            }
            (Operator::Project(project), _) => Flat::filtered(input)?.with_projection(project),
            (Operator::Aggregate(aggregate), _) => Some(Flat {
                window: Some(aggregate.window.clone()?),
                aggregate: aggregate.clone(),
                ..Flat::filtered(input)?
            }),
            _ => None,
        }
    }

    fn filtered(relation: &Relation) -> Option<Flat> {
        let Operator::Filter(condition) = &relation.operator else {
            return Flat::joined(relation);
        };
        Some(Flat {
            predicate: Some(condition.to_text()),
            ..Flat::joined(relation.inputs.first()?)?
        })
    }

    fn joined(relation: &Relation) -> Option<Flat> {
        let (join, left, right) = match (&relation.operator, relation.inputs.as_slice()) {
            (Operator::Join(join), [left, right]) => (join, left, Flat::scanned(right)?),
            // Skip the sort before a lookup join, since the declaration's fields imply it.
            (Operator::Sort(_), [input]) => return Flat::joined(input),
            _ => return Flat::scanned(relation),
        };
        let mut flat = Flat::joined(left)?;
        let within = match (join.bound, &flat.window, &right.window) {
            (JoinBound::AsOfEventTime, _, None) => Within::Table,
            (JoinBound::Window, Some(_), Some(_)) => Within::SameWindow,
            (
                JoinBound::Interval {
                    before_ms,
                    after_ms,
                },
                None,
                None,
            ) => Within::Interval {
                before_ms,
                after_ms,
            },
            _ => return None,
        };
        flat.joins.push(Joined {
            input: right.from,
            on: join.on.to_text(),
            kind: join.kind,
            is_open: join.is_open,
            within,
        });
        Some(flat)
    }

    fn scanned(relation: &Relation) -> Option<Flat> {
        match &relation.operator {
            Operator::Windows(window) => Some(Flat {
                window: Some(window.clone()),
                ..Flat::scanned(relation.inputs.first()?)?
            }),
            Operator::Scan(scan) => Some(Flat {
                from: Input {
                    topic: relation.place.clone(),
                    alias: relation.name.clone(),
                    time: match &scan.time {
                        Some(ScanTime::Processing) => return None,
                        Some(ScanTime::Event(time)) => Some(JoinTime {
                            field: time.field.as_deref().cloned(),
                            ..JoinTime::default()
                        }),
                        None => None,
                    },
                },
                ..Flat::default()
            }),
            _ => None,
        }
    }

    fn with_projection(mut self, project: &Project) -> Option<Flat> {
        let joins_windows = self.joins.iter().any(|it| it.within == Within::SameWindow);
        let is_record = project.rest == [0] && project.columns.is_empty() && self.joins.is_empty();
        self.select = Some(NamedScalar::to_columns(&project.columns));
        let has_columns = project.rest.is_empty() || is_record;
        (has_columns && self.window.is_some() == joins_windows).then_some(self)
    }

    /// Adds a pattern match. `None` unless the projection only selects and renames its columns.
    fn with_pattern(mut self, found: &Match, project: &Project) -> Option<Flat> {
        let chosen = |column: &NamedScalar| {
            let text = &column.expression.text;
            let mut named = found.columns.iter();
            let mut is_named = |it: &&NamedScalar| it.name == *text || quoted(&it.name) == *text;
            let expression = named.find(&mut is_named)?.expression.to_text();
            let name = column.name.clone();
            let is_unique = named.find(is_named).is_none();
            is_unique.then_some(Column { name, expression })
        };
        self.select = Some(project.columns.iter().map(chosen).collect::<Option<_>>()?);
        self.pattern = Some(found.pattern.clone());
        Some(self)
    }
}
