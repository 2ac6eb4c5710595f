//! The types that casts and typed literals name.

use std::sync::Arc;

use crate::declared::DeclaredType;

#[derive(Clone, Debug, PartialEq)]
pub struct SqlType {
    pub kind: TypeKind,
    pub spelling: Arc<str>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum TypeKind {
    TinyInt,
    SmallInt,
    /// INT and BIGINT.
    Integer,
    Decimal {
        scale: Option<i64>,
    },
    Double,
    Real,
    Boolean,
    String,
    /// VARCHAR with its length, which is 0 unless it is written as a plain number.
    Varchar(u64),
    Char(u64),
    Date,
    /// TIME. `is_plain` is false if it has a precision or a zone.
    Time {
        is_plain: bool,
    },
    Timestamp {
        precision: Option<u64>,
        has_zone: bool,
    },
    TimestampLtz {
        precision: Option<u64>,
    },
    Interval,
    /// An array, with its element type. `None` if that is omitted, or the array has a fixed length.
    Array(Option<Box<SqlType>>),
    /// The type of a target table's column that is or contains a row. Only the planner casts to it.
    OfTarget(DeclaredType),
    /// JSON and UUID, whose values need no conversion.
    Unchanged,
    /// Another SQL dialect's name for the wrapped type.
    Synonym(Box<SqlType>),
    Unsupported,
}

impl SqlType {
    pub fn new(kind: TypeKind, spelling: &str) -> SqlType {
        SqlType {
            kind,
            spelling: spelling.into(),
        }
    }

    pub fn integer(bits: u32) -> SqlType {
        match bits {
            8 => SqlType::new(TypeKind::TinyInt, "TINYINT"),
            16 => SqlType::new(TypeKind::SmallInt, "SMALLINT"),
            32 => SqlType::new(TypeKind::Integer, "INT"),
            _ => SqlType::new(TypeKind::Integer, "BIGINT"),
        }
    }

    pub fn decimal(precision: u64, scale: i64) -> SqlType {
        SqlType::new(
            TypeKind::Decimal { scale: Some(scale) },
            &format!("DECIMAL({precision},{scale})"),
        )
    }

    pub fn timestamp() -> SqlType {
        SqlType::new(
            TypeKind::Timestamp {
                precision: None,
                has_zone: false,
            },
            "TIMESTAMP",
        )
    }

    /// The type under its standard name, with any synonym resolved.
    pub fn standard(&self) -> &SqlType {
        match &self.kind {
            TypeKind::Synonym(standard) => standard,
            _ => self,
        }
    }

    pub fn is_date_or_timestamp(&self) -> bool {
        matches!(self.kind, TypeKind::Date | TypeKind::Timestamp { .. })
    }

    /// True for a date or a timestamp that is a wall-clock time.
    pub fn is_without_zone(&self) -> bool {
        matches!(
            self.kind,
            TypeKind::Date
                | TypeKind::Timestamp {
                    has_zone: false,
                    ..
                }
        )
    }
}
