//! Translates the operators on whole arrays. In an export, an array operand holds strings.

use streamgauge_common::declared::DeclaredType;
use streamgauge_common::expr::{Expr, SqlType, TypeKind};
use streamgauge_logical_plan::expression::Parameter;

use crate::call::{as_string, within_bytes};
use crate::expression::{Translator, Type, Typed, cast_target};

const NO_NESTED: &str = "arrays of arrays, maps or rows are not exported as operands";

impl Translator<'_> {
    /// Translates `left || right`. If `wanted` is text, arrays are concatenated as strings.
    pub fn concatenation(
        &mut self,
        left: &Expr,
        right: &Expr,
        wanted: Type,
    ) -> Result<Typed, String> {
        let mut both = [self.operand_of(left)?, self.operand_of(right)?];
        let has_text = both.iter().any(|(_, found)| *found == Type::Text);
        let has_array = both.iter().any(|(_, found)| found.is_array());
        if has_text || !has_array || wanted == Type::Text {
            let [left, right] = both.map(as_string);
            return Ok((format!("CONCAT({left}, {right})"), Type::Text));
        }
        for (typed, expr) in both.iter_mut().zip([left, right]) {
            if self.type_of(expr).element().is_nested() || typed.1 == Type::Map {
                return Err(NO_NESTED.to_owned());
            }
            if typed.1 <= Type::Ordered {
                *typed = self.typed(expr, Type::List)?;
            }
        }
        let common = match (both[0].1, both[1].1) {
            (one @ Type::Collection(_), other) if one == other => one,
            _ => Type::List,
        };
        let [left, right] = both.map(|(sql, found)| match found {
            _ if found == common => sql,
            Type::Collection(_) => format!("CAST({sql} AS ARRAY<STRING>)"),
            _ => format!("CASE WHEN {sql} IS NOT NULL THEN ARRAY[CAST({sql} AS STRING)] END"),
        });
        Ok((format!("ARRAY_CONCAT({left}, {right})"), common))
    }

    fn operand_of(&mut self, expr: &Expr) -> Result<Typed, String> {
        let typed = self.typed(expr, Type::Unknown)?;
        within_bytes("||", &typed.0)?;
        Ok(typed)
    }

    /// Translates CAST of an array. Rejects TRY_CAST, which in Flink can give 0 for a bad element.
    pub fn cast_of_array(
        &mut self,
        cast: &str,
        array: &Expr,
        element: &SqlType,
    ) -> Result<Typed, String> {
        if cast == "TRY_CAST" {
            return Err("TRY_CAST of an array is not exported; write CAST".to_owned());
        }
        if matches!(element.kind, TypeKind::Array(_)) {
            return Err(NO_NESTED.to_owned());
        }
        let (name, target) = cast_target(element.standard());
        let (array, found) = (self.argument(Parameter::Array, array)?, target.in_array());
        let sql = format!("CAST({array} AS ARRAY<{name}>)");
        Ok((format!("CAST({sql} AS {})", found.of_results()), found))
    }

    /// Translates `value operator ANY(array)` by comparing with the least or the greatest element.
    pub fn compare_any(
        &mut self,
        value: &Expr,
        operator: &str,
        array: &Expr,
    ) -> Result<String, String> {
        let declared = self.type_of(array);
        let element = declared.element();
        let has_numbers = element.scale().is_some() || *element == DeclaredType::Double;
        let wanted = if has_numbers {
            Type::Decimal
        } else {
            Type::Ordered
        };
        let (value, found) = self.typed(value, wanted)?;
        if !found.is_scalar() || found == Type::Boolean {
            return Err("ANY and ALL are exported only for numbers and strings".to_owned());
        }
        let array = self.argument(Parameter::Array, array)?;
        let elements = match found {
            Type::Text => array.clone(),
            Type::Double => format!("TRY_CAST({array} AS ARRAY<DOUBLE>)"),
            _ => format!(
                "TRY_CAST({array} AS {})",
                Type::Decimal.in_array().of_results()
            ),
        };
        let with = |extreme| format!("{value} {operator} ARRAY_{extreme}({elements})");
        let holds = match operator {
            "<" | "<=" => with("MAX"),
            ">" | ">=" => with("MIN"),
            _ => format!("{} OR {}", with("MIN"), with("MAX")),
        };
        Ok(format!(
            "CASE WHEN CARDINALITY({array}) = 0 THEN FALSE WHEN {holds} THEN TRUE \
             WHEN {value} IS NOT NULL AND NOT ARRAY_CONTAINS({array}, CAST(NULL AS STRING)) \
             THEN FALSE END"
        ))
    }
}

impl Type {
    pub fn is_array(self) -> bool {
        self.of_results().starts_with("ARRAY")
    }

    /// The array type whose elements have this type.
    pub fn in_array(self) -> Type {
        match self {
            Type::Boolean => Type::Collection("ARRAY<BOOLEAN>"),
            Type::Whole => Type::Collection("ARRAY<BIGINT>"),
            Type::Decimal => Type::Collection("ARRAY<DECIMAL(38, 12)>"),
            Type::Double => Type::Collection("ARRAY<DOUBLE>"),
            _ => Type::List,
        }
    }
}
