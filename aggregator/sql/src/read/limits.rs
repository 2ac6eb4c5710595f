//! Reads the field `limits`.

use streamgauge_logical_plan::declaration::Limits;

use super::{Mapping, Reader};

pub const STATE: &str = "state_per_partition";
pub const GROUPS: &str = "groups_per_partition";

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
