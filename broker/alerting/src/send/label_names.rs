//! Converts label and annotation names to ones that every Alertmanager accepts. Before 0.27, it
//! rejects an alert with anything but ASCII letters, digits and underscores in a name.

use std::collections::BTreeMap;

use crate::alert::digest;

/// Returns the entries with invalid characters in their names replaced. If that makes a name
/// ambiguous, it gets a hash as a suffix. Valid names never change.
pub fn with_valid_names<'e>(entries: BTreeMap<&str, &'e str>) -> BTreeMap<String, &'e str> {
    let mut uses: BTreeMap<String, usize> = BTreeMap::new();
    for name in entries.keys() {
        *uses.entry(label_name(name)).or_default() += 1;
    }
    let mut renamed = BTreeMap::new();
    for (name, value) in entries {
        let mut valid = label_name(name);
        let is_ambiguous = uses.get(&valid) != Some(&1) || valid.bytes().all(|it| it == b'_');
        if valid != name && is_ambiguous {
            valid = format!("{valid}_{}", digest(name));
            while uses.contains_key(&valid) || renamed.contains_key(&valid) {
                valid.push('_');
            }
        }
        renamed.insert(valid, value);
    }
    renamed
}

fn label_name(name: &str) -> String {
    let name = name.replace(|it: char| !it.is_ascii_alphanumeric(), "_");
    match name.is_empty() || name.starts_with(|first: char| first.is_ascii_digit()) {
        true => format!("_{name}"),
        false => name,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn renamed(names: &[&str]) -> Vec<String> {
        let entries = names.iter().map(|name| (*name, ""));
        with_valid_names(entries.collect()).into_keys().collect()
    }

    #[test]
    fn a_name_changes_no_more_than_it_must() {
        for (name, expected) in [("shop", "shop"), ("a.b-c", "a_b_c"), ("2nd", "_2nd")] {
            assert_eq!(renamed(&[name]), [expected]);
        }
        assert_ne!(renamed(&["地域"]), renamed(&["店舗"]));
    }

    proptest! {
        #![proptest_config(test_scale::cases(256))]

        #[test]
        fn no_entry_is_lost(names in prop::collection::btree_set("[a1_.ü地]{0,3}", 0..20)) {
            let entries = names.iter().map(|name| (name.as_str(), name.as_str()));
            let renamed = with_valid_names(entries.collect());
            prop_assert_eq!(renamed.len(), names.len());
            for (name, original) in renamed {
                prop_assert_eq!(&label_name(&name), &name);
                prop_assert!(name == original || label_name(original) != original);
            }
        }
    }
}
