//! Faults of disks that only conditions inject: bad sectors and missing volumes.

use super::Injector;
use super::targets::name;
use crate::device::BadSectors;
use crate::faults::FaultKind;
use crate::faults::links::FaultId;
use crate::world::World;
use std::io;
use std::path::{Path, PathBuf};
use strandline_storage::disk::{Disk, SimDisk};

/// Place of a volume's files while it is not mounted.
const UNMOUNTED: &str = "/unmounted";

/// A volume that is not mounted.
#[derive(Debug)]
pub struct MissingVolume {
    pub node: u64,
    pub mount_point: &'static Path,
    fault: FaultId,
    /// Number of times that the machine's disk had been replaced before.
    wipes: u64,
}

impl MissingVolume {
    /// Whether the machine has got an empty disk since, so that there is nothing to mount.
    pub fn is_gone(&self, world: &World) -> bool {
        world.node(self.node).machine().disk.counters().wipes != self.wipes
    }
}

impl Injector {
    /// The node whose data faults may destroy.
    pub fn expendable_node(&self) -> u64 {
        self.victim
    }

    /// Makes the pages with these bytes unreadable until they are overwritten.
    pub fn spoil_sectors(&mut self, world: &mut World, id: u64, places: &[(PathBuf, u64)]) {
        world.node(id).machine().device.set_bad_sectors(BadSectors::Lasting);
        world.damage(id, |disk| {
            for (path, offset) in places {
                disk.make_unreadable(path, *offset, None).expect("the file has this byte");
            }
        });
        let places: Vec<String> =
            places.iter().map(|(path, at)| format!("{}@{at}", path.display())).collect();
        let fault = self.begin();
        let details = format!("{}: {}", name(id), places.join(" "));
        self.fault_log.record(world, fault, FaultKind::BadSector, &details);
    }

    /// Leaves an empty directory in the place of a volume of a dead node.
    pub fn unmount(&mut self, world: &World, id: u64, mount_point: &'static Path) -> MissingVolume {
        let disk = &world.node(id).machine().disk;
        let unmounted = disk.rename(mount_point, Path::new(UNMOUNTED));
        unmounted
            .and_then(|()| disk.create_dir_all(mount_point))
            .and_then(|()| sync_names(disk, mount_point))
            .expect("no fault hits the directories of a dead node");
        let fault = self.begin();
        let details = format!("{}: {}", name(id), mount_point.display());
        self.fault_log.record(world, fault, FaultKind::MissingVolume, &details);
        MissingVolume { node: id, mount_point, fault, wipes: disk.counters().wipes }
    }

    /// Mounts the volume of a dead node again. That hides what the node has written below the mount point.
    pub fn mount(&mut self, world: &World, volume: &MissingVolume) {
        let disk = &world.node(volume.node).machine().disk;
        if !volume.is_gone(world) {
            disk.remove_dir_all(volume.mount_point)
                .and_then(|()| disk.rename(Path::new(UNMOUNTED), volume.mount_point))
                .and_then(|()| sync_names(disk, volume.mount_point))
                .expect("no fault hits the directories of a dead node");
        }
        self.fault_log.record_end(world, volume.fault);
    }
}

/// Keeps a power loss from undoing half of the move of a volume.
fn sync_names(disk: &SimDisk, mount_point: &Path) -> io::Result<()> {
    mount_point.ancestors().skip(1).try_for_each(|directory| disk.sync_dir(directory))
}
