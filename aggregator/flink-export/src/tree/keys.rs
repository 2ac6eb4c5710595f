//! The record key of results that are revised: the columns that uniquely identify a row.

use streamgauge_formats::decode::naming::{Metadata, Origin};
use streamgauge_logical_plan::declaration::ResultKey;
use streamgauge_logical_plan::logical::{ChangelogMode, Operator, RankFunction};

use super::{Node, Want};
use crate::expression::{Translator, Type};

/// The members of the key's JSON object, each with a column of the operator's view.
type Members = Vec<(String, String)>;

impl Translator<'_> {
    pub(super) fn named_key(&mut self, names: &[String]) -> Result<Members, String> {
        self.provide_all(
            0,
            names.iter().map(|name| (name.clone(), Want::named(name))),
        )
    }

    pub(super) fn row_key(&mut self, at: usize) -> Result<Members, String> {
        let Node {
            relation,
            ref inputs,
            ..
        } = self.nodes[at];
        let inputs = inputs.clone();
        let named = |name: &str| (name.to_owned(), Want::named(name));
        let own = |name: &str, column| (name.to_owned(), Want::Column(0, Origin::Own(column)));
        let (mut members, added) = match &relation.operator {
            Operator::Scan(scan) if scan.changelog == ChangelogMode::Append => {
                let has_several = scan.has_several_topics();
                let topic = has_several.then(|| own("topic", Metadata::Topic));
                let place = [
                    own("partition", Metadata::Partition),
                    own("offset", Metadata::Offset),
                ];
                (Vec::new(), Vec::from_iter(topic.into_iter().chain(place)))
            }
            Operator::Scan(scan) if scan.primary_key.is_empty() => {
                (Vec::new(), vec![own("key", Metadata::Key)])
            }
            Operator::Scan(scan) => (
                Vec::new(),
                Vec::from_iter(scan.primary_key.iter().map(|name| named(name))),
            ),
            Operator::Aggregate(aggregate) => {
                let mut key = Vec::from_iter(aggregate.group_by.iter().map(|it| named(&it.name)));
                if aggregate.window.is_some() && (at > 0 || self.job.key == ResultKey::Window) {
                    key.extend(["window_start", "window_end"].map(named));
                }
                (Vec::new(), key)
            }
            Operator::Rank(rank) => {
                let mut members = Vec::new();
                for column in &rank.partition_by {
                    let (sql, _) = self.over_input(at, &column.expression, Type::Unknown)?;
                    members.push((
                        column.name.clone(),
                        self.select(at, vec![sql], &column.name),
                    ));
                }
                if rank.function != RankFunction::RowNumber {
                    // Tied rows share a rank, so use the input's key to distinguish them.
                    members.extend(self.key_of_input(at, 0, "row.")?);
                    return Ok(members);
                }
                let is_taken = members.iter().any(|(name, _)| name == "rank");
                let name = if is_taken { "row_number" } else { "rank" }.to_owned();
                let has_several = rank.limit != Some(1) || members.is_empty();
                (
                    members,
                    Vec::from_iter(has_several.then(|| (name, Want::named(&rank.column)))),
                )
            }
            Operator::Windows(_) => (self.key_of_input(at, 0, "")?, vec![named("window_end")]),
            Operator::Join(join) if !join.bound.is_temporal() && !relation.applies_subquery() => {
                let left = self.key_of_input(at, 0, "left.")?;
                (
                    [left, self.key_of_input(at, 1, "right.")?].concat(),
                    Vec::new(),
                )
            }
            Operator::Unnest(unnest) => {
                let position = unnest.ordinality.as_ref().ok_or(
                    "UNNEST of revised rows is exported only WITH ORDINALITY, or with a 'key'",
                )?;
                let position = Want::of(relation.inputs[0].scope().len(), position);
                (
                    self.key_of_input(at, 0, "")?,
                    vec![("element".to_owned(), position)],
                )
            }
            Operator::Union => {
                let mut parts = Vec::new();
                for (number, input) in (1..).zip(inputs) {
                    let row = super::json_object(&self.row_key(input)?);
                    parts.push(format!("'{number}:' || {row}"));
                }
                (
                    vec![("row".to_owned(), self.select(at, parts, "row"))],
                    Vec::new(),
                )
            }
            Operator::FirstSeen(_) if inputs.is_empty() => (Vec::new(), Vec::new()),
            Operator::Match(_) => {
                return Err(
                    "revised rows of MATCH_RECOGNIZE are exported only with a 'key'".into(),
                );
            }
            _ => (self.key_of_input(at, 0, "")?, Vec::new()),
        };
        members.extend(self.provide_all(at, added.into_iter())?);
        Ok(members)
    }

    fn key_of_input(&mut self, at: usize, side: usize, prefix: &str) -> Result<Members, String> {
        let members = self.row_key(self.nodes[at].inputs[side])?.into_iter();
        let passed = |(name, sql): (String, String)| {
            (format!("{prefix}{name}"), self.select(at, vec![sql], &name))
        };
        Ok(members.map(passed).collect())
    }

    fn provide_all(
        &mut self,
        at: usize,
        wants: impl Iterator<Item = (String, Want)>,
    ) -> Result<Members, String> {
        let members =
            wants.map(|(name, want)| Ok((name, self.provide(at, &want, Type::Unknown)?.0)));
        members.collect()
    }
}
