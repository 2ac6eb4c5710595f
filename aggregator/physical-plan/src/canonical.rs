//! The notation of a plan's [signature](crate::plan::Plan::signature).
//!
//! Unlike `Debug`, it has only the listed fields, and omits those that are false, `None` or empty.
//! So a type can gain a field without changing the signatures of the plans that do not use it.

use std::sync::Arc;

use streamgauge_common::declared::DeclaredType;
use streamgauge_common::value::Value;

pub trait Canonical {
    /// Returns an empty text for a value that signatures omit.
    fn canonical(&self) -> String;
}

/// Implements [`Canonical`] by the listed fields or variants, or by `Debug`. A variant's field is
/// left out if its name begins with `_`. Match arms for other variants may follow a semicolon.
macro_rules! canonical {
    (struct $type:ty { $($field:tt),* $(,)? }) => {
        impl $crate::canonical::Canonical for $type {
            fn canonical(&self) -> String {
                $crate::canonical::record(&[$((stringify!($field), &self.$field)),*])
            }
        }
    };
    (enum $type:ty {
        $($variant:ident $(($($item:ident),*))? $({ $($field:ident),* })?),* $(,)?
        $(; $($other:pat => $text:expr,)*)?
    }) => {
        impl $crate::canonical::Canonical for $type {
            fn canonical(&self) -> String {
                match self {
                    $(Self::$variant $(($($item),*))? $({ $($field,)* .. })? => {
                        stringify!($variant).to_owned()
                        $(+ &$crate::canonical::tuple(&[$((stringify!($item), $item)),*]))?
                        $(+ &$crate::canonical::record(&[$((stringify!($field), $field)),*]))?
                    })*
                    $($($other => $text,)*)?
                }
            }
        }
    };
    (debug $($type:ty),* $(,)?) => {
        $(impl $crate::canonical::Canonical for $type {
            fn canonical(&self) -> String {
                format!("{self:?}")
            }
        })*
    };
}
pub(crate) use canonical;

type Fields<'f> = &'f [(&'f str, &'f dyn Canonical)];

/// Prints `{name=value flag}`. A newtype is printed as its content.
pub fn record(fields: Fields<'_>) -> String {
    if let [("0", content)] = fields {
        return content.canonical();
    }
    let fields = fields.iter().map(|(name, it)| (name, it.canonical()));
    let fields = fields.filter_map(|(name, text)| match text.as_str() {
        "" => None,
        "true" => Some((*name).to_owned()),
        _ => Some(format!("{name}={text}")),
    });
    format!("{{{}}}", Vec::from_iter(fields).join(" "))
}

pub fn tuple(items: Fields<'_>) -> String {
    let items = items.iter().filter(|(name, _)| !name.starts_with('_'));
    format!("({})", by_position(items.map(|(_, it)| it.canonical())))
}

/// Formats each item as a line with the label and its index.
pub(crate) fn numbered(label: &str, items: &[impl Canonical]) -> Vec<String> {
    let items = items.iter().map(Canonical::canonical).enumerate();
    Vec::from_iter(items.map(|(at, text)| format!("{label} {at} {text}")))
}

fn by_position(items: impl Iterator<Item = String>) -> String {
    let items = items.map(|it| if it.is_empty() { "-".to_owned() } else { it });
    Vec::from_iter(items).join(" ")
}

canonical!(debug u8, i32, i64, usize, str, String, Value<'_>);

impl Canonical for bool {
    fn canonical(&self) -> String {
        if *self { "true" } else { "" }.to_owned()
    }
}

impl Canonical for DeclaredType {
    fn canonical(&self) -> String {
        match self {
            DeclaredType::Unknown => String::new(),
            known => format!("{known:?}"),
        }
    }
}

impl<T: Canonical> Canonical for Option<T> {
    fn canonical(&self) -> String {
        by_position(self.iter().map(T::canonical))
    }
}

impl<T: Canonical> Canonical for [T] {
    fn canonical(&self) -> String {
        match self {
            [] => String::new(),
            _ => format!("[{}]", by_position(self.iter().map(T::canonical))),
        }
    }
}

impl<T: Canonical> Canonical for [T; 2] {
    fn canonical(&self) -> String {
        self[..].canonical()
    }
}

impl<A: Canonical, B: Canonical> Canonical for (A, B) {
    fn canonical(&self) -> String {
        tuple(&[("", &self.0), ("", &self.1)])
    }
}

impl<T: Canonical> Canonical for Vec<T> {
    fn canonical(&self) -> String {
        self[..].canonical()
    }
}

macro_rules! by_target {
    ($($pointer:ty),*) => {
        $(impl<T: Canonical + ?Sized> Canonical for $pointer {
            fn canonical(&self) -> String {
                T::canonical(self)
            }
        })*
    };
}
by_target!(&T, Box<T>, Arc<T>);
