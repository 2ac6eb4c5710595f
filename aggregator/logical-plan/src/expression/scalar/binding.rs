//! Binds the names in an expression to the columns of a scope.

use streamgauge_common::expr::{ColumnName, Expr};
use streamgauge_formats::decode::naming::{FlowColumn, Metadata, Naming, Origin};

use super::Scalar;
use super::parts::is_call_of_aggregate;
use crate::expression::Invocation;
use crate::expression::dialect::standard_root;

impl Scalar {
    /// Binds column names in `scope`. Unknown names stay unbound, for the compiler to report.
    pub fn bound(&self, scope: &Naming) -> Scalar {
        self.edited(|tree| bind(tree, scope))
    }

    /// Like [`Scalar::bound`], but binds only inside aggregate calls. In an expression over an
    /// aggregation's results, only these read input rows.
    pub fn with_bound_aggregates(&self, scope: &Naming) -> Scalar {
        self.edited(|tree| {
            let mut open = vec![tree];
            while let Some(part) = open.pop() {
                match is_call_of_aggregate(part) {
                    true => bind(part, scope),
                    false => open.extend(part.operands_mut()),
                }
            }
        })
    }

    /// Returns a copy without column bindings, so that it can be bound in another scope.
    pub fn unbound(&self) -> Scalar {
        self.with_names(&mut |name| name.binding.column = None)
    }

    /// The column, if the expression is just a bound column reference or a `header` call.
    pub fn as_column(&self) -> Option<FlowColumn> {
        match standard_root(self.tree().ok()?) {
            Expr::Column(name) => Some(name.binding.column?.column),
            ref tree @ Expr::Call(ref call) if call.is_named("header") => {
                let call = Invocation::of(tree).ok()??;
                let header = Metadata::Header(call.arguments.first()?.as_text()?.into());
                Some(FlowColumn::Of(0, Origin::Own(header)))
            }
            _ => None,
        }
    }

    /// Returns a copy with `change` applied to each column name. The source text is unchanged.
    pub fn with_names(&self, change: &mut dyn FnMut(&mut ColumnName)) -> Scalar {
        self.edited(|tree| visit_names(tree, change))
    }

    /// If the expression is a path that begins with `name`, marks that as a field and not a table.
    pub fn with_field(&self, name: &str) -> Scalar {
        self.edited(|tree| {
            if let Expr::Column(column) = tree {
                column.binding.is_field |= column.first_name() == name;
            }
        })
    }
}

fn bind(tree: &mut Expr, scope: &Naming) {
    visit_names(tree, &mut |name| {
        name.binding.column = scope.look_up(name).ok().filter(|_| !name.is_clock())
    });
}

fn visit_names(tree: &mut Expr, visit: &mut dyn FnMut(&mut ColumnName)) {
    match tree {
        Expr::Column(name) => visit(name),
        other => other
            .operands_mut()
            .into_iter()
            .for_each(|it| visit_names(it, visit)),
    }
}
