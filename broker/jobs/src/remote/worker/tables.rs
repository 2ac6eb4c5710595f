//! Caches the lookup tables of other brokers' jobs between their requests for pre-aggregates.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use streamgauge_logical_plan::declaration::StoredJob;
use streamgauge_physical_plan::plan::Plan;
use streamgauge_stream::combine::broadcast::TableLoader;
use tokio::time::Instant;
use uuid::Uuid;

use super::Host;
use super::fold::FoldRequest;
use crate::source::tables::{self, TableMemory};

/// Cached tables are dropped after this long without a successful request.
pub(super) const KEPT_FOR: Duration = Duration::from_secs(30);

/// The tables by a job's internal topic and declaration, each with the time of its last use.
#[derive(Default)]
pub(super) struct HostedTables(Mutex<HashMap<(Uuid, StoredJob), (Shared, Instant)>>);

type Shared = Arc<tokio::sync::Mutex<(Arc<Plan>, TableLoader, TableMemory)>>;

impl HostedTables {
    pub fn expire(&self) {
        self.lock()
            .retain(|_, (_, used_at)| used_at.elapsed() < KEPT_FOR);
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<(Uuid, StoredJob), (Shared, Instant)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Reads the tables up to the job leader's offsets, and attaches them to the pre-aggregate's start.
/// Hold the result until the pre-aggregate is complete.
pub(super) async fn provide(
    host: &Host,
    plan: &Arc<Plan>,
    request: &mut FoldRequest,
) -> Result<Option<impl Send + use<>>, String> {
    let (Some((extents, watermark)), Some(internal)) = (request.start.tables(), request.internal)
    else {
        return Ok(None);
    };
    let job = (internal.topic_id, request.declaration.clone());
    let new = || {
        let memory = TableMemory::new(&host.cluster, &request.topic);
        let tables = (Arc::clone(plan), TableLoader::new(Arc::clone(plan)), memory);
        (Arc::new(tokio::sync::Mutex::new(tables)), Instant::now())
    };
    let shared = Arc::clone(&host.tables.lock().entry(job.clone()).or_insert_with(new).0);
    let mut held = shared.lock_owned().await;
    // Use the loader's own plan for schemas, since it may differ from this request's.
    let (plan, loader, memory) = &mut *held;
    plan.schemas.forget_unknown();
    loader.seek(extents, watermark);
    let registry = &*host.config.registry;
    let loading = tables::load(loader, (&*plan, &request.inputs), registry, memory);
    loading.await.map_err(|error| error.to_string())?;
    loader.verify();
    memory.count(loader.tables());
    // On a fallback, fail: the job leader reading the records is cheaper than sending it events.
    if let Some((_, reason)) = loader.tables().fallbacks().first() {
        return Err(reason.to_string());
    }
    if let Some((_, used_at)) = host.tables.lock().get_mut(&job) {
        *used_at = Instant::now();
    }
    request.start.set_tables(loader.tables().clone());
    Ok(Some(held))
}
