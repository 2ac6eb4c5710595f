//! `listagg` and `array_agg` with ORDER BY or DISTINCT.
//!
//! Flink sorts only arrays of scalars. So each value is prefixed with a mark: U+0001, its
//! [keys](crate::sort_key), and a space.

use super::ordered::{array_of, element_of};
use super::{AggregateCall, as_text};
use crate::expression::{Translator, Type, Typed, text_of};
use crate::literal;
use crate::sort_key::sort_key;

impl Translator<'_> {
    pub(super) fn sorted_list(
        &mut self,
        call: &AggregateCall,
        wanted: Type,
    ) -> Result<Typed, String> {
        let value = self.scalar_argument(call, 0, Type::Unknown)?;
        let mut keys = Vec::new();
        for key in call.order_by {
            let typed = match call.arguments.first() == Some(&&key.expr) {
                true => value.clone(),
                false => self.scalar_operand(call, &key.expr, Type::Ordered)?,
            };
            let is_descending = key.is_descending;
            let nulls_first = key.nulls_first.unwrap_or(!is_descending);
            keys.push(sort_key(&typed, is_descending, nulls_first));
        }
        // Break ties by value. `listagg` needs no key for that, since its values sort as strings.
        let is_array = call.name == "ARRAY_AGG";
        keys.extend((is_array || keys.is_empty()).then(|| sort_key(&value, false, true)));
        let text = match is_array {
            true => element_of(value.clone()),
            false => as_text(value.clone()),
        };
        let marked = format!("CONCAT(CHR(1), {}, ' ', {text})", keys.join(", "));
        let marked = self.filtered(call, marked)?;
        let marked = self.view(marked);
        let mut all = self.aggregated("ARRAY_AGG", &[&marked])?;
        if call.is_distinct {
            all = format!("ARRAY_DISTINCT({all})");
        }
        let separator = call.arguments.get(1).map_or(Ok(","), |it| text_of(it))?;
        let list = format!(
            r"REGEXP_REPLACE(ARRAY_JOIN(ARRAY_SORT({all}), {}), '\x01[.0-9A-Z]* ', '')",
            literal(separator)
        );
        Ok(match is_array {
            true => array_of(&format!("('[' || {list} || ']')"), value.1, wanted),
            false => (list, Type::Text),
        })
    }
}
