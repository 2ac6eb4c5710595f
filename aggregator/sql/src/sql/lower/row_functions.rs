//! Functions that act as tables: `UNNEST(list)` in SELECT, and `CURRENT_WATERMARK(time)` in SELECT
//! or WHERE. Each becomes an extra table in FROM, and the call a column of that table.

use streamgauge_logical_plan::syntax::{
    Expr, JoinClause, Kind, Refusal, Select, Table, TableSource, UnnestClause,
};

use super::Lowering;

impl Lowering<'_> {
    /// Rewrites the first CURRENT_WATERMARK or UNNEST call to a join. Returns false if there is
    /// none.
    pub(super) fn join_row_function(&self, select: &mut Select) -> Result<bool, Refusal> {
        let items = || select.items().map(|it| &it.expr);
        let watermark = items()
            .chain(&select.predicate)
            .flat_map(Expr::nodes)
            .find(|it| it.calls(&["CURRENT_WATERMARK"]));
        let found = watermark.or_else(|| {
            items()
                .flat_map(Expr::nodes)
                .find(|it| it.calls(&["UNNEST"]))
        });
        let Some(call) = found.filter(|_| !self.is_legacy()).cloned() else {
            return Ok(false);
        };
        let (word, is_watermark) = (call.word(), watermark.is_some());
        let name = word.text().to_ascii_lowercase();
        let column = self.internal.free(&format!("${name}"));
        let Some(Ok([list])) = call.arguments().map(<[Expr; 1]>::try_from) else {
            return Err(word.refuse(format!("{} takes one argument", word.text())));
        };
        if select.from.tables().any(|table| table.alias == column) {
            let refusal = word.refuse(format!("the calls of {} differ", word.text()));
            return Err(refusal.suggest("write one of them in a subquery"));
        } else if !is_watermark
            && (select.is_aggregated() || select.has_over() || select.qualify.is_some())
        {
            let refusal = word.refuse("UNNEST cannot be combined with aggregates or OVER");
            return Err(refusal.suggest("write CROSS JOIN UNNEST(…) in FROM, or use a subquery"));
        } else if self.is_flat {
            return Err(Refusal::default());
        }
        let is_call = |node: &Expr| matches!(node.kind(), Kind::Call) && self.is_same(node, &call);
        let replace = |expr: &mut Expr| {
            *expr = expr.replaced(|it| is_call(it).then(|| it.word().column(&column)))
        };
        for item in select.items_mut() {
            item.alias = item
                .alias
                .take()
                .or_else(|| is_call(&item.expr).then(|| word.named(&name)));
            replace(&mut item.expr);
        }
        select
            .predicate
            .iter_mut()
            .filter(|_| is_watermark)
            .for_each(replace);
        let source = TableSource::Unnest(UnnestClause {
            list,
            has_ordinality: false,
            is_watermark,
        });
        select.from.joins.push(JoinClause::cross(
            word,
            Table {
                alias: column,
                source,
                ..Table::default()
            },
        ));
        Ok(true)
    }
}
