//! Reads the field `pattern`.

use streamgauge_logical_plan::declaration::{
    AfterMatch, PARTIAL_MATCHES_MAX, Pattern, Quantifier, Step,
};

use super::{Kind, Mapping, Node, Reader};

const FIELDS: [&str; 6] = [
    "by",
    "sequence",
    "within",
    "strict",
    "after_match",
    "max_partial_matches",
];

impl Reader<'_> {
    pub(super) fn pattern(&mut self, node: &Node) -> Option<Pattern> {
        let mapping = self.mapping(node, "pattern", &FIELDS)?;
        let by = self.find(&mapping, "by");
        let by = by.map_or(Some(Vec::new()), |by| self.columns(by, "pattern.by", true));
        let within_ms = match self.find(&mapping, "within") {
            Some(_) => self.positive_duration(&mapping, "within").map(Some),
            None => Some(None),
        };
        let is_strict = self.choice(&mapping, "strict", &[("true", true), ("false", false)]);
        let after_match = self.after_match(&mapping);
        let partial_matches_max = self.partial_matches_max(&mapping);
        let sequence = self.required(&mapping, "sequence")?;
        let Kind::List(steps) = &sequence.kind else {
            let reason = "must be a list of steps, each 'name: condition'";
            self.error(&sequence.place, "pattern.sequence", reason, None);
            return None;
        };
        let steps: Vec<_> = steps.iter().map(|step| self.step(step)).collect();
        Some(Pattern {
            place: node.place.clone(),
            by: by?,
            sequence: steps.into_iter().collect::<Option<_>>()?,
            within_ms: within_ms?,
            is_strict: is_strict.unwrap_or(false),
            after_match: after_match.unwrap_or(AfterMatch::PastLast),
            partial_matches_max: partial_matches_max.unwrap_or(PARTIAL_MATCHES_MAX),
        })
    }

    fn step(&mut self, node: &Node) -> Option<Step> {
        let path = "pattern.sequence";
        let entry = match &node.kind {
            Kind::Map(entries) if entries.len() == 1 => entries.first()?,
            _ => {
                self.error(
                    &node.place,
                    path,
                    "each step is one 'name: condition'",
                    None,
                );
                return None;
            }
        };
        let head = &entry.0;
        let words = head.text.split_once(' ');
        let absent = words.filter(|(first, _)| first.eq_ignore_ascii_case("not"));
        let written = absent.map_or(head.text.as_str(), |(_, rest)| rest.trim());
        let name_end = written.find(|letter: char| !letter.is_alphanumeric() && letter != '_');
        let (name, suffix) = written.split_at(name_end.unwrap_or(written.len()));
        let quantifier =
            Quantifier::parse(suffix).filter(|_| absent.is_none() || suffix.is_empty());
        if name.is_empty() || quantifier.is_none() {
            let forms = "write a, a?, a*, a+, a{3}, a{3,}, a{3,5}, a+? or 'not a'";
            let reason = format!("'{}' is not a valid step", head.text);
            self.error(head, path, reason, Some(forms.into()));
            return None;
        }
        Some(Step {
            name: name.to_owned(),
            condition: self.column(entry, path)?.expression,
            quantifier: quantifier.filter(|_| absent.is_none()),
        })
    }

    fn after_match(&mut self, mapping: &Mapping<'_>) -> Option<AfterMatch<String>> {
        let text = self.text(mapping, "after_match", false)?;
        Some(match text.text.split_whitespace().collect::<Vec<_>>()[..] {
            ["past", "last"] => AfterMatch::PastLast,
            ["to", "next"] => AfterMatch::ToNext,
            ["to", "first", step] => AfterMatch::ToFirst(step.to_owned()),
            ["to", "last", step] => AfterMatch::ToLast(step.to_owned()),
            _ => {
                let reason = "must be 'past last', 'to next', 'to first STEP' or 'to last STEP'";
                self.error(&text, "pattern.after_match", reason, None);
                return None;
            }
        })
    }

    pub(super) fn partial_matches_max(&mut self, mapping: &Mapping<'_>) -> Option<usize> {
        let text = self.text(mapping, "max_partial_matches", false)?;
        let count = text
            .text
            .parse()
            .ok()
            .filter(|count| (1..=100_000).contains(count));
        if count.is_none() {
            let reason = "must be a whole number from 1 to 100000";
            self.error(&text, "pattern.max_partial_matches", reason, None);
        }
        count
    }
}
