//! The templates of annotations, with Prometheus' `$labels` and `$value`, and Grafana's `$values`.

use std::collections::BTreeMap;

use streamgauge_common::diagnostic::did_you_mean;
use streamgauge_logical_plan::expression::CompileError;

use super::bounds::truncated;
use crate::template::{Library, Template, Value};

/// The label and column names that a template may use; `None` if they are not known yet.
#[derive(Debug, Clone, Copy)]
pub(super) struct Names<'n> {
    pub labels: Option<&'n [&'n str]>,
    pub columns: Option<&'n [&'n str]>,
}

/// The values of a template's placeholders. Any of them may be missing.
#[derive(Clone, Default)]
pub(super) struct Values<'v> {
    pub labels: BTreeMap<&'v str, &'v str>,
    pub value: Option<Value<'v>>,
    /// The columns for `$values`. If a name occurs twice, the first entry is used.
    pub columns: Vec<(&'v str, Value<'v>)>,
}

impl Names<'_> {
    pub fn parse(self, text: &str) -> Result<Template, CompileError> {
        // Allow an unknown label that `if` or `with` tests: the template may serve several rules.
        let is_optional = |name: &str| {
            let is_tested = |keyword| text.contains(&format!("{keyword} {name} "));
            name.starts_with("$labels.") && ["if", "with"].into_iter().any(is_tested)
        };
        let check = |name: &str| {
            self.check(name)
                .or_else(|it| is_optional(name).then_some(()).ok_or(it))
        };
        let mut template = Template::standalone(text, &check)?;
        template.has_prometheus_title = true;
        let checked = template.check_fields(&Value::object(|name| Values::default().field(name)));
        checked.map(|()| template).map_err(CompileError::new)
    }

    fn check(self, placeholder: &str) -> Result<(), CompileError> {
        let (what, name, names) = match placeholder.split_once('.') {
            Some(("$labels", name)) => ("label", name, self.labels),
            Some(("$values", name)) => ("column", name, self.columns),
            _ if matches!(placeholder, "$value" | "$labels") => return Ok(()),
            _ => {
                return Err(CompileError::new(format!(
                    "'{placeholder}' is none of $value, $labels.NAME and $values.COLUMN"
                )));
            }
        };
        let Some(names) = names.filter(|names| !names.contains(&name)) else {
            return Ok(());
        };
        let all = match names {
            [] => format!("there is no {what}"),
            names => format!("there are {}", names.join(", ")),
        };
        let meant = did_you_mean(name, names.iter().copied());
        Err(CompileError {
            suggestion: Some(meant.map_or(all.clone(), |meant| format!("{meant} {all}"))),
            ..CompileError::new(format!("there is no {what} '{name}'"))
        })
    }
}

impl<'v> Values<'v> {
    /// Renders a template. Stops at `bytes_max` bytes, however long the full output would be.
    pub fn render(&self, template: &Template, bytes_max: usize) -> String {
        let values = self.clone();
        let (data, mut text) = (Value::object(move |name| values.field(name)), String::new());
        let rendered = template.render(&Library::new(), &data, &mut |piece, _| {
            text.push_str(piece);
            text.len() <= bytes_max
        });
        if let Err(reason) = rendered {
            text = format!("<template error: {reason}>");
        }
        truncated(&text, bytes_max)
    }

    /// True if the template uses `$value` or `$values`, and all the values that it uses are
    /// missing.
    pub fn are_missing_for(&self, template: &Template) -> bool {
        let names = template.placeholders.iter();
        let mut names = names.filter(|it| it.starts_with("$value")).peekable();
        names.peek().is_some() && names.all(|it| matches!(self.field(it), Some(Value::NoData(_))))
    }

    fn field(&self, name: &str) -> Option<Value<'v>> {
        let found = match name.split_once('.').unwrap_or((name, "")) {
            ("$labels" | "Labels", "") => Some(Value::Map(self.labels.clone())),
            ("$value" | "Value", "") => self.value.clone(),
            ("$labels", name) => self.labels.get(name).map(|it| Value::foreign(*it)),
            ("$values", name) => {
                (self.columns.iter().find(|it| it.0 == name)).map(|it| it.1.clone())
            }
            _ => return None,
        };
        Some(found.unwrap_or(Value::NO_DATA))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAMES: Names<'static> = Names {
        labels: Some(&["shop", "severity"]),
        columns: Some(&["orders", "revenue"]),
    };

    #[test]
    fn names_in_a_text_are_replaced() {
        let text = "{{ $labels.shop }} took {{$value}} in a minute, {{ $values.orders }} orders";
        let template = NAMES.parse(text).unwrap();
        let values = Values {
            labels: [("shop", "<shop>")].into(),
            value: Some(Value::shown(Some(12.0), "12".to_owned())),
            columns: Vec::new(),
        };
        let expected = "<shop> took 12 in a minute, no data orders";
        assert_eq!(values.render(&template, expected.len()), expected);
        assert_eq!(values.render(&template, 14), "<shop> took…");
    }

    #[test]
    fn a_false_column_is_false() {
        let values = Values {
            columns: vec![("orders", Value::shown(None, "false".to_owned()))],
            ..Values::default()
        };
        let text =
            r#"{{ if $values.orders }}a{{ else }}b{{ end }} {{ eq $values.orders "false" }}"#;
        assert_eq!(values.render(&NAMES.parse(text).unwrap(), 99), "b true");
    }

    #[test]
    fn the_distinct_patterns_of_a_rendering_share_a_budget() {
        let render = |pattern: &str| {
            let list = String::from_iter((0..24).map(|at| format!(r#" "{at}""#)));
            let text = format!(
                r#"{{{{ $all := stringSlice{list} }}}}{{{{ range $a := $all }}}}{{{{ range $b := $all }}}}{{{{ $_ := match ({pattern}) "x" }}}}{{{{ end }}}}{{{{ end }}}}done"#
            );
            Values::default().render(&NAMES.parse(&text).unwrap(), 99)
        };
        assert_eq!(render("print $a"), "done");
        assert!(render(r#"print $a "-" $b"#).starts_with("<template error: match"));
    }

    #[test]
    fn a_name_that_is_not_there_is_an_error_with_its_place() {
        let diagnostic = |text| NAMES.parse(text).unwrap_err();
        let found = diagnostic("é\n  {{ $values.revenu }}");
        assert_eq!((found.line, found.column), (2, 3));
        let suggestion = found.suggestion.unwrap();
        assert!(
            suggestion.contains("'revenue'") && suggestion.contains("orders"),
            "{suggestion}"
        );
        for (text, reason) in [
            ("{{ $labels.country }}", "there is no label 'country'"),
            ("{{ $valeu }}", "none of $value, $labels.NAME and"),
            ("{{ value }}", "the function value is not supported"),
            (
                "{{ if 1 }}{{ $a := 1 }}{{ end }}{{ $a }}",
                "'$a' is none of",
            ),
            ("{{ $value }", "needs a '}}'"),
            ("{{ .labels.shop }}", ".labels is not available"),
        ] {
            let found = diagnostic(text).reason;
            assert!(found.contains(reason), "{text}: {found}");
        }
    }
}
