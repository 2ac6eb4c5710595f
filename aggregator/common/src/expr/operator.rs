//! The operators of expressions, with their spellings.

use std::fmt;

macro_rules! operators {
    ($visibility:vis $name:ident { $($variant:ident $sign:literal)* }) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        $visibility enum $name {
            $($variant,)*
        }

        impl $name {
            const SIGNS: &[($name, &str)] = &[$(($name::$variant, $sign),)*];
        }

        impl fmt::Display for $name {
            fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
                out.write_str($name::SIGNS[*self as usize].1)
            }
        }
    };
}

operators! { pub BinaryOperator {
    Plus "+" Minus "-" Multiply "*" Divide "/" Modulo "%" IntegerDivide "//" Concat "||"
    Eq "=" NotEq "<>" Lt "<" LtEq "<=" Gt ">" GtEq ">="
    DistinctFrom "IS DISTINCT FROM" NotDistinctFrom "IS NOT DISTINCT FROM"
    And "AND" Or "OR"
    BitAnd "&" BitOr "|" BitXor "^" ShiftLeft "<<" ShiftRight ">>"
    JsonMember "->" JsonMemberText "->>" JsonPath "#>" JsonPathText "#>>"
    Regex "~" CaselessRegex "~*" NotRegex "!~" NotCaselessRegex "!~*"
    Contains "@>" ContainedIn "<@" Overlaps "&&"
    AtTimeZone "AT TIME ZONE"
} }
operators! { pub UnaryOperator { Not "NOT " Minus "-" Plus "+" BitNot "~" } }
operators! { pub Test { Null "NULL" True "TRUE" False "FALSE" Unknown "UNKNOWN" } }
operators! { pub Matching {
    Like "LIKE" ILike "ILIKE" SimilarTo "SIMILAR TO" Regexp "REGEXP" RLike "RLIKE"
} }
operators! { pub Quantifier { Any "ANY" Some "SOME" All "ALL" } }
operators! { pub CastKind { Cast "CAST" TryCast "TRY_CAST" SafeCast "SAFE_CAST" DoubleColon "::" } }

impl BinaryOperator {
    pub fn of_sign(sign: &str) -> Option<BinaryOperator> {
        BinaryOperator::SIGNS
            .iter()
            .find(|it| it.1 == sign)
            .map(|it| it.0)
    }

    /// True for the ordinary comparisons, which are never true for a NULL operand.
    pub fn is_comparison(self) -> bool {
        use BinaryOperator::{Eq, Gt, GtEq, Lt, LtEq, NotEq};
        matches!(self, Eq | NotEq | Lt | LtEq | Gt | GtEq)
    }
}

impl CastKind {
    /// True if a value that cannot be converted becomes NULL.
    pub fn is_lenient(self) -> bool {
        matches!(self, CastKind::TryCast | CastKind::SafeCast)
    }
}
