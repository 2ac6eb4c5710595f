//! Resolves the column names in an expression to columns and their types.

use streamgauge_common::column::ColumnId;
use streamgauge_common::expr::ColumnName;
use streamgauge_common::testing;
use streamgauge_formats::decode::PathStep;
use streamgauge_formats::decode::naming::{
    Computed, FlowColumn, Metadata, Naming, Origin, PROCTIME,
};
use streamgauge_formats::decode::resolution::is_proctime;

use super::{Node, Scalar, StaticType};
use crate::declaration::{Declaration, Text};
use crate::expression::time_field::time_fields_of;

/// The input, name and definition of the computed column that `column` refers to. `None` within
/// that column's own expression, where the name refers to the record's field.
pub fn computed_column(naming: &Naming, column: &FlowColumn) -> Option<(usize, String, Computed)> {
    let (FlowColumn::Of(input, Origin::Path(path)), false) = (column, naming.keeps_computed) else {
        return None;
    };
    if is_proctime(path) {
        let time = Scalar::record_time(&Text::default());
        return Some((*input, PROCTIME.to_owned(), time.to_computed()));
    }
    let mut computed = naming.inputs.get(*input)?.schema.computed.iter();
    let is_first = |name: &str| matches!(path.first(), Some(PathStep::Field(it)) if it == name);
    let (name, found) = computed.find(|(name, _)| is_first(name))?;
    let is_expanding = naming.expanding.contains(&(*input, name.clone()));
    (!is_expanding).then(|| (*input, name.clone(), found.clone()))
}

/// Resolves a name to its column and static type. An unbound name, from outside a plan, is looked
/// up in `naming`.
pub fn read_column(
    naming: &mut Naming,
    name: &ColumnName,
) -> Result<(FlowColumn, StaticType), String> {
    use Metadata::{Offset, Partition, Timestamp, Topic};
    let ColumnId { column, step } = match &name.binding.column {
        // A scan has not yet assigned an event time, so there `_time` is an ordinary field.
        Some(ColumnId {
            column: FlowColumn::Of(_, Origin::EventTime),
            ..
        }) if naming.columns.is_none() => naming.look_up(name)?,
        Some(bound) => {
            assert!(
                !testing::is_enabled() || naming.look_up(name).as_ref() == Ok(bound),
                "{} is bound to another scope",
                name.spelling
            );
            bound.clone()
        }
        None => naming.look_up(name)?,
    };
    // Do not record a pattern step for the fields inside a computed column: they belong to the step
    // that references that column.
    if !is_proctime(&name.path) && naming.expanding.is_empty() {
        naming.used_steps.insert(step);
    }
    let static_type = match &column {
        FlowColumn::Of(_, Origin::EventTime | Origin::Own(Timestamp | Partition | Offset)) => {
            StaticType::Number
        }
        FlowColumn::Of(_, Origin::Own(Topic)) => StaticType::String,
        _ if naming.has_window && naming.window_bounds().contains(&column) => StaticType::String,
        _ => StaticType::Unknown,
    };
    Ok((column, static_type))
}

/// True if a sort key, or the argument of `min` or `max`, orders numeric strings as numbers. Never
/// for declared tables, where all strings have the type STRING.
pub fn orders_numbers(naming: &Naming, key: &Node) -> bool {
    !naming.compilation.has_level_34_state && !naming.has_types() && !key.is_declared_text()
}

/// Adds the job's time fields and planner version to `naming`, so that expressions parse times as
/// the job does.
pub fn with_time_fields(naming: Naming, declaration: &Declaration) -> Naming {
    Naming {
        time_fields: time_fields_of(declaration),
        has_legacy_planner: declaration.has_legacy_planner(),
        ..naming
    }
}

/// Replaces planner-generated column names in a message by the SQL constructs they represent.
pub(crate) fn without_own_names(message: &str) -> String {
    let is_number = |text: &str| text.parse::<u32>().is_ok();
    let is_subquery = |name: &str| {
        let numbers = name.strip_prefix("$subquery");
        numbers.is_some_and(|it| it.split('_').all(is_number))
    };
    let names = message
        .split('"')
        .filter_map(|name| match name.strip_prefix('$') {
            Some(number) if is_number(number) => Some((name, "… OVER (…)")),
            Some(_) if name.strip_prefix(super::OUTER_VALUE).is_some_and(is_number) => {
                Some((name, "the outer column"))
            }
            _ => is_subquery(name).then_some((name, "(SELECT …)")),
        });
    names.fold(message.to_owned(), |message, (name, written)| {
        message.replace(&format!("\"{name}\""), written)
    })
}

impl From<Metadata> for Node {
    fn from(metadata: Metadata) -> Node {
        match metadata {
            Metadata::Key => Node::Key,
            Metadata::Timestamp => Node::Timestamp,
            Metadata::Partition => Node::Partition,
            Metadata::Offset => Node::Offset,
            Metadata::Topic => Node::Topic,
            Metadata::Header(name) => Node::Header(name),
        }
    }
}
