//! An in-memory disk that simulates lost and torn writes and I/O errors, for tests and the
//! simulator.
//!
//! Writes and directory changes are visible at once, as through a page cache, and durable only
//! after a sync. [`SimDisk::crash`] keeps everything that is durable and a random part of the rest:
//! each 512-byte sector has either its latest or its durable content, and each unsynced file
//! creation or removal may or may not survive. As on Linux, a failed sync marks its sectors clean:
//! later syncs skip them until they are written again.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::{Disk, DiskFile, Mapping};

/// The sector size: the unit that a disk writes atomically.
pub const SECTOR_BYTES: usize = 512;

/// Failures for the disk to simulate.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Faults {
    /// The disk's capacity. A write that would exceed it fails after writing part of its data.
    pub capacity_bytes: Option<u64>,
    pub fail_writes: bool,
    pub fail_syncs: bool,
    /// Makes `set_len` fail.
    pub fail_set_len: bool,
    pub fail_reads: bool,
    /// The disk "loses power" after this many more writes, syncs and directory changes: all later
    /// ones fail, until [`SimDisk::crash`].
    pub stop_after: Option<u64>,
}

#[derive(Debug, Default)]
struct Inode {
    current: Vec<u8>,
    durable: Vec<u8>,
    /// The index of a sector whose reads fail with EIO.
    lost_sector: Option<usize>,
    /// Sectors that a failed sync has marked clean.
    forgotten: BTreeSet<usize>,
}

#[derive(Debug, Default)]
struct State {
    faults: Faults,
    operations: u64,
    inodes: Vec<Inode>,
    names: BTreeMap<PathBuf, usize>,
    durable_names: BTreeMap<PathBuf, usize>,
}

/// A simulated disk. Cheap to clone; all clones are the same disk.
#[derive(Debug, Clone, Default)]
pub struct SimDisk {
    state: Arc<Mutex<State>>,
}

impl SimDisk {
    pub fn new() -> Self {
        Self::default()
    }

    pub fn set_faults(&self, faults: Faults) {
        self.lock().faults = faults;
    }

    /// Total size of all files.
    pub fn used_bytes(&self) -> u64 {
        self.lock().used_bytes()
    }

    /// The space that is left; `None` if the disk has no capacity set.
    pub fn free_bytes(&self) -> Option<u64> {
        let state = self.lock();
        let capacity = state.faults.capacity_bytes?;
        Some(capacity.saturating_sub(state.used_bytes()))
    }

    /// The number of writes, syncs and directory changes so far.
    pub fn operations(&self) -> u64 {
        self.lock().operations
    }

    /// Flips one bit of a file, in both its durable and its cached content.
    pub fn flip_bit(&self, path: &Path, bit: usize) {
        let mut state = self.lock();
        if let Some(inode) = state.names.get(path).copied() {
            let Inode {
                current, durable, ..
            } = &mut state.inodes[inode];
            for bytes in [current, durable] {
                if let Some(byte) = bytes.get_mut(bit / 8) {
                    *byte ^= 1 << (bit % 8);
                }
            }
        }
    }

    /// Removes a file or a directory tree, as a file system repair may. Returns a closure that
    /// restores it.
    pub fn lose(&self, path: &Path) -> impl FnOnce() + use<> {
        let mut state = self.lock();
        let is_lost = |name: &PathBuf, _: &mut usize| name.starts_with(path);
        let names = Vec::from_iter(state.names.extract_if(.., is_lost));
        let durable_names = Vec::from_iter(state.durable_names.extract_if(.., is_lost));
        let disk = self.clone();
        move || {
            let mut state = disk.lock();
            state.names.extend(names);
            state.durable_names.extend(durable_names);
        }
    }

    /// Makes reads of one sector of a file fail with EIO, until `create` truncates the file.
    pub fn lose_sector(&self, path: &Path, sector: usize) {
        let mut state = self.lock();
        if let Some(inode) = state.names.get(path).copied() {
            state.inodes[inode].lost_sector = Some(sector);
        }
    }

    /// Simulates a misdirected write, in both durable and cached content. The sector `from`
    /// overwrites the sector `to`, possibly in another file, and is itself zeroed, as if it had
    /// never been written.
    pub fn misdirect(&self, from: (&Path, usize), to: (&Path, usize)) {
        let mut state = self.lock();
        let inode = |path| state.names.get(path).copied();
        let (Some(from_inode), Some(to_inode)) = (inode(from.0), inode(to.0)) else {
            return;
        };
        let (from, to) = (from.1 * SECTOR_BYTES, to.1 * SECTOR_BYTES);
        for of in [
            |inode: &mut Inode| &mut inode.current,
            |inode: &mut Inode| &mut inode.durable,
        ] as [fn(&mut Inode) -> &mut Vec<u8>; 2]
        {
            let own = of(&mut state.inodes[from_inode]);
            let Some(own) = own.get_mut(from..from + SECTOR_BYTES) else {
                return;
            };
            let sector = own.to_vec();
            own.fill(0);
            let other = of(&mut state.inodes[to_inode]);
            if let Some(other) = other.get_mut(to..to + SECTOR_BYTES) {
                other.copy_from_slice(&sector);
            }
        }
    }

    /// Simulates a power loss. `random` (any source of numbers) chooses which unsynced changes
    /// survive. Clears all faults.
    pub fn crash(&self, random: &mut dyn FnMut() -> u64) {
        let mut state = self.lock();
        for inode in &mut state.inodes {
            let survived = torn(&inode.durable, &inode.current, random);
            inode.current = survived.clone();
            inode.durable = survived;
            inode.forgotten.clear();
        }
        let mut names = state.durable_names.clone();
        for (path, inode) in &state.names {
            // An unsynced directory entry may have reached the disk anyway.
            if !names.contains_key(path) && random().is_multiple_of(2) {
                names.insert(path.clone(), *inode);
            }
        }
        for path in state.durable_names.keys() {
            if !state.names.contains_key(path) && random().is_multiple_of(2) {
                names.remove(path);
            }
        }
        // An unsynced rename may thus leave both names or neither. If it replaced a file, the old
        // file is restored.
        state.names = names.clone();
        state.durable_names = names;
        state.faults = Faults::default();
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns a file's content after a crash: each sector is randomly `durable` or `current`.
fn torn(durable: &[u8], current: &[u8], random: &mut dyn FnMut() -> u64) -> Vec<u8> {
    if durable == current {
        return current.to_vec();
    }
    let longer = durable.len().max(current.len());
    let shorter = durable.len().min(current.len());
    // The surviving length is also random, between the durable and the current length.
    let len = shorter + (random() as usize) % (longer - shorter + 1);
    let mut survived = vec![0; len];
    for (number, sector) in survived.chunks_mut(SECTOR_BYTES).enumerate() {
        let source = if random().is_multiple_of(2) {
            durable
        } else {
            current
        };
        let from = number * SECTOR_BYTES;
        let count = source.len().saturating_sub(from).min(sector.len());
        if count > 0 {
            sector[..count].copy_from_slice(&source[from..from + count]);
        }
    }
    survived
}

fn refused(what: &str) -> io::Error {
    io::Error::other(format!("simulated failure: {what}"))
}

fn not_found(path: &Path) -> io::Error {
    io::Error::new(
        io::ErrorKind::NotFound,
        format!("{} is not there", path.display()),
    )
}

impl State {
    /// Counts a mutating operation, and fails it if the disk has lost power.
    fn change(&mut self) -> io::Result<()> {
        self.operations += 1;
        match &mut self.faults.stop_after {
            Some(0) => Err(refused("no power")),
            Some(left) => {
                *left -= 1;
                Ok(())
            }
            None => Ok(()),
        }
    }

    fn used_bytes(&self) -> u64 {
        self.names
            .values()
            .filter_map(|inode| self.inodes.get(*inode))
            .map(|inode| inode.current.len() as u64)
            .sum()
    }
}

impl Disk for SimDisk {
    fn reads_may_wait(&self) -> bool {
        false
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let state = self.lock();
        let inode = *state.names.get(path).ok_or_else(|| not_found(path))?;
        Ok(Arc::new(SimFile {
            state: Arc::clone(&self.state),
            inode,
        }))
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let mut state = self.lock();
        state.change()?;
        let inode = match state.names.get(path) {
            Some(inode) => *inode,
            None => {
                state.inodes.push(Inode::default());
                let inode = state.inodes.len() - 1;
                state.names.insert(path.to_owned(), inode);
                inode
            }
        };
        state.inodes[inode].current.clear();
        state.inodes[inode].lost_sector = None;
        state.inodes[inode].forgotten.clear();
        Ok(Arc::new(SimFile {
            state: Arc::clone(&self.state),
            inode,
        }))
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        let state = self.lock();
        Ok(state.names.keys().any(|name| name.starts_with(path)))
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        let state = self.lock();
        let paths = state.names.range(directory.to_owned()..);
        let below = paths.map_while(|(path, _)| path.strip_prefix(directory).ok());
        let names = below.filter_map(|path| path.iter().next()?.to_str());
        Ok(Vec::from_iter(
            BTreeSet::from_iter(names).into_iter().map(str::to_owned),
        ))
    }

    fn create_dir_all(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.lock();
        state.change()?;
        if let Some(inode) = state.names.remove(from) {
            state.names.insert(to.to_owned(), inode);
            return Ok(());
        }
        if !state.names.keys().any(|name| name.starts_with(from)) {
            return Err(not_found(from));
        }
        // Rename a directory by moving its files. Directories have no entries of their own in this
        // simulation, so the rename is durable at once.
        let state = &mut *state;
        for names in [&mut state.names, &mut state.durable_names] {
            for (name, inode) in std::mem::take(names) {
                let moved = name.strip_prefix(from).map(|rest| to.join(rest));
                names.insert(moved.unwrap_or(name), inode);
            }
        }
        Ok(())
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        let mut state = self.lock();
        state.change()?;
        state
            .names
            .remove(path)
            .map(|_| ())
            .ok_or_else(|| not_found(path))
    }

    fn remove_dir_all(&self, directory: &Path) -> io::Result<()> {
        let mut state = self.lock();
        state.change()?;
        state.names.retain(|path, _| !path.starts_with(directory));
        Ok(())
    }

    fn sync_dir(&self, directory: &Path) -> io::Result<()> {
        let mut state = self.lock();
        state.change()?;
        if state.faults.fail_syncs {
            return Err(refused("sync"));
        }
        let inside = |path: &PathBuf| path.parent() == Some(directory);
        state.durable_names.retain(|path, _| !inside(path));
        let now: Vec<_> = state
            .names
            .iter()
            .filter(|(path, _)| inside(path))
            .map(|(path, inode)| (path.clone(), *inode))
            .collect();
        state.durable_names.extend(now);
        Ok(())
    }
}

struct SimFile {
    state: Arc<Mutex<State>>,
    inode: usize,
}

impl SimFile {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl DiskFile for SimFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.lock().inodes[self.inode].current.len() as u64)
    }

    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<()> {
        let state = self.lock();
        if state.faults.fail_reads {
            return Err(refused("read"));
        }
        let from = usize::try_from(position).map_err(io::Error::other)?;
        let sectors = from / SECTOR_BYTES..(from + buffer.len()).div_ceil(SECTOR_BYTES);
        if state.inodes[self.inode]
            .lost_sector
            .is_some_and(|lost| sectors.contains(&lost))
        {
            return Err(rustix::io::Errno::IO.into());
        }
        let bytes = state.inodes[self.inode]
            .current
            .get(from..)
            .and_then(|rest| rest.get(..buffer.len()))
            .ok_or(io::ErrorKind::UnexpectedEof)?;
        buffer.copy_from_slice(bytes);
        Ok(())
    }

    fn write_at(&self, position: u64, slices: &[IoSlice<'_>]) -> io::Result<()> {
        let mut state = self.lock();
        let powered = state.change();
        let bytes: Vec<u8> = slices
            .iter()
            .flat_map(|slice| slice.iter().copied())
            .collect();
        let from = usize::try_from(position).map_err(io::Error::other)?;
        let grown = (from + bytes.len()).saturating_sub(state.inodes[self.inode].current.len());
        // Overwriting existing bytes needs no space, so it succeeds on a full disk.
        let full = grown > 0
            && state
                .faults
                .capacity_bytes
                .is_some_and(|capacity| state.used_bytes() + grown as u64 > capacity);
        let failed = powered.is_err() || full || state.faults.fail_writes;
        // Simulate a partial write: a failed write stores the first half of its bytes.
        let count = if failed { bytes.len() / 2 } else { bytes.len() };
        let Inode {
            current, forgotten, ..
        } = &mut state.inodes[self.inode];
        let written = from / SECTOR_BYTES..(from + count).div_ceil(SECTOR_BYTES);
        forgotten.retain(|sector| !written.contains(sector));
        if current.len() < from + count {
            current.resize(from + count, 0);
        }
        current[from..from + count].copy_from_slice(&bytes[..count]);
        powered?;
        if full {
            return Err(io::ErrorKind::StorageFull.into());
        }
        if failed {
            return Err(refused("write"));
        }
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let mut state = self.lock();
        state.change()?;
        if state.faults.fail_set_len {
            return Err(refused("set_len"));
        }
        let len = usize::try_from(len).map_err(io::Error::other)?;
        state.inodes[self.inode].current.resize(len, 0);
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut state = self.lock();
        state.change()?;
        let fails = state.faults.fail_syncs;
        let inode = &mut state.inodes[self.inode];
        if fails {
            let mut durable = inode.durable.chunks(SECTOR_BYTES);
            let sectors = inode.current.chunks(SECTOR_BYTES).enumerate();
            let dirty = sectors.filter(|(_, sector)| durable.next() != Some(sector));
            inode.forgotten.extend(dirty.map(|(number, _)| number));
            return Err(refused("sync"));
        }
        let mut before = std::mem::replace(&mut inode.durable, inode.current.clone());
        before.resize(inode.durable.len(), 0);
        for from in inode.forgotten.iter().map(|sector| sector * SECTOR_BYTES) {
            let range = from.min(before.len())..(from + SECTOR_BYTES).min(before.len());
            inode.durable[range.clone()].copy_from_slice(&before[range]);
        }
        Ok(())
    }

    fn map(&self, _: u64) -> Option<Mapping> {
        None
    }
}
