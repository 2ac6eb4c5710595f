//! Translates the values of a source record other than plain fields: metadata, a script's computed
//! columns, and an event time that is an expression.

use streamgauge_formats::decode::naming::{Metadata, Naming, Origin, PROCTIME, RECORD_TIME};
use streamgauge_formats::decode::{PathStep, path_text};

use crate::expression::{Scope, Translator, Type, Typed};
use crate::fields::KEY;
use crate::input::EventTime;
use crate::{literal, quoted};

/// An expression that is being translated over the fields of one record.
pub(crate) struct Expansion {
    pub input: usize,
    /// The computed column that the expression defines. `None` for the event time, which is part of
    /// CREATE TABLE and so cannot use the table's alias.
    pub column: Option<String>,
}

impl Translator<'_> {
    pub fn of_record(&mut self, at: usize, origin: &Origin, wanted: Type) -> Result<Typed, String> {
        let (name, declared, found) = match origin {
            Origin::Path(path) => return self.of_path(at, path, wanted),
            Origin::Own(Metadata::Key) => return self.field(at, &[KEY], Type::Text),
            Origin::Own(Metadata::Timestamp) => {
                let time = self.record_time(at);
                return Ok(self.milliseconds(&time));
            }
            Origin::EventTime => return Ok(self.milliseconds(&self.time_attribute(at)?)),
            Origin::Own(Metadata::Partition) => ("partition", "BIGINT", Type::Whole),
            Origin::Own(Metadata::Offset) => ("offset", "BIGINT", Type::Whole),
            Origin::Own(Metadata::Topic) => ("topic", "STRING", Type::Text),
            _ => return Err("headers are not exported".to_owned()),
        };
        Ok((self.metadata(at, name, declared), found))
    }

    fn of_path(&mut self, at: usize, path: &[PathStep], wanted: Type) -> Result<Typed, String> {
        let names = path.iter().map(|step| match step {
            PathStep::Field(name) => Some(name.as_str()),
            PathStep::Element(_) => None,
        });
        let names = names.collect::<Option<Vec<&str>>>();
        let names = names.ok_or_else(|| format!("'{}' is not exported", path_text(path)))?;
        let first = *names
            .first()
            .ok_or("a whole record is not exported; name its fields")?;
        let is_expanding = (self.expansions.iter())
            .any(|it| it.input == at && it.column.as_deref() == Some(first));
        let mut computed = self.inputs[at].scan.schema.computed.iter();
        let expr = match computed.find(|(name, _)| name == first && !is_expanding) {
            Some((_, found)) if found.text != RECORD_TIME => found.tree.clone()?,
            None if first != PROCTIME => return self.field(at, &names, wanted),
            _ => {
                let time = self.record_time(at);
                return Ok(self.time_text(&time));
            }
        };
        self.expand(at, Some(first.to_owned()), |this| this.typed(&expr, wanted))
    }

    fn expand<T>(
        &mut self,
        input: usize,
        column: Option<String>,
        translate: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let naming = Naming::of_one(self.inputs[input].source.alias.as_deref());
        let naming = std::mem::replace(&mut self.naming, naming);
        let scope = std::mem::replace(&mut self.scope, Scope::Record);
        self.expansions.push(Expansion { input, column });
        let translated = translate(self);
        self.expansions.pop();
        (self.naming, self.scope) = (naming, scope);
        translated
    }

    /// Translates the event times that are expressions.
    pub fn compute_event_times(&mut self) -> Result<(), String> {
        for at in 0..self.inputs.len() {
            let EventTime::Computed { text, .. } = &self.inputs[at].time else {
                continue;
            };
            let text = text.clone();
            let expr = text.tree().map_err(|error| error.reason)?;
            let zone = self.inputs[at].time_zone.map(literal);
            let sql = self.expand(at, None, |this| this.event_time(expr, zone.as_deref()));
            let sql = sql.map_err(|reason| format!("time.field: {reason}"))?;
            self.inputs[at].time = EventTime::Computed { text, sql };
        }
        Ok(())
    }

    /// Prefixes a column with its input's alias, except within an event time expression.
    pub fn qualified(&self, at: usize, column: &str) -> String {
        match self.expansions.iter().any(|it| it.column.is_none()) {
            true => column.to_owned(),
            false => format!("{}.{column}", self.alias(at)),
        }
    }

    pub fn time_attribute(&self, at: usize) -> Result<String, String> {
        match self.inputs[at].time {
            EventTime::Processing => Err(crate::PROCESSING_TIME.to_owned()),
            _ => Ok(self.qualified(at, "`$time`")),
        }
    }

    /// The record's timestamp. Reuses `$time` if it can: Flink allows one column per metadata key.
    fn record_time(&mut self, at: usize) -> String {
        match self.inputs[at].time {
            EventTime::Record | EventTime::Processing => self.qualified(at, "`$time`"),
            _ => self.metadata(at, "timestamp", "TIMESTAMP_LTZ(3)"),
        }
    }

    fn metadata(&mut self, at: usize, name: &str, declared: &str) -> String {
        let column = quoted(&format!("${name}"));
        let definition = format!("{column} {declared} METADATA FROM '{name}' VIRTUAL");
        self.inputs[at].metadata.insert(definition);
        self.qualified(at, &column)
    }
}
