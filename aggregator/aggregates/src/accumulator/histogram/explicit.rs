//! Buckets between explicit bounds.

use std::collections::BTreeMap;

use streamgauge_common::codec::{CodecError, Reader, put_unsigned};

use super::{BUCKETS_MAX, Bucket, put_count, put_double, read_count, read_double, write_array};

#[derive(Debug, Clone, PartialEq)]
pub struct Explicit {
    /// The buckets' upper bounds, which are finite and increasing.
    bounds: Vec<f64>,
    /// The non-cumulative count of each bucket, followed by the count above the last bound.
    counts: Vec<f64>,
}

impl Explicit {
    pub fn new(bounds: Vec<f64>, counts: Vec<f64>) -> Result<Explicit, &'static str> {
        if !bounds.iter().all(|it| it.is_finite()) || !bounds.is_sorted_by(|one, next| one < next) {
            return Err("needs bounds that are finite and increasing");
        }
        if counts.len() != bounds.len() + 1 {
            return Err("needs one more of bucket_counts than of bounds");
        }
        Ok(Explicit { bounds, counts })
    }

    /// Builds buckets from ascending bounds with cumulative counts, as in `le` series. A scrape can
    /// race with updates, so counts that decrease or exceed `count` are clamped.
    pub fn of_cumulative(up_to: &[(f64, f64)], count: f64) -> Explicit {
        let mut below = 0.0;
        let counts = up_to.iter().map(|it| it.1).chain([count]).map(|up_to| {
            let own = up_to.min(count).max(below) - below;
            below += own;
            own
        });
        Explicit {
            counts: counts.collect(),
            bounds: up_to.iter().map(|it| it.0).collect(),
        }
    }

    pub fn bounds(&self) -> &[f64] {
        &self.bounds
    }

    /// The last bound, if there are observations above it.
    pub(super) fn exceeded_bound(&self) -> Option<f64> {
        let last = self.bounds.last().copied();
        last.filter(|_| self.counts.last() > Some(&0.0))
    }

    pub fn count(&self) -> f64 {
        self.counts.iter().sum()
    }

    pub(super) fn counts_mut(&mut self) -> impl Iterator<Item = &mut f64> {
        self.counts.iter_mut()
    }

    /// The non-empty buckets. The first bucket begins at 0, unless its upper bound is negative.
    pub(super) fn filled(&self) -> Vec<Bucket> {
        let first = self.bounds.first().map_or(f64::MIN, |it| it.min(0.0));
        let lowers = [first].into_iter().chain(self.bounds.iter().copied());
        let uppers = self.bounds.iter().copied().chain([f64::INFINITY]);
        let all = lowers.zip(uppers).zip(&self.counts);
        let all = all.map(|((lower, upper), &count)| Bucket {
            lower,
            upper,
            count,
            is_logarithmic: false,
        });
        all.filter(|bucket| bucket.count > 0.0).collect()
    }

    /// The counts minus those of `earlier`. `None` if a count decreased or the bounds changed.
    pub fn since(&self, earlier: &Explicit) -> Option<Explicit> {
        let pairs = self.counts.iter().zip(&earlier.counts);
        let counts = pairs.map(|(own, other)| (own >= other).then_some(own - other));
        Some(Explicit {
            counts: counts.collect::<Option<_>>()?,
            bounds: (self.bounds == earlier.bounds).then(|| self.bounds.clone())?,
        })
    }

    /// Distributes the observations of another histogram's bucket over these buckets.
    fn spread(&mut self, bucket: &Bucket) {
        let first = self.bounds.partition_point(|bound| *bound < bucket.lower);
        let uppers = self.bounds.iter().chain([&f64::INFINITY]).skip(first);
        let mut given = 0.0;
        for (upper, count) in uppers.zip(self.counts.iter_mut().skip(first)) {
            let up_to = (bucket.count * bucket.share_up_to(*upper)).max(given);
            *count += up_to - given;
            given = up_to;
            if *upper >= bucket.upper {
                break;
            }
        }
    }

    /// Distributes another histogram's `+Inf` bucket in proportion to the counts that these buckets
    /// have above its lower bound, as the Kaplan-Meier estimator does.
    fn spread_open(&mut self, bucket: &Bucket) {
        let first = self.bounds.partition_point(|bound| *bound <= bucket.lower);
        let above: f64 = self.counts.iter().skip(first).sum();
        if above > 0.0 && first < self.bounds.len() {
            for count in self.counts.iter_mut().skip(first) {
                *count += *count * bucket.count / above;
            }
        } else if let Some(open) = self.counts.last_mut() {
            *open += bucket.count;
        }
    }

    pub(super) fn write_members(&self, out: &mut String) {
        write_array("bounds", self.bounds.iter().copied(), out);
        write_array("bucket_counts", self.counts.iter().copied(), out);
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        put_unsigned(out, self.bounds.len() as u64);
        self.bounds.iter().for_each(|it| put_double(out, *it));
        self.counts.iter().for_each(|it| put_count(out, *it));
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Explicit, CodecError> {
        let length = reader.count()?;
        let bounds = (0..length).map(|_| read_double(reader));
        let bounds = bounds.collect::<Result<_, _>>()?;
        let counts = (0..=length).map(|_| read_count(reader));
        let counts = counts.collect::<Result<_, _>>()?;
        Explicit::new(bounds, counts).map_err(|reason| reader.invalid(reason))
    }
}

/// One sum of histograms for each set of bounds, keyed by the bounds' bit patterns.
#[derive(Debug, Default)]
pub(super) struct Layouts(BTreeMap<Vec<u64>, Explicit>);

impl Layouts {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn add(&mut self, other: Explicit) {
        let bits = Vec::from_iter(other.bounds.iter().map(|it| it.to_bits()));
        let Some(known) = self.0.get_mut(&bits) else {
            self.0.insert(bits, other);
            return;
        };
        for (own, other) in known.counts.iter_mut().zip(other.counts) {
            *own += other;
        }
    }

    /// Sums all layouts and the `exponential` buckets. The result has the union of their bounds, up
    /// to the first bound above which all observations are in `+Inf` buckets.
    pub fn total(&self, exponential: &[Bucket]) -> Explicit {
        let mut buckets = Vec::from_iter(self.0.values().flat_map(Explicit::filled));
        buckets.extend_from_slice(exponential);
        let mut bounds = Vec::from_iter(self.0.values().flat_map(|it| &it.bounds).copied());
        bounds.extend(exponential.iter().flat_map(|it| [it.lower, it.upper]));
        if bounds.iter().any(|it| *it < 0.0) && buckets.iter().any(|it| it.lower == 0.0) {
            bounds.push(0.0);
        }
        let (mut open, closed): (Vec<Bucket>, Vec<Bucket>) =
            (buckets.into_iter()).partition(|it| it.upper == f64::INFINITY);
        open.sort_by(|one, other| other.lower.total_cmp(&one.lower));
        if self.0.values().any(|it| it.bounds.is_empty()) {
            bounds.clear();
        } else if let Some(last) = open.first()
            && closed.iter().all(|it| it.upper <= last.lower)
        {
            bounds.retain(|bound| *bound <= last.lower);
        }
        bounds.sort_by(|one, other| other.total_cmp(one));
        bounds.dedup();
        let step = bounds.len().div_ceil(BUCKETS_MAX).max(1);
        let bounds = Vec::from_iter(bounds.into_iter().step_by(step).rev());
        let counts = vec![0.0; bounds.len() + 1];
        let mut total = Explicit { bounds, counts };
        closed.iter().for_each(|bucket| total.spread(bucket));
        open.iter().for_each(|bucket| total.spread_open(bucket));
        total
    }
}
