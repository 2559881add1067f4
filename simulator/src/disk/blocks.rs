//! Finds and damages the blocks of an IPFS node in its files, without help from the node.

use std::path::{Component, Path};

use ipfs_cluster_protocol::content::Block;
use memchr::memmem;
use serde::{Deserialize, Serialize};

use super::{SimDisk, Store};
use crate::world::{Micros, Rng};

/// Directories that contain the blocks of an IPFS node.
const DIRECTORIES: [&str; 2] = ["packs", "blocks"];
/// Size of the damaged areas.
const AREA_BYTES: usize = 512;
/// Probability that an area is damaged.
const DAMAGED_PPM: u64 = 150_000;

/// Damage to the files that contain the blocks of an IPFS node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum BlockDamage {
    /// Parts of the files have other content.
    Corrupt,
    /// The files end early.
    CutOff,
}

fn contains_blocks(path: &Path) -> bool {
    let is_one_of = |part: Component<'_>| DIRECTORIES.iter().any(|dir| part.as_os_str() == *dir);
    path.components().any(is_one_of)
}

impl Store {
    /// Flips a bit in some files of the index and in some manifests.
    pub(super) fn damage_caches(&mut self) {
        let is_cache = |path: &Path| {
            ["ipfs/index/", "ipfs/manifest-"]
                .iter()
                .any(|name| path.to_string_lossy().contains(name))
        };
        for (_, number) in self.names.paths().filter(|(path, _)| is_cache(path)) {
            if let Some(inode) = self.inodes.get_mut(&number)
                && self.rng.chance_ppm(DAMAGED_PPM)
            {
                let at = self.rng.in_range(0, inode.len()) as usize;
                inode
                    .replace(|content| content.get_mut(at).into_iter().for_each(|byte| *byte ^= 1));
            }
        }
    }

    fn block_files(&self) -> Vec<u64> {
        let files = self.names.paths();
        let files = files.filter(|(path, _)| contains_blocks(path));
        files.map(|(_, number)| number).collect()
    }
}

impl SimDisk {
    /// Returns whether the durable files contain all of these blocks. Removed blocks may still be
    /// present.
    #[must_use]
    pub fn has_blocks(&self, blocks: &[Block], now: Micros) -> bool {
        let mut store = self.store();
        // A compaction that has run ahead has removed its old pack, and not synced the new one yet.
        let files = store
            .names
            .files_at(now)
            .filter(|(path, _)| contains_blocks(path));
        let files: Vec<u64> = files.map(|(_, number)| number).collect();
        blocks.iter().all(|block| {
            let finder = memmem::Finder::new(&block.data);
            files.iter().any(|number| {
                let inode = store.inodes.get_mut(number);
                inode.is_some_and(|inode| finder.find(inode.durable(now)).is_some())
            })
        })
    }

    /// Flips one bit wherever the files contain these bytes. A running node does not notice.
    pub(crate) fn flip_bit(&self, bytes: &[u8]) {
        let mut store = self.store();
        let bits = bytes.len() as u64 * 8;
        let bit = usize::try_from(store.rng.in_range(1, bits) - 1).unwrap_or(0);
        let finder = memmem::Finder::new(bytes);
        for number in store.block_files() {
            if let Some(inode) = store.inodes.get_mut(&number) {
                inode.edit(|content| {
                    for start in finder.find_iter(content).collect::<Vec<_>>() {
                        if let Some(byte) = content.get_mut(start + bit / 8) {
                            *byte ^= 1 << (bit % 8);
                        }
                    }
                });
            }
        }
    }

    /// Damages the files with blocks. Requires [`fence`](Self::fence).
    pub fn damage_blocks(&self, damage: BlockDamage) {
        let mut store = self.store();
        let files = store.block_files();
        let Store { rng, inodes, .. } = &mut *store;
        for number in files {
            if let Some(inode) = inodes.get_mut(&number) {
                inode.replace(|content| match damage {
                    BlockDamage::Corrupt => corrupt(content, rng),
                    BlockDamage::CutOff => {
                        let kept = rng.in_range(0, content.len() as u64);
                        content.truncate(usize::try_from(kept).unwrap_or(0));
                    }
                });
            }
        }
    }
}

fn corrupt(content: &mut [u8], rng: &mut Rng) {
    for area in content.chunks_mut(AREA_BYTES) {
        if rng.chance_ppm(DAMAGED_PPM) {
            area.iter_mut().for_each(|byte| *byte ^= 0x55);
        }
    }
}

#[cfg(test)]
mod tests {
    use ipfs_cluster_runtime::env::{Disk as _, OpenMode};

    use super::*;
    use crate::workload;

    fn disk_with(path: &str, blocks: &[Block], synced: bool) -> SimDisk {
        let disk = SimDisk::new(1, 1);
        let files = disk.files();
        let path = Path::new(path);
        files.create_dir_all(path.parent().unwrap()).unwrap();
        let file = files.open(path, OpenMode::Create).unwrap();
        for block in blocks {
            file.write_at(file.len().unwrap(), &block.data).unwrap();
        }
        if synced {
            file.sync().unwrap();
        }
        disk
    }

    #[test]
    fn only_synced_blocks_are_found() {
        let blocks = workload::blocks(1_000_000);
        let has = |path, synced| disk_with(path, &blocks, synced).has_blocks(&blocks, 1);
        assert!(has("/ipfs/packs/0/00000001", true));
        assert!(!has("/ipfs/packs/0/00000001", false));
        assert!(!has("/ipfs/corrupt/block", true));
        let others = workload::blocks(1_000_001);
        assert!(!disk_with("/packs/1", &blocks, true).has_blocks(&others, 1));
    }

    #[test]
    fn flipped_bit_damages_only_its_block() {
        let blocks = workload::blocks(1_000_000);
        let disk = disk_with(
            "/ipfs/packs/0/00000001",
            &[&blocks[..], &blocks].concat(),
            true,
        );
        disk.flip_bit(&blocks[0].data);
        assert!(!disk.has_blocks(&blocks[..1], 1));
        assert!(disk.has_blocks(&blocks[1..], 1));
    }

    #[test]
    fn damaged_blocks_are_not_found() {
        let blocks: Vec<Block> = (1_000_000..1_000_050).flat_map(workload::blocks).collect();
        for damage in [BlockDamage::Corrupt, BlockDamage::CutOff] {
            let disk = disk_with("/ipfs/packs/0/00000001", &blocks, true);
            disk.damage_blocks(damage);
            let intact = blocks
                .iter()
                .filter(|b| disk.has_blocks(&[(*b).clone()], 1));
            let intact = intact.count();
            assert!((1..blocks.len()).contains(&intact), "{damage:?}: {intact}");
        }
    }
}
