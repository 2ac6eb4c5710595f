//! Lists that may be long. A request says how many items it wants and what their names contain, so
//! that a page never gets all topics or groups at once.

use serde::{Deserialize, Serialize};

use super::{ApiRequest, Problem};

/// A part of a list, with the items to look at first in front.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listed<T> {
    /// The length of the whole list.
    pub total: usize,
    /// How many items the filter lets through.
    pub found: usize,
    pub items: Vec<T>,
}

impl<T> Listed<T> {
    /// Adds the list of another broker. The caller puts the items in order and cuts the list again.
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
    /// In lower case.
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

    /// True if somebody looks for topics that are usually hidden.
    pub fn names_internal_topics(&self) -> bool {
        self.filter.starts_with("__")
    }

    /// Takes the wanted items of a list that is in order.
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

    /// Leaves no more items than are wanted.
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
