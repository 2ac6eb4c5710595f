//! Reads the field `limits`.

use super::{Mapping, Reader};
use crate::query::declaration::Limits;

const STATE: &str = "state_per_partition";
const GROUPS: &str = "groups_per_partition";

impl Reader<'_> {
    pub(super) fn limits(&mut self, mapping: &Mapping<'_>) -> Limits {
        let node = self.find(mapping, "limits");
        let Some(inner) = node.and_then(|node| self.mapping(node, "limits", &[STATE, GROUPS]))
        else {
            return Limits::default();
        };
        let mut read = |field, parse: fn(&str) -> Option<usize>, wanted| {
            let text = self.text(&inner, field, false)?;
            let limit = parse(&text.text).filter(|limit| *limit > 0);
            if limit.is_none() {
                let reason = format!("'{}' is not {wanted}", text.text);
                self.error(&text, &inner.path(field), reason, None);
            }
            limit
        };
        Limits {
            state_bytes: read(STATE, bytes, "a size such as 500MB or 2GiB"),
            groups: read(
                GROUPS,
                |text| text.parse().ok(),
                "a whole number of at least 1",
            ),
        }
    }
}

fn bytes(text: &str) -> Option<usize> {
    let (number, unit) = text.split_at(text.find(|letter: char| !letter.is_ascii_digit())?);
    let unit = match unit.trim_start() {
        "B" => 1,
        "kB" | "KB" => 1_000,
        "MB" => 1_000_000,
        "GB" => 1_000_000_000,
        "KiB" => 1 << 10,
        "MiB" => 1 << 20,
        "GiB" => 1 << 30,
        _ => return None,
    };
    number.parse::<usize>().ok()?.checked_mul(unit)
}

#[cfg(test)]
mod tests {
    use crate::query::declaration::Declaration;

    #[test]
    fn limits_are_read_with_their_units_or_refused_by_name() {
        for form in ["select: [a]", "rules: [{ alert: A, expr: n > 1 }]"] {
            let read = |field: &str, value: &str| {
                let text = format!(
                    "topic: t\nfrom: {{ topic: s }}\n{form}\nlimits: {{ {field}: {value} }}"
                );
                let read = Declaration::parse_all(&text, "t.yaml");
                read.map(|jobs| (jobs[0].limits.state_bytes, jobs[0].limits.groups))
                    .map_err(|diagnostics| diagnostics[0].field.clone())
            };
            assert_eq!(read(super::STATE, "2GiB"), Ok((Some(2 << 30), None)));
            assert_eq!(read(super::STATE, "5 MB"), Ok((Some(5_000_000), None)));
            assert_eq!(read(super::GROUPS, "70"), Ok((None, Some(70))));
            for field in [super::STATE, super::GROUPS, "rows"] {
                for value in ["0", "0B", "-1", "1.5GB", "MB", "99999999999999GiB"] {
                    assert_eq!(read(field, value), Err(format!("limits.{field}")));
                }
            }
        }
    }
}
