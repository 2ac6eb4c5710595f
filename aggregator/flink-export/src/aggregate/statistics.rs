//! The aggregates that Flink lacks, but can compute from those that it has.

use streamgauge_logical_plan::expression::{binary_digits_in_flink, number_in_flink};

use super::AggregateCall;
use crate::expression::{Translator, Type, Typed};

pub(super) fn is_bivariate(name: &str) -> bool {
    name == "CORR" || name.starts_with("COVAR_") || name.starts_with("REGR_")
}

impl Translator<'_> {
    /// Translates CORR, COVAR_… and REGR_…, using the variances of `x`, `y` and `x + y`.
    pub(super) fn bivariate(&mut self, call: &AggregateCall, _: Type) -> Result<Typed, String> {
        let (y, _) = self.call_argument(call, 0, Type::Decimal)?;
        let (x, _) = self.call_argument(call, 1, Type::Decimal)?;
        let mut paired = |own: &str, other: &str| -> Result<String, String> {
            let value = format!("CASE WHEN {other} IS NOT NULL THEN CAST({own} AS DOUBLE) END");
            let value = self.filtered(call, value)?;
            Ok(self.view(value))
        };
        let (y, x) = (paired(&y, &x)?, paired(&x, &y)?);
        let mut of = |function, value: &str| self.aggregated(function, &[value]);
        let (n, mean_x, mean_y) = (of("COUNT", &x)?, of("AVG", &x)?, of("AVG", &y)?);
        let (of_x, of_y) = (of("VAR_POP", &x)?, of("VAR_POP", &y)?);
        let of_sum = of("VAR_POP", &format!("{x} + {y}"))?;
        let covariance = format!("(({of_sum} - {of_x} - {of_y}) / 2)");
        let slope = format!("({covariance} / NULLIF({of_x}, 0))");
        let sql = match call.name {
            "REGR_COUNT" => return Ok((n, Type::Whole)),
            "REGR_AVGX" => mean_x,
            "REGR_AVGY" => mean_y,
            "REGR_SXX" => format!("({n} * {of_x})"),
            "REGR_SYY" => format!("({n} * {of_y})"),
            "REGR_SXY" => format!("({n} * {covariance})"),
            "COVAR_POP" => covariance,
            "COVAR_SAMP" => format!("({n} * {covariance} / NULLIF({n} - 1, 0))"),
            "REGR_SLOPE" => slope,
            "REGR_INTERCEPT" => format!("({mean_y} - {slope} * {mean_x})"),
            "REGR_R2" => format!(
                "CASE WHEN {of_x} > 0 \
                 THEN COALESCE({slope} * {covariance} / NULLIF({of_y}, 0), 1) END"
            ),
            _ => format!("({covariance} / NULLIF(SQRT({of_x} * {of_y}), 0))"),
        };
        Ok((sql, Type::Double))
    }

    pub(super) fn discrete_percentile(
        &mut self,
        call: &AggregateCall,
        wanted: Type,
    ) -> Result<Typed, String> {
        let (value, found) = self.scalar_argument(call, 0, wanted.max(Type::Ordered))?;
        let value = self.filtered(call, value)?;
        let (value, share) = (self.view(value), call.arguments.get(1));
        let count = self.aggregated("COUNT", &[&value])?;
        let rank = format!(
            "{} * {count}",
            share.ok_or_else(|| call.refusal("without p"))?
        );
        let position = match call.name {
            "PERCENTILE_DISC" => format!("CEIL({rank})"),
            _ => format!("LEAST(FLOOR({rank}) + 1, {count})"),
        };
        let sorted = format!("ARRAY_SORT({})", self.aggregated("ARRAY_AGG", &[&value])?);
        Ok((
            format!("{sorted}[CAST(GREATEST({position}, 1) AS INT)]"),
            found,
        ))
    }

    /// Translates MODE by searching the string form of a MULTISET, such as `{3=1, 5=2}`, since
    /// Flink's functions do not accept one. Non-numeric values are hex-encoded, which keeps their
    /// order.
    pub(super) fn mode(&mut self, call: &AggregateCall, wanted: Type) -> Result<Typed, String> {
        let (value, found) = self.scalar_argument(call, 0, wanted)?;
        let is_text = found < Type::Whole;
        let value = match is_text {
            true => format!("HEX(CAST({value} AS STRING))"),
            false => value,
        };
        let value = self.filtered(call, value)?;
        let value = self.view(value);
        let counted = format!("CAST({} AS STRING)", self.aggregated("COLLECT", &[&value])?);
        let counts = format!(r"CAST(REGEXP_EXTRACT_ALL({counted}, '=(\d+)', 1) AS ARRAY<BIGINT>)");
        let pattern = format!(r"'([^{{ =]*)=' || CAST(ARRAY_MAX({counts}) AS STRING) || '\b'");
        let frequent = format!("REGEXP_EXTRACT_ALL({counted}, {pattern}, 1)");
        let sql = match is_text {
            true => format!(
                "CAST(DECODE(UNHEX(ARRAY_MIN({frequent})), 'UTF-8') AS {})",
                found.of_results()
            ),
            false => format!(
                "ARRAY_MIN(CAST({frequent} AS ARRAY<{}>))",
                found.of_results()
            ),
        };
        Ok((sql, found))
    }

    /// Translates BIT_AND, BIT_OR and BIT_XOR by counting, for each bit, the values that set it.
    pub(super) fn bits(&mut self, call: &AggregateCall, _: Type) -> Result<Typed, String> {
        let (value, _) = self.call_argument(call, 0, Type::Decimal)?;
        let digits = self.filtered(call, binary_digits_in_flink(&value))?;
        let digits = self.view(digits);
        let count = self.aggregated("COUNT", &[&digits])?;
        let bits = (1..=i64::BITS).map(|place| {
            let digit = format!("CAST(SUBSTRING({digits}, {place}, 1) AS BIGINT)");
            let ones = self.aggregated("SUM", &[&digit])?;
            let bit = match call.name {
                "BIT_AND" => format!("({ones} / NULLIF({count}, 0))"),
                "BIT_OR" => format!("SIGN({ones})"),
                _ => format!("MOD({ones}, 2)"),
            };
            Ok((place, bit))
        });
        let bits = bits.collect::<Result<Vec<_>, String>>()?;
        Ok((number_in_flink(&bits), Type::Whole))
    }
}
