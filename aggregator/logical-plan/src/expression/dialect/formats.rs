//! Translates the formats of `strftime` and `to_char` into those of `date_format`.

use streamgauge_common::expr::Expr;

use super::text;
use crate::expression::CompileError;
use crate::expression::compile::refuse;

/// The format fields of `strftime` and `to_char`, as `field=Java pattern` pairs. A field must be
/// listed before any shorter field that is a prefix of it.
const STRFTIME: &str = "%Y=yyyy %y=yy %m=MM %-m=M %b=MMM %B=MMMM %d=dd %-d=d %j=DDD %a=EEE \
    %A=EEEE %H=HH %-H=H %I=hh %p=a %M=mm %S=ss %g=SSS %F=yyyy-MM-dd %T=HH:mm:ss %%=%";
const TO_CHAR: &str = "YYYY=yyyy yyyy=yyyy YY=yy MM=MM mm=MM FMMonth=MMMM Mon=MMM DDD=DDD DD=dd \
    dd=dd FMDay=EEEE Dy=EEE HH24=HH hh24=HH HH12=hh HH=hh AM=a PM=a MI=mm mi=mm SS=ss ss=ss \
    MS=SSS Q=Q \"T\"='T' \"Z\"='Z'";

pub(super) fn as_java_pattern(function: &str, format: &Expr) -> Result<Expr, CompileError> {
    let is_strftime = function == "strftime";
    let fields = if is_strftime { STRFTIME } else { TO_CHAR };
    let fields = fields
        .split_whitespace()
        .filter_map(|it| it.split_once('='));
    let unknown = |rest: &str| {
        let known = Vec::from_iter(fields.clone().map(|(field, _)| field)).join(" ");
        CompileError {
            suggestion: Some(format!("use one of {known}; date_format has more")),
            ..refuse(format, format!("{function} has no field for '{rest}'"))
        }
    };
    let mut rest = format
        .as_text()
        .ok_or_else(|| refuse(format, format!("'{format}' must be a string literal")))?;
    let (mut pattern, mut is_quoted) = (String::new(), false);
    while let Some(letter) = rest.chars().next() {
        let field = fields.clone().find(|(field, _)| rest.starts_with(field));
        let is_reserved = match is_strftime {
            true => letter == '%',
            false => letter.is_ascii_alphanumeric() || letter == '"',
        };
        // Quote letters that are not part of a field, as Java patterns require.
        if is_quoted != (field.is_none() && (is_quoted || letter.is_ascii_alphabetic())) {
            pattern.push('\'');
            is_quoted = !is_quoted;
        }
        match field {
            Some((_, java)) => pattern.push_str(java),
            None if is_reserved => return Err(unknown(rest)),
            None if letter == '\'' => pattern.push_str("''"),
            None => pattern.push(letter),
        }
        let length = field.map_or(letter.len_utf8(), |(field, _)| field.len());
        rest = rest.get(length..).unwrap_or_default();
    }
    pattern.extend(is_quoted.then_some('\''));
    Ok(text(pattern, format))
}
