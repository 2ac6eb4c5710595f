//! Reads the field `join`.

use streamgauge_logical_plan::declaration::{JOINS_MAX, Join, JoinKind, Within};

use super::{Kind, Mapping, Node, Reader, SOURCE_FIELDS};

const KINDS: [(&str, JoinKind); 4] = [
    ("inner", JoinKind::Inner),
    ("left", JoinKind::Left),
    ("right", JoinKind::Right),
    ("full", JoinKind::Full),
];

impl Reader<'_> {
    /// Reads one join or a list of joins. `None` if an error makes any of them unusable.
    pub(super) fn joins(&mut self, node: &Node) -> Option<Vec<Join>> {
        let nodes = match &node.kind {
            Kind::List(nodes) => nodes.as_slice(),
            _ => std::slice::from_ref(node),
        };
        if nodes.len() > JOINS_MAX {
            let reason = format!("has more than {JOINS_MAX} topics");
            self.error(&node.place, "join", reason, None);
            return None;
        }
        let joins: Vec<_> = (1..)
            .zip(nodes)
            .map(|(input, node)| self.join(input, node))
            .collect();
        joins.into_iter().collect()
    }

    fn join(&mut self, input: usize, node: &Node) -> Option<Join> {
        let fields = [SOURCE_FIELDS, &["table", "on", "type", "within", "time"]].concat();
        let mapping = self.mapping(node, "join", &fields)?;
        let on = self.text(&mapping, "on", true);
        let kind = self.choice(&mapping, "type", &KINDS).unwrap_or_default();
        let time = self.join_time(&mapping);
        let changelog = self.changelog(&mapping);
        self.additions
            .changelogs
            .extend(changelog.map(|mode| (input, mode)));
        let (topic, within) = if self.find(&mapping, "table").is_some() {
            let reason = "has no effect with 'table', which is always read from its beginning";
            self.refuse_fields(&mapping, &["topic", "within", "start"], reason);
            self.refuse_unnest_of_table(&mapping);
            (self.topic(&mapping, "table", true), Some(Within::Table))
        } else {
            (
                self.topic(&mapping, "topic", true),
                self.within(input, &mapping),
            )
        };
        Some(Join {
            source: self.source_of(&mapping, topic)?,
            time,
            on: on?,
            kind,
            within: within?,
        })
    }

    fn within(&mut self, input: usize, mapping: &Mapping<'_>) -> Option<Within> {
        let Some(node) = self.find(mapping, "within") else {
            let forms = "write 30m, { before: 0s, after: 30m }, 'same window' or 'unbounded'; a compacted topic \
                         is joined as 'table'";
            self.error(
                mapping.place,
                "join.within",
                "is missing",
                Some(forms.into()),
            );
            return None;
        };
        let (before_ms, after_ms) = match node.kind {
            Kind::Scalar if node.place.text.eq_ignore_ascii_case("same window") => {
                return Some(Within::SameWindow);
            }
            Kind::Scalar if node.place.text.eq_ignore_ascii_case("unbounded") => {
                self.additions.unbounded_joins.push(input);
                (0, 0)
            }
            Kind::Scalar => {
                let both_ms = self.duration(mapping, "within", true)?;
                (both_ms, both_ms)
            }
            _ => {
                let bounds = self.mapping(node, "join.within", &["before", "after"])?;
                let mut bound = |name| self.duration(&bounds, name, false).unwrap_or(0);
                (bound("before"), bound("after"))
            }
        };
        Some(Within::Interval {
            before_ms,
            after_ms,
        })
    }
}
