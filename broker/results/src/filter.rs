//! Filters results by their groups.

use streamgauge_physical_plan::plan::StoredResult;

/// Conditions on the group columns, as text. All of them must hold.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GroupFilter {
    /// Pairs of a group column's position and an allowed value. A listed column must match one of
    /// its values.
    pub values: Vec<(usize, String)>,
    /// A substring that the group's name must contain, ignoring case.
    pub part: Option<String>,
}

impl GroupFilter {
    /// Whether a group passes the filter. `labels` are its group columns as text.
    pub fn takes(&self, labels: &[Box<str>]) -> bool {
        let has_value =
            |(at, value): &(usize, String)| labels.get(*at).is_some_and(|label| **label == **value);
        let part = self.part.as_ref().filter(|part| !part.is_empty());
        let passes = |at: usize| {
            let mut own = self.values.iter().filter(|it| it.0 == at).peekable();
            own.peek().is_none() || own.any(has_value)
        };
        self.values.iter().all(|it| it.0 < labels.len())
            && (0..labels.len()).all(passes)
            && part.is_none_or(|part| {
                let name = group_name(labels).to_lowercase();
                name.contains(&part.to_lowercase())
            })
    }

    pub(super) fn takes_result(&self, result: &StoredResult<'_>) -> bool {
        if self.values.is_empty() && self.part.is_none() {
            return true;
        }
        self.takes(&result.labels())
    }
}

/// The group's display name in a chart.
pub fn group_name(labels: &[Box<str>]) -> String {
    match labels {
        [] => "all".to_owned(),
        labels => labels.join(" · "),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_are_found_by_values_and_by_a_part_of_their_names() {
        let labels: [Box<str>; 2] = ["Amber".into(), "DE".into()];
        let takes = |values: &[(usize, &str)], part: &str| {
            let values = values.iter().map(|(at, value)| (*at, (*value).to_owned()));
            let filter = GroupFilter {
                values: values.collect(),
                part: Some(part.to_owned()),
            };
            filter.takes(&labels)
        };
        assert!(takes(&[], "") && takes(&[(0, "Amber"), (1, "DE")], "ber · d"));
        assert!(!takes(&[(0, "amber")], "") && !takes(&[(2, "")], "") && !takes(&[], "nl"));
        assert!(takes(&[(0, "Birch"), (1, "DE"), (0, "Amber")], ""));
        assert!(!takes(&[(0, "Birch"), (1, "NL"), (0, "Amber")], ""));
        assert!(GroupFilter::default().takes(&[]));
        assert_eq!(group_name(&[]), "all");
    }
}
