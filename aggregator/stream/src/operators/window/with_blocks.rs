//! The state of window operators that keep their closed windows in blocks.

/// Implements the methods of [`Operator`](crate::operators::operator::Operator) that concern state,
/// for open windows in the field `open`, whose archive has the field `blocks`.
macro_rules! state_with_blocks {
    () => {
        fn next_due(&self) -> Option<i64> {
            self.open.next_due()
        }

        fn has_due(&self, over_at: i64, _floor: i64) -> bool {
            self.open.has_due(over_at, over_at)
        }

        fn open_panes(&self) -> Vec<Window> {
            self.open.open_panes()
        }

        fn size(&self) -> StateSize {
            self.open.size()
        }

        fn closed_state(&self) -> ClosedState {
            self.open.archive.blocks.store.as_closed()
        }

        fn reserved_bytes(&self) -> usize {
            self.open.reserved_bytes()
        }

        fn knows_changes(&self) -> bool {
            self.open.knows_changes() && self.open.archive.blocks.store.knows_changes()
        }

        fn begin_save(&mut self, extent: Extent) {
            self.open.begin_save(extent);
            self.open.archive.blocks.store.begin_save(extent);
        }

        fn save(&mut self, out: &mut Vec<u8>, bytes: usize) {
            let mut items = Vec::new();
            self.open.save(&mut items, bytes);
            put_items(out, OPEN, &items);
            while out.len() < bytes
                && let Some(items) = self.open.archive.blocks.store.save()
            {
                put_items(out, CLOSED, &items);
            }
        }

        fn early_bytes(&self) -> usize {
            self.open.early_bytes() + self.open.archive.blocks.store.early_bytes()
        }

        fn restore(&mut self, item: &[u8]) -> Result<(), CodecError> {
            match item {
                [OPEN, item @ ..] => self.open.restore(item),
                [CLOSED, item @ ..] => self.open.archive.blocks.store.restore(&Vec::new(), item),
                _ => Err(Reader::new("snapshot of windows", item).invalid("an item has no owner")),
            }
        }

        fn set_watermark(&mut self, watermark: i64) {
            self.watermark = watermark;
        }

        fn finish_restore(&mut self) {
            self.closed_to = self.watermark;
            self.open.finish_restore();
            self.open.archive.blocks.store.finish_restore();
        }

        fn attach(&mut self, backing: &Backing) {
            (self.open.archive.blocks.store).attach(&Vec::new(), &backing.child(CLOSED));
        }

        fn cached(&self) -> Cached {
            self.open.archive.blocks.store.cached().uncounted()
        }

        fn caches(&mut self, visit: &mut dyn FnMut(&mut dyn Cache)) {
            self.open.archive.blocks.store.caches(visit);
        }
    };
}
pub(crate) use state_with_blocks;
