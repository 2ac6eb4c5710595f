//! Compiles the named expressions of selections and patterns, and keeps their canonical texts.

use std::collections::BTreeSet;

use streamgauge_common::compilation::Compilation;
use streamgauge_common::diagnostic::Diagnostic;
use streamgauge_formats::decode::Projection;
use streamgauge_formats::decode::naming::{
    FlowColumn, InputName, Metadata, Naming, Origin, Schema,
};
use streamgauge_formats::source::Source;
use streamgauge_logical_plan::declaration::{Column, Declaration, Text, Within};
use streamgauge_logical_plan::expression::naming::with_time_fields;
use streamgauge_logical_plan::expression::{
    CompileError, Conjunct, Containment, Expression, NamedScalar, Node, Scalar,
};

pub struct FlowCompiler<'c> {
    pub declaration: &'c Declaration,
    pub projection: &'c mut Projection,
    /// Lines for [`crate::plan::Plan::state_text`].
    pub lines: Vec<String>,
    diagnostics: &'c mut Vec<Diagnostic>,
}

impl<'c> FlowCompiler<'c> {
    pub fn new(
        declaration: &'c Declaration,
        projection: &'c mut Projection,
        diagnostics: &'c mut Vec<Diagnostic>,
    ) -> Self {
        FlowCompiler {
            declaration,
            projection,
            lines: Vec::new(),
            diagnostics,
        }
    }

    pub fn refuse(&mut self, place: &Text, field: &str, reason: impl Into<String>) {
        self.diagnostics
            .push(self.declaration.diagnostic(place, field, reason));
    }

    /// Returns the compiled value, or records the error as a diagnostic and returns `None`.
    pub fn take<T>(
        &mut self,
        place: &Text,
        field: &str,
        compiled: Result<T, CompileError>,
    ) -> Option<T> {
        let noted = compiled.map_err(|error| {
            self.diagnostics
                .push(self.declaration.error(place, field, error))
        });
        noted.ok()
    }

    pub fn conjuncts(&mut self, text: &Text, field: &str) -> Option<Vec<Conjunct>> {
        let compiled = self
            .declaration
            .scalar(text)
            .compile_conjuncts(self.projection);
        self.take(text, field, compiled)
    }

    /// The columns of `key`. A bare name refers to the selected column of that name, if any.
    pub fn key_columns(&self) -> Vec<NamedScalar> {
        let resolve = |key: &Column| {
            let mut selected = self.declaration.select.iter().flatten();
            let same =
                selected.find(|column| column.name == key.name && key.name == key.expression.text);
            self.declaration.named(same.unwrap_or(key))
        };
        self.declaration.key_columns.iter().map(resolve).collect()
    }

    /// Compiles column expressions over a single record or over joined records.
    pub fn record_columns(
        &mut self,
        columns: &[NamedScalar],
        field: &str,
    ) -> Vec<(String, Expression)> {
        self.columns(columns, field, Scalar::compile, Expression::text)
    }

    pub fn columns<E>(
        &mut self,
        columns: &[NamedScalar],
        field: &str,
        mut compile: impl FnMut(&Scalar, &mut Projection) -> Result<E, CompileError>,
        text_of: fn(&E) -> &str,
    ) -> Vec<(String, E)> {
        let mut compiled: Vec<(String, E)> = Vec::new();
        for column in columns {
            let (name, text) = (&column.name, &column.expression);
            let path = format!("{field}.{name}");
            if compiled.iter().any(|(known, _)| known == name) {
                let reason = format!("the column '{name}' is named twice");
                self.diagnostics.push(Diagnostic {
                    suggestion: Some(column.to_column().advice_on_clash()),
                    ..self.declaration.diagnostic(text, &path, reason)
                });
            }
            let expression = compile(text, self.projection);
            if let Some(expression) = self.take(text, &path, expression) {
                self.lines
                    .push(format!("{field} {name} = {}", text_of(&expression)));
                compiled.push((name.clone(), expression));
            }
        }
        compiled
    }
}

/// Builds the scope in which the names in a declaration's expressions are resolved.
pub(crate) fn naming(declaration: &Declaration, compilation: &Compilation) -> Naming {
    let Declaration {
        from, join, select, ..
    } = declaration;
    if join.is_empty() {
        let columns = select.is_some().then(Vec::new);
        return with_time_fields(
            Naming {
                columns,
                compilation: compilation.clone(),
                ..Naming::of_table(from.alias.as_deref(), &declaration.schema)
            },
            declaration,
        );
    }
    let name = |source: &Source, is_table| InputName {
        name: source.alias.as_ref().unwrap_or(&source.topic).clone(),
        is_table,
        schema: Schema::default(),
    };
    let joined = join
        .iter()
        .map(|join| name(&join.source, join.within == Within::Table));
    with_time_fields(
        Naming {
            inputs: std::iter::once(name(from, false)).chain(joined).collect(),
            compilation: compilation.clone(),
            needs_input: from.alias.is_some(),
            has_window: join.iter().any(|join| join.within == Within::SameWindow),
            columns: Some(Vec::new()),
            ..Naming::default()
        },
        declaration,
    )
}

/// Finds the range test in a lookup's condition. `table` is the table's input number.
pub(crate) fn containment(
    parts: &[&Expression],
    table: usize,
    projection: &Projection,
) -> Option<Containment> {
    let columns = projection.naming.columns.as_deref().unwrap_or_default();
    Containment::find(parts, |node| {
        let mut sides = BTreeSet::new();
        node.visit(&mut |part| {
            if let Node::Field { slot, .. } = part {
                let is_right =
                    matches!(columns.get(*slot), Some(FlowColumn::Of(it, _)) if *it >= table);
                sides.insert(usize::from(is_right));
            }
        });
        sides.first().copied().filter(|_| sides.len() == 1)
    })
}

pub(crate) fn is_record_key(expression: &Expression, projection: &Projection) -> bool {
    let columns = projection.naming.columns.as_deref().unwrap_or_default();
    let column = expression.field_slot().and_then(|slot| columns.get(slot));
    matches!(column, Some(FlowColumn::Of(_, Origin::Own(Metadata::Key))))
}
