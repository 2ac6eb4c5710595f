//! Reads a declaration with `rules`.

use indexmap::IndexMap;
use streamgauge_aggregates::emission::Emission;
use streamgauge_formats::format::Format;
use streamgauge_formats::source::BadValues;
use streamgauge_logical_plan::declaration::rule::{Anomaly, Direction, NoData, RULES_MAX, Rule};
use streamgauge_logical_plan::declaration::{Declaration, ResultKey, Text, Time, is_column_name};

use super::{Draft, FIELDS, Kind, Mapping, Node, Reader};

/// The top-level fields allowed in a declaration with `rules`.
const ALERT_FIELDS: [&str; 10] = [
    "topic",
    "description",
    "partitions",
    "from",
    "rules",
    "notify",
    "blind_alert",
    "forget_after",
    "limits",
    "configs",
];
const RULE_FIELDS: [&str; 10] = [
    "alert",
    "expr",
    "anomaly",
    "for",
    "keep_firing_for",
    "recover",
    "no_data",
    "notify",
    "labels",
    "annotations",
];
const SENSITIVITIES: std::ops::RangeInclusive<f64> = 1.0..=20.0;
/// Reserved label names, under which receivers get the alert's name.
const ALERT_NAMES: [&str; 2] = ["alert", "alertname"];
/// The longest name of an alert, a label or a receiver, in bytes.
const NAME_BYTES_MAX: usize = 200;

/// The fields common to all declarations.
pub struct Head {
    pub topic: Option<String>,
    pub description: Option<String>,
    pub partitions: Option<i32>,
    /// The declaration as written.
    pub text: String,
}

impl Reader<'_> {
    pub(super) fn alerts(&mut self, mapping: &Mapping<'_>, head: Head) -> Option<Draft> {
        let is_job = ["aggregate", "select", "sql"]
            .iter()
            .any(|it| self.find(mapping, it).is_some());
        if let Some(rules) = self.find(mapping, "rules").filter(|_| is_job) {
            let job = head.topic.as_deref().unwrap_or("JOB");
            let help = format!(
                "before `rules`, begin a second declaration with the lines `---`, `topic: \
                 {job}-alerts` \
                 and `from: {{ topic: {job} }}`"
            );
            self.error(&rules.place, "rules", "cannot be part of a job", Some(help));
            return None;
        }
        let not_here = FIELDS.iter().filter(|field| !ALERT_FIELDS.contains(field));
        for field in not_here {
            if let Some(node) = self.find(mapping, field) {
                let reason = "has no effect with 'rules', which are evaluated on the results in \
                 the topic of 'from'";
                self.error(&node.place, field, reason, None);
            }
        }
        let from = self.required(mapping, "from");
        let from = from.and_then(|node| self.source(node, None));
        if from
            .as_ref()
            .is_some_and(|from| from.format != Format::Json)
        {
            let reason = "has no effect with 'rules', which take the format from the declaration \
                          of their source";
            self.error(mapping.place, "from.format", reason, None);
        }
        if let Some(from) = &from {
            let settings = [
                ("from.key_format", from.key_format.is_some()),
                ("from.unnest", !from.unnest.is_empty()),
                ("from.bad_values", from.bad_values == BadValues::Null),
            ];
            for (field, _) in settings.iter().filter(|(_, is_set)| *is_set) {
                let reason = "has no effect with 'rules'; help: move it to the job that reads the \
                              records";
                self.error(mapping.place, field, reason, None);
            }
        }
        let blind_alert = self.choice(mapping, "blind_alert", &[("true", true), ("false", false)]);
        let forget_after_ms = self.duration(mapping, "forget_after", false);
        if forget_after_ms == Some(0) {
            let reason = "must be greater than 0";
            self.error(mapping.place, "forget_after", reason, None);
        }
        let configs = self.configs(mapping);
        let limits = self.limits(mapping);
        let notify = self.notify(mapping);
        let rules = self.find(mapping, "rules")?;
        let Kind::List(nodes) = &rules.kind else {
            let reason = "must be a list of rules, each with 'alert' and 'expr'";
            self.error(&rules.place, "rules", reason, None);
            return None;
        };
        if nodes.is_empty() || nodes.len() > RULES_MAX {
            let reason = format!("needs 1 to {RULES_MAX} rules, but has {}", nodes.len());
            self.error(&rules.place, "rules", reason, None);
            return None;
        }
        let read: Vec<Rule> = nodes.iter().filter_map(|node| self.rule(node)).collect();
        self.check_names(&read);
        read.first()?;
        let are_complete = read.len() == nodes.len() && head.topic.is_some() && from.is_some();
        // Windows and groups are left empty: they come from the source topic's declaration.
        let declaration = Declaration {
            topic: head.topic.unwrap_or_default(),
            format: Default::default(),
            description: head.description,
            partitions: head.partitions,
            parallelism: None,
            from: from.unwrap_or_default(),
            time: Time::default(),
            sql: None,
            predicate: None,
            group_by: Vec::new(),
            window: None,
            join: Vec::new(),
            pattern: None,
            select: None,
            key_columns: Vec::new(),
            aggregate: Vec::new(),
            having: None,
            allowed_lateness_ms: 0,
            emit: Emission::OnClose,
            reports_empty: false,
            forget_after_ms,
            key: ResultKey::Window,
            late: None,
            dead_letter: None,
            limits,
            rules: read,
            notify,
            blind_alert: blind_alert.unwrap_or(true),
            configs,
            bindings: self.bindings.clone(),
            state_format: self.meaning.state_format,
            text: head.text,
            file: self.file.to_string(),
            warnings: Vec::new(),
            misread: Vec::new(),
            schema: Default::default(),
            has_periodic_watermarks: false,
            declares_disorder: false,
            is_append_only: false,
            lateness: Default::default(),
            session_zone: None,
            target: None,
            omitted_bounds: Vec::new(),
            tree: None,
            ad_hoc: None,
            margin: None,
            open_intervals: Vec::new(),
            wording: Default::default(),
            expressions: Vec::new(),
        };
        Some(self.draft(declaration, are_complete, mapping.place))
    }

    /// Rejects duplicate alert names. Rules may share a name if some label has a different value in
    /// each, so that every alert matches the labels of only one rule.
    fn check_names(&mut self, rules: &[Rule]) {
        for (at, rule) in rules.iter().enumerate() {
            let differs = |other: &Rule| {
                let mut labels = rule.labels.iter();
                labels
                    .any(|(name, own)| other.labels.get(name).is_some_and(|it| it.text != own.text))
            };
            let mut namesakes = rules[..at]
                .iter()
                .filter(|it| it.alert.text == rule.alert.text);
            if !namesakes.all(differs) {
                let path = format!("rules.{}", rule.alert.text);
                let reason = "is the name of two alerts that receivers could not tell apart; help: \
                              give each its own name, or its own value of a label such as severity";
                self.error(&rule.alert, &path, reason, None);
            }
        }
    }

    fn rule(&mut self, node: &Node) -> Option<Rule> {
        // The rule's name is read first, so that the other errors can name it.
        let name = match &node.kind {
            Kind::Map(entries) => entries.iter().find(|(key, _)| key.text == "alert"),
            _ => None,
        };
        let path = match name {
            Some((_, name)) => format!("rules.{}", name.place.text),
            None => "rules".to_string(),
        };
        let mapping = self.mapping(node, &path, &RULE_FIELDS)?;
        let alert = self.text(&mapping, "alert", true);
        let alert = alert.and_then(|alert| self.name(alert, &mapping.path("alert")));
        let expr = self.text(&mapping, "expr", false);
        let anomaly = self.find(&mapping, "anomaly").map(|node| {
            let path = mapping.path("anomaly");
            self.anomaly(node, &path)
        });
        if expr.is_some() == anomaly.is_some() {
            let reason = "needs either 'expr' or 'anomaly'";
            self.error(mapping.place, &path, reason, None);
        }
        let choices = [
            ("zero", NoData::Zero),
            ("firing", NoData::Firing),
            ("ok", NoData::Ok),
            ("keep", NoData::Keep),
        ];
        let for_ms = self.duration(&mapping, "for", false).unwrap_or(0);
        let keep_firing_for_ms = self.duration(&mapping, "keep_firing_for", false);
        let recover = self.text(&mapping, "recover", false);
        if let (Some(recover), Some(_)) = (&recover, &anomaly) {
            let reason = "has an effect with 'expr' only; help: use 'keep_firing_for' to delay the \
                resolution";
            self.error(recover, &mapping.path("recover"), reason, None);
        }
        let no_data = self.choice(&mapping, "no_data", &choices);
        let has_receivers = self.find(&mapping, "notify").is_some();
        let labels = self.texts(&mapping, "labels");
        for (label, text) in &labels {
            let path = format!("{path}.labels.{label}");
            if ALERT_NAMES.contains(&label.as_str()) {
                let reason = "is reserved for the alert's name; help: choose another label";
                self.error(text, &path, reason, None);
            } else if !is_column_name(label) || label.len() > NAME_BYTES_MAX {
                let reason = format!("'{label}' is not a valid label name (letters, digits and _)");
                self.error(text, &path, reason, None);
            } else if text.text.contains("{{") {
                let reason =
                    "cannot be a template; help: use an annotation for a text that changes";
                self.error(text, &path, reason, None);
            }
        }
        let annotations = self.texts(&mapping, "annotations");
        Some(Rule {
            alert: alert?,
            expr,
            anomaly: match anomaly {
                Some(anomaly) => Some(anomaly?),
                None => None,
            },
            for_ms,
            keep_firing_for_ms: keep_firing_for_ms.unwrap_or(0),
            recover,
            no_data,
            notify: has_receivers.then(|| self.notify(&mapping)),
            labels,
            annotations,
        })
    }

    fn anomaly(&mut self, node: &Node, path: &str) -> Option<Anomaly> {
        let fields = ["of", "direction", "season", "sensitivity"];
        let mapping = self.mapping(node, path, &fields)?;
        let directions = [
            ("below", Direction::Below),
            ("above", Direction::Above),
            ("both", Direction::Both),
        ];
        let direction = self.choice(&mapping, "direction", &directions);
        let season_ms = self.duration(&mapping, "season", false);
        let sensitivity = self.text(&mapping, "sensitivity", false).and_then(|text| {
            let number: Option<f64> = text.text.parse().ok();
            let number = number.filter(|number| SENSITIVITIES.contains(number));
            if number.is_none() {
                let reason = format!("'{}' is not a number from 1 to 20", text.text);
                self.error(&text, &mapping.path("sensitivity"), reason, None);
            }
            number
        });
        Some(Anomaly {
            of: self.text(&mapping, "of", true)?,
            direction: direction.unwrap_or_default(),
            season_ms,
            sensitivity,
        })
    }

    fn texts(&mut self, mapping: &Mapping<'_>, field: &str) -> IndexMap<String, Text> {
        let mut texts = IndexMap::new();
        let Some(node) = self.find(mapping, field) else {
            return texts;
        };
        let path = mapping.path(field);
        let Kind::Map(entries) = &node.kind else {
            let reason = "must be a mapping of names to texts";
            self.error(&node.place, &path, reason, None);
            return texts;
        };
        for (name, value) in entries {
            let path = format!("{path}.{}", name.text);
            if !matches!(value.kind, Kind::Scalar) {
                self.error(&value.place, &path, "must be a single text", None);
            } else if texts
                .insert(name.text.clone(), value.place.clone())
                .is_some()
            {
                self.error(name, &path, "is given twice", None);
            }
        }
        texts
    }

    fn notify(&mut self, mapping: &Mapping<'_>) -> Vec<String> {
        let Some(node) = self.find(mapping, "notify") else {
            return Vec::new();
        };
        let path = mapping.path("notify");
        let names: Vec<&Node> = match &node.kind {
            Kind::List(items) => items.iter().collect(),
            _ => vec![node],
        };
        let names = names.into_iter().filter_map(|name| {
            if !matches!(name.kind, Kind::Scalar) {
                let reason = "must be a list of receivers, by their names in the broker's settings";
                self.error(&name.place, &path, reason, None);
                return None;
            }
            Some(self.name(name.place.clone(), &path)?.text)
        });
        names.collect()
    }

    /// Checks the name of an alert or a receiver.
    fn name(&mut self, name: Text, path: &str) -> Option<Text> {
        let text = &name.text;
        let is_good = !text.trim().is_empty()
            && text.len() <= NAME_BYTES_MAX
            && !text.chars().any(char::is_control);
        if !is_good {
            let reason = format!("must be a name of 1 to {NAME_BYTES_MAX} bytes in one line");
            self.error(&name, path, reason, None);
        }
        is_good.then_some(name)
    }
}
