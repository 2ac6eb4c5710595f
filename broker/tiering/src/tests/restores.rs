//! What a restore takes of a partition, and what the old and the new cluster do afterwards.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use streamgauge_protocol::batch::BatchHeader;
use streamgauge_protocol::batch::retain::without_transaction;
use streamgauge_storage::log::remote::Phase;

use super::histories::{
    Appended, DAY_MS, Step, UPLOAD_INTERVAL_MS, World, archived, reconfigure, run,
};
use super::memory_store::Fault;
use super::replicas::{Group, KEY};
use crate::epochs::{Fence, Marker, Markers, name_of};
use crate::manifest::Manifest;
use crate::restore::rewind::cut;
use crate::restore::{Chosen, Download, choose_partition, padding};

const APPEND: Step = Step::Append {
    producer: 0,
    age_ms: 0,
};

/// The batch as a restore writes it.
fn decided(appended: &Appended) -> Bytes {
    let Appended { header, batch, .. } = appended;
    match header.is_transactional() && !header.is_control() {
        true if appended.is_aborted => padding(header).unwrap(),
        true => without_transaction(batch).unwrap(),
        false => batch.clone(),
    }
}

impl World {
    pub fn back_up_instead(&self) {
        reconfigure(self, |config| {
            (config.tiering.is_enabled, config.tiering.is_backed_up) = (false, true);
            config.cleanup_policy.compact = true;
        });
    }

    /// Also checks that its objects have exactly the batches between its offsets.
    async fn chosen(&self) -> Option<Chosen> {
        let chosen = choose_partition(&*self.store, self.epoch, KEY).await;
        let chosen = chosen.unwrap()?;
        assert_eq!(chosen.skipped, None);
        let remote = &chosen.manifest.remote;
        let (mut download, mut found) = (Download::new(&*self.store, KEY, remote), Vec::new());
        while let Some(batches) = download.next_object().await.unwrap() {
            found.extend(batches);
        }
        let ends = remote.start_offset + 1..=remote.end_offset;
        let expected = self.appended.iter();
        let expected = expected.filter(|it| ends.contains(&it.header.next_offset()));
        assert_eq!(found, Vec::from_iter(expected.map(decided)));
        Some(chosen)
    }

    /// A restore would lack no object, no first records that the log has, and nothing that it would
    /// have had before.
    pub async fn check_restorable(&mut self) {
        let fault = self.store.swap_fault(Fault::None);
        let chosen = self.chosen().await;
        self.store.swap_fault(fault);
        let end = chosen.as_ref().map(|it| it.manifest.remote.end_offset);
        assert!(end >= self.saved_to, "{end:?} after {:?}", self.saved_to);
        self.saved_to = end;
        if let Some(Chosen {
            manifest, missing, ..
        }) = chosen
        {
            assert_eq!(missing, [""; 0]);
            let group = self.group();
            let start = group.logs[group.leader].reader().earliest_offset();
            assert!(manifest.remote.start_offset <= start);
            assert!(manifest.remote.end_offset <= group.last_stable_offset());
        }
    }

    pub async fn check_all_restorable(&mut self) {
        self.check_restorable().await;
        assert_eq!(self.saved_to, Some(self.group().end_offset()));
    }

    /// Does to the partition what the brokers of a new cluster do. Requests of the old cluster that
    /// are under way take effect later.
    pub async fn restore(&mut self) {
        let store = Arc::clone(&self.store);
        let fault = store.swap_fault(Fault::None);
        if self.chosen().await.is_some() {
            let (store, epoch) = (&*store, Markers::list(&*store).await.unwrap().next_epoch());
            let fence = Fence { store, epoch };
            fence.mark(Marker::Claimed).await.unwrap();
            let manifest = self.chosen().await.unwrap().manifest;
            manifest.put(store, epoch, KEY).await.unwrap();
            fence.mark(Marker::Active).await.unwrap();
            self.epoch = epoch;
            self.old_archivers.append(&mut self.archivers);
            self.start_from(&manifest).await;
        }
        store.swap_fault(fault);
    }

    async fn start_from(&mut self, manifest: &Manifest) {
        let (config, remote) = (Arc::clone(&self.group().config), &manifest.remote);
        let group = Group::restored(config, &*self.store, manifest, self.now_ms).await;
        assert_eq!(group.end_offset(), remote.end_offset);
        assert!(group.term().leader_epoch() > manifest.leader_epoch);
        self.group = Arc::new(Mutex::new(group));
        self.archivers = vec![self.archiver(0), self.archiver(1)];
        self.open.clear();
        self.deleted_to = remote.start_offset;
        let appended = &mut self.appended;
        appended.retain(|it| it.header.next_offset() <= remote.end_offset);
        for it in appended
            .iter_mut()
            .filter(|_| remote.phase == Phase::Backup)
        {
            (it.batch, it.is_aborted) = (decided(it), false);
            it.header = BatchHeader::parse(&it.batch).unwrap();
        }
    }

    /// Returns why they fail.
    pub async fn let_old_clusters_delete(&mut self) -> Vec<String> {
        let (names, mut failures) = (self.store.names(), Vec::new());
        for archiver in &mut self.old_archivers {
            {
                let mut group = archiver.replica.group.lock().unwrap();
                let stable = group.last_stable_offset();
                group.delete_records(stable);
            }
            for days in 1..3 {
                failures.extend(archiver.step(self.now_ms + days * DAY_MS).await.failure);
            }
        }
        assert_eq!(self.store.names(), names);
        failures
    }

    async fn append_batches(&mut self, count: usize) {
        for _ in 0..count {
            self.take(APPEND).await;
        }
    }

    /// Lets the first replica do all that it can without waiting.
    async fn archive(&mut self) {
        while self.archivers[0].step(self.now_ms).await.has_advanced {
            self.check_restorable().await;
        }
    }
}

fn backed_up() -> World {
    let world = World::new(-1, -1);
    world.back_up_instead();
    world
}

#[test]
fn an_old_cluster_says_that_it_is_fenced_and_the_new_one_goes_on() {
    run(async {
        let mut world = archived().await;
        world.restore().await;
        let failures = world.let_old_clusters_delete().await;
        assert!(failures[0].contains("a restore has taken over"));
        world.append_batches(10).await;
        world.settle().await;
        world.check_tidy();
        world.restore().await;
        world.let_old_clusters_delete().await;
        world.check(0).await;
        world.check_all_restorable().await;
        assert_eq!((world.epoch.number, world.saved_to), (2, Some(80)));
    });
}

#[test]
fn a_manifest_that_an_old_cluster_puts_late_is_never_restored() {
    run(async {
        let mut world = archived().await;
        let (epoch, mut late) = (world.epoch, world.chosen().await.unwrap().manifest);
        world.restore().await;
        late.remote.lineage.sequence += 100;
        late.remote.start_offset = 60;
        late.put(&*world.store, epoch, KEY).await.unwrap();
        world.check_all_restorable().await;
        world.settle().await;
        let mut names = world.store.names();
        names.retain(|name| name.contains("/manifests/"));
        assert_eq!(names.len(), 1, "{names:?}");
    });
}

#[test]
fn a_restore_takes_the_first_run_of_objects_that_exist() {
    run(async {
        let world = archived().await;
        for name in world.store.objects() {
            let content = world.store.remove(&name);
            let mut offsets = name.rsplit('/').next().unwrap().split('-');
            let [base, end] = [(); 2].map(|()| offsets.next().unwrap().parse::<i64>().unwrap());
            let Chosen {
                manifest, missing, ..
            } = world.chosen().await.unwrap();
            let kept = manifest.remote.start_offset..manifest.remote.end_offset;
            assert_eq!(kept, if base == 0 { end..60 } else { 0..base }, "{name}");
            assert_eq!(missing, [name.as_str()]);
            world.store.insert(&name, content);
        }
    });
}

#[test]
fn a_log_that_has_gone_back_deletes_nothing_until_the_hold_is_lifted() {
    run(async {
        let mut world = archived().await;
        world.restore().await;
        let (copy, copied) = (
            world.chosen().await.unwrap().manifest,
            world.store.objects(),
        );
        world.append_batches(10).await;
        world.settle().await;
        let later = world.store.objects();

        // As if the data directories were put back from a copy.
        world.start_from(&copy).await;
        let mut failure = None;
        for _ in 0..3 {
            world.now_ms += DAY_MS;
            failure = world.archivers[0].step(world.now_ms).await.failure;
        }
        let hold = name_of(world.epoch, Marker::Held);
        assert!(failure.unwrap().contains(&hold));
        assert_eq!(world.store.objects(), later);
        let chosen = choose_partition(&*world.store, world.epoch, KEY).await;
        assert_eq!(chosen.unwrap().unwrap().manifest.remote.end_offset, 80);

        world.store.remove(&hold);
        world.settle().await;
        assert_eq!(world.store.objects(), copied);
        world.check_all_restorable().await;
    });
}

#[test]
fn leaders_that_commit_while_the_store_is_down_do_not_hide_that_the_log_has_gone_back() {
    run(async {
        let mut world = archived().await;
        world.restore().await;
        let copy = world.chosen().await.unwrap().manifest;
        world.append_batches(10).await;
        world.settle().await;
        let stored = world.chosen().await.unwrap().manifest.remote.lineage;
        let later = world.store.objects();

        world.start_from(&copy).await;
        world.store.set_fault(Fault::Down);
        // Each leader commits a change of phase, which needs no store.
        for round in copy.remote.lineage.sequence..stored.sequence + 2 {
            reconfigure(&world, |it| it.tiering.is_enabled = !it.tiering.is_enabled);
            let step = world.archiver(0).step(world.now_ms).await;
            assert!(step.has_advanced, "{round}");
        }
        world.store.set_fault(Fault::None);
        for days in 1..4 {
            world.archivers[0].step(world.now_ms + days * DAY_MS).await;
        }
        let hold = name_of(world.epoch, Marker::Held);
        assert!(world.store.names().contains(&hold));
        assert_eq!(world.store.objects(), later);
    });
}

#[test]
fn few_records_wait_for_the_upload_interval_and_share_their_object_with_later_ones() {
    run(async {
        let mut world = backed_up();
        world.append_batches(1).await;
        world.archive().await;
        for batches in 1..60 {
            world.append_batches(1).await;
            world.archive().await;
            assert_eq!(world.saved_to, Some(2 * batches));
            world.now_ms += UPLOAD_INTERVAL_MS;
            world.archive().await;
            world.check_all_restorable().await;
        }
        world.settle().await;
        world.check_tidy();
        // Three batches fill a block.
        let mut objects = world.store.objects();
        objects.retain(|name| name.ends_with(".backup"));
        assert_eq!(objects.len(), 20);
    });
}

#[test]
fn a_backup_with_a_missing_object_is_uploaded_anew() {
    run(async {
        let mut world = backed_up();
        world.append_batches(20).await;
        world.settle().await;
        world.store.remove(&world.store.objects()[0]);
        world.settle().await;
        world.check_tidy();
        world.check_all_restorable().await;
    });
}

#[test]
fn a_backup_never_has_a_deletion_without_the_records_that_replace_the_deleted_ones() {
    run(async {
        let mut world = backed_up();
        world.append_batches(3).await;
        world.archive().await;
        world.append_batches(1).await;
        world.group().delete_records(6);
        for expected in [0..6, 6..8] {
            let remote = world.chosen().await.unwrap().manifest.remote;
            assert_eq!(remote.start_offset..remote.end_offset, expected);
            world.archivers[0].step(world.now_ms).await;
        }
    });
}

#[test]
fn a_new_backup_is_published_only_with_all_that_may_have_been_compacted() {
    run(async {
        let mut world = backed_up();
        world.append_batches(20).await;
        assert!(world.archivers[0].step(world.now_ms).await.has_advanced);
        world.append_batches(20).await;
        let sealed_to = world.group().logs[0].reader().settled_offset(0);
        assert!(sealed_to > 60);
        while world.chosen().await.is_none() {
            assert!(world.archivers[0].step(world.now_ms).await.has_advanced);
        }
        world.check_restorable().await;
        assert!(world.saved_to >= Some(sealed_to));
    });
}

#[test]
fn a_backup_without_compaction_keeps_its_last_objects_when_most_records_go() {
    run(async {
        let mut world = backed_up();
        reconfigure(&world, |config| config.cleanup_policy.compact = false);
        world.append_batches(30).await;
        world.settle().await;
        let before = world.store.objects();
        world.take(Step::DeleteRecords { percent: 90 }).await;
        world.take(Step::ExpireLocally(0)).await;
        world.settle().await;
        let after = world.store.objects();
        assert!(after.len() < before.len());
        assert!(after.iter().all(|name| before.contains(name)), "{after:?}");
        world.check_all_restorable().await;
    });
}

#[test]
fn a_compacted_log_keeps_its_offsets() {
    run(async {
        let mut world = backed_up();
        for records in [3, 1, 40] {
            world.group().append_gap(records);
            world.append_batches(4).await;
        }
        world.group().append_gap(2);
        world.archive().await;
        world.restore().await;
        assert_eq!((world.epoch.number, world.group().end_offset()), (1, 70));
        world.check(0).await;
    });
}

#[test]
fn a_missing_object_and_a_hold_are_reported_in_each_step_but_seldom_looked_for() {
    run(async {
        for is_held in [false, true] {
            let mut world = archived().await;
            let (name, content) = if is_held {
                let name = name_of(world.epoch, Marker::Held);
                world.store.insert(&name, Bytes::new());
                (name, None)
            } else {
                let name = world.store.objects().remove(0);
                let content = world.store.remove(&name);
                (name, Some(content))
            };
            world.now_ms += DAY_MS;
            world.archivers[0].step(world.now_ms).await;
            let before = world.store.listings();
            for _ in 0..200 {
                world.now_ms += 1_000;
                let step = world.archivers[0].step(world.now_ms).await;
                assert!(step.failure.unwrap().contains(&name));
            }
            assert!(world.store.listings() - before < 50);
            match content {
                Some(content) => world.store.insert(&name, content),
                None => drop(world.store.remove(&name)),
            }
            let step = world.archivers[0].step(world.now_ms + 300_000).await;
            assert_eq!(step.failure, None);
        }
    });
}

#[test]
fn a_tiered_log_goes_on_from_a_cut_or_with_a_gap() {
    run(async {
        for offset in test_scale::sample(6, (0..60).step_by(2)) {
            for has_gap in [false, true] {
                let mut world = archived().await;
                let mut manifest = world.chosen().await.unwrap().manifest;
                if has_gap {
                    let name = &world.store.objects()[offset as usize / 4];
                    world.store.remove(name);
                    manifest.remote = world.chosen().await.unwrap().with_gaps;
                    let mut offsets = name
                        .rsplit('/')
                        .next()
                        .unwrap()
                        .split('-')
                        .flat_map(str::parse::<i64>);
                    let gap = offsets.next().unwrap()..offsets.next().unwrap();
                    world
                        .appended
                        .retain(|it| !gap.contains(&it.header.base_offset));
                } else {
                    cut(&*world.store, KEY, &mut manifest.remote, offset)
                        .await
                        .unwrap();
                }
                world.start_from(&manifest).await;
                world.append_batches(10).await;
                world.settle().await;
                world.check(0).await;
                world.saved_to = None;
                world.check_all_restorable().await;
                assert_eq!(world.saved_to, Some(if has_gap { 80 } else { offset + 20 }));
            }
        }
    });
}

#[test]
fn a_copy_of_the_store_that_lacks_the_newest_tail_has_the_one_before() {
    run(async {
        let mut world = backed_up();
        for _ in 0..2 {
            world.append_batches(1).await;
            world.now_ms += UPLOAD_INTERVAL_MS;
            world.archive().await;
        }
        world.store.remove(world.store.objects().last().unwrap());
        let chosen = choose_partition(&*world.store, world.epoch, KEY)
            .await
            .unwrap()
            .unwrap();
        assert!(chosen.missing.is_empty() && chosen.skipped.is_some());
        assert_eq!(chosen.manifest.remote.end_offset, 2);
    });
}
