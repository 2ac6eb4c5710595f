//! Filters and limits long lists. A request sets a maximum length and a substring of the names, so
//! that the web UI never has to load all topics or groups at once.

use serde::{Deserialize, Serialize};

use super::{ApiRequest, Problem};

/// A filtered and truncated list, with the most relevant items first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listed<T> {
    /// The length of the whole list.
    pub total: usize,
    /// The number of items that match the filter.
    pub found: usize,
    pub items: Vec<T>,
}

impl<T> Listed<T> {
    /// Appends another broker's list. The caller must sort and truncate the result again.
    pub fn add(&mut self, other: Listed<T>) {
        self.total += other.total;
        self.found += other.found;
        self.items.extend(other.items);
    }

    pub fn map<U>(self, change: impl FnMut(T) -> U) -> Listed<U> {
        Listed {
            total: self.total,
            found: self.found,
            items: self.items.into_iter().map(change).collect(),
        }
    }
}

/// The parameters `filter` and `limit` of a request.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Wanted {
    /// The substring that names must contain, in lower case.
    filter: String,
    limit: Option<usize>,
}

impl Wanted {
    pub fn of(request: &ApiRequest) -> Result<Wanted, Problem> {
        let limit = request.number("limit")?;
        let limit = limit.map(|limit| {
            let wrong = |_| Problem::bad_request(format!("limit is {limit}, expected 0 or more"));
            usize::try_from(limit).map_err(wrong)
        });
        Ok(Wanted {
            filter: request
                .parameter("filter")
                .unwrap_or_default()
                .to_lowercase(),
            limit: limit.transpose()?,
        })
    }

    pub fn is_limited(&self) -> bool {
        self.limit.is_some()
    }

    pub fn matches(&self, name: &str) -> bool {
        self.filter.is_empty() || name.to_lowercase().contains(&self.filter)
    }

    /// True if the filter starts with `__`, which requests the otherwise hidden internal topics.
    pub fn names_internal_topics(&self) -> bool {
        self.filter.starts_with("__")
    }

    /// Applies the filter and the limit to a sorted list.
    pub fn take<T>(&self, all: Vec<T>, name: impl Fn(&T) -> &str) -> Listed<T> {
        let total = all.len();
        let mut items = all;
        items.retain(|item| self.matches(name(item)));
        let mut listed = Listed {
            total,
            found: items.len(),
            items,
        };
        self.cut(&mut listed);
        listed
    }

    /// Truncates the list to `limit` items.
    pub fn cut<T>(&self, listed: &mut Listed<T>) {
        listed.items.truncate(self.limit.unwrap_or(usize::MAX));
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn a_list_is_filtered_first_and_cut_then() {
        let request = |target| ApiRequest::new("GET", target, Bytes::new()).unwrap();
        let wanted = Wanted::of(&request("/api/topics?filter=Ord&limit=2")).unwrap();
        let names = ["views", "orders", "ORDERS-late", "orders-bad"];
        let listed = wanted.take(names.to_vec(), |name| name);
        assert_eq!((listed.total, listed.found), (4, 3));
        assert_eq!(listed.items, ["orders", "ORDERS-late"]);
        let everything = Wanted::of(&request("/api/topics")).unwrap();
        assert_eq!(everything.take(names.to_vec(), |name| name).items, names);
        assert!(Wanted::of(&request("/api/topics?limit=-1")).is_err());
    }
}
