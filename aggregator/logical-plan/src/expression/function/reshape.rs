//! Gives a row the fields that the target of INSERT INTO declares, also within arrays and maps.

use streamgauge_common::declared::{Conversion, DeclaredType};
use streamgauge_common::value::Value;
use streamgauge_formats::decode::children;

use super::arguments::{Arguments, Fallible, Outcome};
use super::nested::{json_of, unescaped, value_of};
use super::{Call, Constant, Function, Parameter, Returns};
use crate::expression::Node;

impl Call {
    pub(crate) fn reshaped(value: Node, to: DeclaredType) -> Node {
        static RESHAPE: Function = Function::new(
            "cast(row)",
            &[Parameter::Element],
            Returns::Map,
            |call| match &call.call.constants[..] {
                [Constant::Type(from), Constant::Type(to)] => {
                    call.reshaped(call.value(0), from, to)
                }
                _ => Ok(Value::Null),
            },
        );
        let types = vec![
            Constant::Type(value.declared_type()),
            Constant::Type(to.clone()),
        ];
        Call::typed(&RESHAPE, vec![value], types, to)
    }
}

impl Arguments<'_, '_> {
    /// Converts a value from type `from` to type `to`. Row fields are matched by position, as in
    /// SQL. The members of an undeclared object have no order, so they are matched by name.
    fn reshaped(
        &self,
        value: &Value<'_>,
        from: &DeclaredType,
        to: &DeclaredType,
    ) -> Outcome<'static> {
        let mismatch = || self.error(format!("needs {to}, got {}", value.type_name()));
        if value.is_null() || !to.is_nested() {
            return match to.convert(value) {
                Conversion::Unchanged => Ok(value.reborrow().into_owned()),
                Conversion::Converted(converted) => Ok(converted),
                Conversion::Invalid => Err(mismatch()),
            };
        }
        let is_array = matches!(to, DeclaredType::Array(_));
        let json = json_of(value).filter(|json| json.starts_with('[') == is_array);
        let members = json.and_then(children).ok_or_else(mismatch)?;
        self.check_elements(members.len())?;
        if let DeclaredType::Row(fields) = to {
            let fields = fields.iter().enumerate().map(|(at, (name, to))| {
                let (source, from) = match from {
                    DeclaredType::Row(own) => {
                        own.get(at).map(|it| (&it.0, &it.1)).ok_or_else(mismatch)?
                    }
                    _ => (name, &DeclaredType::Unknown),
                };
                let member = members.iter().rfind(|it| unescaped(it.0) == *source);
                let member = member.map_or(Value::Null, |it| value_of(it.1));
                Ok((name.into(), self.reshaped(&member, from, to)?))
            });
            return self.object(&fields.collect::<Fallible<_>>()?);
        }
        let mut bytes = 0;
        let members = members.into_iter().map(|(name, json)| {
            let member = self.reshaped(&value_of(json), from.element(), to.element())?;
            bytes += member.payload_bytes();
            self.check_growth(bytes)?;
            Ok((unescaped(name), member))
        });
        let members = members.collect::<Fallible<Vec<_>>>()?.into_iter();
        match is_array {
            true => self.array(members.map(|it| it.1)),
            false => self.object(&members.collect()),
        }
    }
}
