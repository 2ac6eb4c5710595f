//! The fields that a query uses, and their types in Flink.

use std::collections::BTreeSet;

use crate::expression::{FieldName, Translator, Type, Typed};
use crate::input::{EventTime, path_sql};
use crate::layout::Layout;

/// The path that represents the key of a record.
pub(crate) const KEY: &str = "$key";

/// The type of numbers in records. The product of two of them is still exact in Flink.
pub(crate) const NUMBER: &str = "DECIMAL(19, 6)";

impl Type {
    pub fn named(name: &str) -> Type {
        let name = name.to_uppercase();
        let has = |parts: &[&str]| parts.iter().any(|part| name.contains(part));
        match () {
            () if has(&["ARRAY"]) => Type::List,
            () if has(&["MAP"]) => Type::Map,
            () if has(&["BYTES", "BINARY"]) => Type::Bytes,
            () if has(&["INT"]) => Type::Whole,
            () if has(&["DEC", "NUMERIC"]) => Type::Decimal,
            () if has(&["DOUBLE", "FLOAT", "REAL"]) => Type::Double,
            () if has(&["BOOL"]) => Type::Boolean,
            () => Type::Text,
        }
    }

    /// True if a value can be cast to text and back.
    pub fn is_scalar(self) -> bool {
        !matches!(
            self,
            Type::Bytes | Type::List | Type::Map | Type::Collection(_)
        )
    }

    pub fn of_results(self) -> &'static str {
        match self {
            Type::Unknown | Type::Ordered | Type::Text => "STRING",
            Type::Boolean => "BOOLEAN",
            Type::Bytes => "BYTES",
            Type::List => "ARRAY<STRING>",
            Type::Map => "MAP<STRING, STRING>",
            Type::Collection(name) => name,
            Type::Whole => "BIGINT",
            Type::Decimal => "DECIMAL(38, 12)",
            Type::Double => "DOUBLE",
        }
    }

    pub fn of_fields(self) -> &'static str {
        if self == Type::Decimal {
            NUMBER
        } else {
            self.of_results()
        }
    }
}

impl Translator<'_> {
    /// Records a use of the field at `path` of input `at`, and returns its SQL and type.
    pub fn field(&mut self, at: usize, path: &[&str], wanted: Type) -> Result<Typed, String> {
        let path = self.inputs[at].layout.path(path);
        let sql = self.qualified(at, &path_sql(&path));
        let input = &mut self.inputs[at];
        if let Some(stored) = input.stored(&path, self.options)? {
            if matches!(input.layout, Layout::Csv(_)) && stored.found == Some(Type::Decimal) {
                self.fields.insert((at, path.clone()), Type::Decimal);
            }
            let sql = stored.converted(&sql);
            input.declared.insert(path, stored.declared);
            return Ok(match stored.found {
                Some(found) => (sql, found),
                None => self.time_text(&sql),
            });
        }
        match &input.time {
            EventTime::Field(time, Some(_)) if *time == path => return Ok((sql, Type::Whole)),
            EventTime::Field(time, None) if *time == path => return Ok(self.time_text(&sql)),
            _ => {}
        }
        let given = input.given_type(&path, self.options);
        Ok((sql, self.learn((at, path), given.as_deref(), wanted)))
    }

    /// True if the query reads a declared table, and so divides integers as Flink does.
    pub fn has_types(&self) -> bool {
        self.inputs
            .iter()
            .any(|input| !input.scan.schema.types.is_empty())
    }

    /// Infers and returns the type of an untyped field. The first use that needs a type decides.
    pub fn learn(&mut self, name: FieldName, given: Option<&str>, wanted: Type) -> Type {
        let given = given.map_or(Type::Unknown, Type::named);
        let known = self.fields.entry(name).or_insert(given);
        if *known <= Type::Ordered {
            *known = if wanted >= Type::Whole {
                Type::Decimal
            } else {
                wanted.max(*known)
            };
        }
        *known
    }

    /// The time attribute of an input, if `sql` is what [`Translator::field`] gives for its time
    /// field.
    pub fn event_time_of(&mut self, sql: &str) -> Option<String> {
        (0..self.inputs.len()).find_map(|input| {
            let EventTime::Field(path, _) = &self.inputs[input].time else {
                return None;
            };
            let path = path.clone();
            let path: Vec<&str> = path.iter().map(String::as_str).collect();
            let is_time_field = self.field(input, &path, Type::Unknown).ok()?.0 == sql;
            is_time_field.then(|| format!("{}.`$time`", self.alias(input)))
        })
    }

    /// Guesses types for untyped fields: for those that are probably numbers or, if there are none,
    /// for the rest. Returns false if it guessed none.
    pub fn guess_types(&mut self) -> bool {
        [(Type::Ordered, Type::Decimal), (Type::Unknown, Type::Text)]
            .into_iter()
            .any(|(open, guess)| {
                let before = self.guessed.len();
                for (name, known) in self.fields.iter_mut().filter(|(_, known)| **known == open) {
                    let is_time = name.1.last().is_some_and(|it| is_name_of_time(it));
                    *known = if is_time { Type::Text } else { guess };
                    self.ordered.extend(
                        (open == Type::Ordered)
                            .then(|| format!("{} {}", name.1.join("."), known.of_fields())),
                    );
                    self.guessed.insert(name.clone());
                }
                self.guessed.len() > before
            })
    }

    pub fn type_notes(&self) -> Vec<String> {
        let is_assumed = |(name, known): &(&(usize, Vec<String>), &Type)| {
            let given = match self.inputs.get(name.0) {
                Some(input) => input.given_type(&name.1, self.options),
                // A field without an input belongs to an element of UNNEST.
                None => self.options.types.get(&name.1.join(".")).cloned(),
            };
            self.guessed.contains(name) || **known == Type::Decimal && given.is_none()
        };
        let assumed = self.fields.iter().filter(is_assumed);
        let assumed: BTreeSet<String> = assumed
            .map(|((_, path), known)| format!("{} {}", path.join("."), known.of_fields()))
            .collect();
        let assumed = Vec::from_iter(assumed).join(", ");
        let mut notes = Vec::new();
        notes.extend(
            (!assumed.is_empty())
                .then(|| format!("Assumed types: {assumed}. To change one: --type FIELD=TYPE.")),
        );
        if !self.ordered.is_empty() {
            let fields = Vec::from_iter(self.ordered.iter().cloned()).join(", ");
            notes.push(format!(
                "The query only orders {fields}. Check these types: as DECIMAL, texts become \
                 NULL; as STRING, numbers are ordered as texts."
            ));
        }
        if self
            .fields
            .values()
            .any(|known| matches!(known, Type::List | Type::Map))
        {
            notes.push("Flink reads the elements of arrays and maps as strings.".to_owned());
        }
        if (self.inputs.iter()).any(|input| input.has_text_times(self.options)) {
            notes.push(
                "Flink reads event times only in the form 2026-01-01T12:00:00.000Z.".to_owned(),
            );
        }
        let of_formats = self.inputs.iter().filter_map(|input| input.layout.note());
        notes.extend(BTreeSet::from_iter(of_formats));
        notes
    }
}

/// True if the name suggests a timestamp. False for `response_time`, which may be a duration.
fn is_name_of_time(field: &str) -> bool {
    let name = field.trim_start_matches('@').to_ascii_lowercase();
    let last_word = name.rsplit('_').next().unwrap_or_default();
    ["t", "time", "event_time"].contains(&&*name)
        || ["at", "ts", "timestamp", "date", "datetime"].contains(&last_word)
        || field.ends_with("At")
}
