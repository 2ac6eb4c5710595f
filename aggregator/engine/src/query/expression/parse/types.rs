//! Converts the data types of `sqlparser`.

use sqlparser::ast::ArrayElemTypeDef::{AngleBracket, Parenthesis, Qualified, SquareBracket};
use sqlparser::ast::{CharacterLength, DataType, ExactNumberInfo, TimezoneInfo};

use crate::types::expr::{SqlType, TypeKind};

pub(super) fn sql_type(parsed: &DataType) -> SqlType {
    use DataType as Type;
    let length = |it: &CharacterLength| it.to_string().parse().unwrap_or(0);
    let kind = match parsed {
        Type::TinyInt(None) => TypeKind::TinyInt,
        Type::SmallInt(None) => TypeKind::SmallInt,
        Type::BigInt(None) | Type::Int(None) | Type::Integer(None) => TypeKind::Integer,
        Type::Decimal(digits) | Type::Numeric(digits) | Type::Dec(digits) => TypeKind::Decimal {
            scale: match digits {
                ExactNumberInfo::None => None,
                ExactNumberInfo::Precision(_) => Some(0),
                ExactNumberInfo::PrecisionAndScale(_, scale) => Some(*scale),
            },
        },
        Type::Double(_) | Type::DoublePrecision | Type::Float(_) => TypeKind::Double,
        Type::Real => TypeKind::Real,
        Type::Boolean | Type::Bool => TypeKind::Boolean,
        Type::Varchar(None) | Type::String(None) | Type::Text => TypeKind::String,
        Type::Varchar(Some(most)) => TypeKind::Varchar(length(most)),
        Type::Char(exact) => TypeKind::Char(exact.as_ref().map_or(1, length)),
        Type::Date => TypeKind::Date,
        Type::Time(digits, zone) => TypeKind::Time {
            is_plain: digits.is_none() && *zone == TimezoneInfo::None,
        },
        Type::Timestamp(digits, zone) => TypeKind::Timestamp {
            precision: *digits,
            has_zone: !matches!(zone, TimezoneInfo::None | TimezoneInfo::WithoutTimeZone),
        },
        Type::Custom(name, digits) if name.to_string().eq_ignore_ascii_case("timestamp_ltz") => {
            TypeKind::TimestampLtz {
                precision: digits.first().map(|it| it.parse().unwrap_or(u64::MAX)),
            }
        }
        Type::Interval { .. } => TypeKind::Interval,
        Type::Array(
            AngleBracket(element)
            | Parenthesis(element)
            | SquareBracket(element, None)
            | Qualified(element, None),
        ) => TypeKind::Array(Some(Box::new(sql_type(element)))),
        Type::Array(_) => TypeKind::Array(None),
        Type::JSON | Type::JSONB | Type::Uuid => TypeKind::Unchanged,
        other => standard_type(other).map_or(TypeKind::Unsupported, |it| {
            TypeKind::Synonym(Box::new(sql_type(&it)))
        }),
    };
    SqlType::new(kind, &parsed.to_string())
}

fn standard_type(written: &DataType) -> Option<DataType> {
    use DataType as Type;
    Some(match written {
        Type::Int2(None) | Type::Int16 => Type::SmallInt(None),
        Type::Int4(None) | Type::Int8(None) | Type::Int32 | Type::Int64 => Type::BigInt(None),
        Type::UInt8 | Type::UInt16 | Type::UInt32 => Type::BigInt(None),
        Type::Signed | Type::SignedInteger => Type::BigInt(None),
        Type::UInt64 | Type::UBigInt | Type::HugeInt => {
            Type::Decimal(ExactNumberInfo::PrecisionAndScale(38, 0))
        }
        Type::Float4 | Type::Float8 | Type::Float32 | Type::Float64 => Type::DoublePrecision,
        Type::CharacterVarying(length) => Type::Varchar(*length),
        Type::Character(length) => Type::Char(*length),
        Type::Datetime(digits) | Type::TimestampNtz(digits) => {
            Type::Timestamp(*digits, TimezoneInfo::None)
        }
        _ => return None,
    })
}
