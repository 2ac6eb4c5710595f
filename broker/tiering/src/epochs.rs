//! Fences a cluster whose folder a restore has taken over, without clocks or conditional requests.
//!
//! A cluster deletes in three steps: it publishes a state that no longer refers to the objects,
//! checks that no later epoch has a marker, and deletes only what it had selected before that
//! check. A restore puts its marker first, and then reads the published state. So either the
//! cluster finds the marker, or the restore reads a state without those objects, however long any
//! request takes.

use bytes::Bytes;
use streamgauge_cluster::controller::store_claim::Epoch;

use crate::names::random_id;
use crate::store::Store;

pub const FOLDER: &str = "epochs";
const CONFIRM_ATTEMPTS: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Marker {
    /// A new cluster or a restore has taken the folder.
    Claimed,
    /// The epoch has a metadata image and its initial manifests, so it can be restored from.
    Active,
    /// The store has records that the cluster lacks. Until the operator deletes this marker, the
    /// cluster publishes and deletes nothing, so the restorable state stays unchanged.
    Held,
}

const SUFFIXES: [(Marker, &str); 3] = [
    (Marker::Claimed, "claimed"),
    (Marker::Active, "active"),
    (Marker::Held, "held"),
];

/// The markers in a cluster's folder.
pub struct Markers(Vec<(Epoch, Marker)>);

impl Markers {
    pub async fn list(store: &dyn Store) -> Result<Self, String> {
        let names = store.list(FOLDER).await?;
        Ok(Self(names.iter().filter_map(|it| parse(it)).collect()))
    }

    /// The latest active epoch, which is the one that a restore reads from.
    pub fn last_active(&self) -> Option<Epoch> {
        let active = self.0.iter().filter(|it| it.1 == Marker::Active);
        active.map(|it| it.0).max()
    }

    /// A new epoch that is later than all of these.
    pub fn next_epoch(&self) -> Epoch {
        let last = self.0.iter().map(|it| it.0.number).max();
        Epoch {
            number: last.map_or(0, |number| number.saturating_add(1)),
            id: random_id(),
        }
    }

    pub fn has(&self, epoch: Epoch, marker: Marker) -> bool {
        self.0.contains(&(epoch, marker))
    }

    /// Fails unless `own` is the latest epoch with a marker. If `own` is `None`, there must be no
    /// markers.
    pub fn check(&self, own: Option<Epoch>) -> Result<(), String> {
        let Some(last) = self.0.iter().map(|it| it.0).max() else {
            return own.map_or(Ok(()), |epoch| Err(describe_emptied(epoch)));
        };
        if !self.0.iter().any(|it| Some(it.0) == own) {
            let reason = "the store has another cluster with this cluster's id, so this one \
                          uploads and deletes nothing; give it another streamgauge.remote.url, or \
                          see docs/operations/restore.md to restore the other one";
            return Err(reason.to_owned());
        }
        match Some(last) == own {
            true => Ok(()),
            false => Err(format!(
                "a restore has taken over the store (epoch {last}), so this cluster uploads and \
                 deletes nothing; move its clients to the restored cluster, and stop it"
            )),
        }
    }

    /// Fails if the epoch is on hold, which forbids publishing and deleting.
    pub fn check_not_held(&self, epoch: Epoch) -> Result<(), String> {
        match self.has(epoch, Marker::Held) {
            false => Ok(()),
            true => Err(format!(
                "the store has records that this cluster lacks, so nothing is deleted, and a \
                 restore would lack all that is new; see docs/operations/restore.md, and delete \
                 the object {} to go on",
                name_of(epoch, Marker::Held)
            )),
        }
    }
}

/// Access to the store on behalf of one epoch, with checks that the epoch still owns it.
#[derive(Clone, Copy)]
pub struct Fence<'a> {
    pub store: &'a dyn Store,
    pub epoch: Epoch,
}

impl Fence<'_> {
    /// Lists the markers, and fails unless this epoch owns the store, which even uploads require.
    pub async fn check(self) -> Result<Markers, String> {
        let markers = Markers::list(self.store).await?;
        markers.check(Some(self.epoch))?;
        Ok(markers)
    }

    /// Like [`Self::check`], but retries a failed listing, so that a finished upload is not wasted.
    pub async fn confirm(self) -> Result<(), String> {
        let mut listed = Markers::list(self.store).await;
        for _ in 1..CONFIRM_ATTEMPTS {
            if listed.is_err() {
                listed = Markers::list(self.store).await;
            }
        }
        listed?.check(Some(self.epoch))
    }

    /// Whether the controller has published the epoch's first image. Fails if the epoch is fenced
    /// or on hold.
    pub async fn may_publish(self) -> Result<bool, String> {
        let markers = self.check().await?;
        markers.check_not_held(self.epoch)?;
        Ok(markers.has(self.epoch, Marker::Active))
    }

    /// Deletes objects after checking the fence. All deletions must use this. No published manifest
    /// or image may refer to the objects.
    pub async fn delete(self, names: Vec<String>) -> Result<(), String> {
        if names.is_empty() {
            return Ok(());
        }
        match self.may_publish().await? {
            true => self.store.delete(names).await,
            false => Err("the store lacks the metadata of this cluster".to_owned()),
        }
    }

    pub async fn mark(self, marker: Marker) -> Result<(), String> {
        let name = name_of(self.epoch, marker);
        self.store.put(&name, Bytes::from_static(b"marker\n")).await
    }

    /// Puts the first marker of a new cluster, unless another cluster has taken the folder.
    pub async fn take_folder(self) -> Result<(), String> {
        let markers = Markers::list(self.store).await?;
        match markers.0.is_empty() {
            true => self.mark(Marker::Claimed).await,
            false => markers.check(Some(self.epoch)),
        }
    }

    /// Puts [`Marker::Held`].
    pub async fn hold(self) -> Result<(), String> {
        self.check().await?;
        self.mark(Marker::Held).await
    }
}

fn describe_emptied(epoch: Epoch) -> String {
    format!(
        "the store lacks this cluster's marker, so nothing is uploaded or deleted; mount its file \
         system, or check streamgauge.remote.url. If its objects are lost for good, see \
         docs/operations/tiered-storage.md, and create the object {} in the cluster's folder",
        name_of(epoch, Marker::Claimed)
    )
}

pub fn name_of(epoch: Epoch, marker: Marker) -> String {
    let suffix = SUFFIXES.iter().find(|it| it.0 == marker);
    format!("{FOLDER}/{epoch}.{}", suffix.map_or("", |it| it.1))
}

fn parse(name: &str) -> Option<(Epoch, Marker)> {
    let (epoch, suffix) = name.rsplit_once('/')?.1.split_once('.')?;
    let (marker, _) = SUFFIXES.iter().find(|it| it.1 == suffix)?;
    Some((Epoch::parse(epoch)?, *marker))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn epoch(number: u64, id: u64) -> Epoch {
        Epoch { number, id }
    }

    #[test]
    fn only_the_last_epoch_that_has_a_marker_may_write() {
        let (first, second) = (epoch(0, 5), epoch(1, 2));
        let markers = [(first, Marker::Active), (second, Marker::Claimed)];
        let names = markers.map(|(epoch, marker)| name_of(epoch, marker));
        let markers = Markers(names.iter().filter_map(|it| parse(it)).collect());
        assert_eq!(markers.check(Some(second)), Ok(()));
        assert!(
            markers
                .check(Some(first))
                .unwrap_err()
                .contains("restore has")
        );
        for stranger in [None, Some(epoch(0, 9)), Some(epoch(7, 0))] {
            assert!(markers.check(stranger).unwrap_err().contains("another"));
        }
        assert_eq!(Markers(Vec::new()).check(None), Ok(()));
        let emptied = Markers(Vec::new()).check(Some(first)).unwrap_err();
        assert!(emptied.contains(&name_of(first, Marker::Claimed)));
        // A restore that was given up does not count, but its number is taken.
        assert_eq!(markers.last_active(), Some(first));
        assert_eq!(markers.next_epoch().number, 2);
    }
}
