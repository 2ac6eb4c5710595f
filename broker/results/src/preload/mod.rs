//! Keeps the results of a dashboard's topic in memory, so that its first viewer need not wait.

#[cfg(test)]
mod tests;

use crate::chart::ChartQuery;
use crate::filter::GroupFilter;
use crate::{FORGET_AFTER, Key, NoSeries, Reader, Results, lock};

/// The longest time range that the web UI offers.
const RANGE_MS: i64 = 30 * 86_400_000;
/// The minimum number of steps that the web UI requests. Fewer steps are wider, so the first one
/// begins further before the range.
const POINTS_MIN: i64 = 60;

impl Results {
    /// Loads or refreshes the results that charts of the last 30 days need from a windowed topic.
    /// That includes the comparison period of each shift in `compares_ms`, up to 30 days. The
    /// results stay in memory for a minute, so the caller must call this repeatedly.
    pub async fn preload(
        &self,
        topic: &str,
        compares_ms: &[i64],
        now_ms: i64,
    ) -> Result<(), NoSeries> {
        let topic = self.charted(topic)?;
        if topic.is_table() {
            return Ok(());
        }
        let shifts = compares_ms.iter().copied();
        let shift_ms = shifts.filter(|ms| *ms <= RANGE_MS).max().unwrap_or(0);
        let longest = ChartQuery {
            column: 0,
            from: now_ms.saturating_sub(RANGE_MS),
            to: now_ms,
            groups_max: 1,
            points_max: POINTS_MIN,
            filter: GroupFilter::default(),
            now_ms,
        };
        let shift_ms = shift_ms.saturating_add(topic.step_ms(longest.from).unwrap_or(0));
        let after_ms = longest.after_ms(&topic).saturating_sub(shift_ms);
        let known = lock(&self.tables).current(Key::live(&topic, true), &topic);
        let evicted_at = lock(&self.tables).evicted_at;
        if known.is_none() && evicted_at.is_some_and(|at| at.elapsed() < FORGET_AFTER) {
            // Skip loading after a recent eviction: other work may need that memory again.
            return Ok(());
        }
        let _permit = match known.is_some_and(|known| known.is_loaded()) {
            true => None,
            false => self.preloads.acquire().await.ok(),
        };
        (self.refresh_for(Reader::Preload, &topic, after_ms, now_ms, now_ms)).await?;
        Ok(())
    }
}
