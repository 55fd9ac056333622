//! Fault injection: kinds of faults, the plan of a run ([`plan`]), their injection ([`inject`]) and the
//! record of what took effect ([`fault_log`]).
//!
//! Faults within the declared tolerance may cost time, and faults beyond it may cost availability, but
//! neither may produce a wrong result. Most explorations [`damage`] files at any time, and the oracle knows
//! which good [copies](crate::copies) are left. A disk is wiped only while every partition has all its replicas in sync.
//!
//! To add a kind, inject it in `carry_out`, and give it a colour in `sim/runner/src/timeline/lanes.js`. It must end
//! when everything heals, and count only when it takes effect. If it is listed in `ASIDE` of `plan.rs`, it does not
//! change which other faults existing seeds draw. `FaultKind` is public and exhaustive, so a new kind breaks the API.
//! Reports therefore count stale names and a missing listener as `deaf node`, a snapshot of a disk as `older copy`, and
//! all other damage as `bit rot`.

pub mod bucket;
pub mod damage;
pub mod fault_log;
pub mod inject;
pub mod links;
pub mod plan;

use std::collections::BTreeMap;
use std::fmt;

macro_rules! kinds {
    ($($(#[doc = $doc:literal])+ $kind:ident = $name:literal,)+) => {
        /// Kind of a fault, as reports count it.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum FaultKind {
            $($(#[doc = $doc])+ $kind,)+
        }

        impl FaultKind {
            pub const ALL: &[FaultKind] = &[$(FaultKind::$kind,)+];

            /// Name in reports and in `--json`.
            pub fn name(self) -> &'static str {
                match self {
                    $(FaultKind::$kind => $name,)+
                }
            }
        }
    };
}

kinds! {
    /// A node's process dies. The machine keeps everything that the process wrote.
    Crash = "crash",
    /// A machine loses power, now or during a disk operation. Unsynced data is lost, kept or torn, page
    /// by page.
    PowerLoss = "power loss",
    /// A crash or power loss in the middle of a chosen disk operation.
    CrashPoint = "crash point",
    /// A process is suspended while time passes, as by SIGSTOP. It sends, receives and writes nothing.
    Pause = "pause",
    /// Two sets of hosts cannot reach each other.
    Partition = "partition",
    /// One set of hosts cannot reach another, but hears it.
    OneWayPartition = "one-way partition",
    /// Nobody can connect to a node, which still opens connections itself.
    DeafNode = "deaf node",
    /// Retransmission makes up for losses, so requests arrive after their sender has given up.
    RecoveringConnections = "recovering connections",
    /// Single messages are lost, each together with its connection.
    Loss = "loss",
    /// Each message of one host is delayed by a random time.
    Delay = "delay",
    /// All messages between two hosts are slow.
    SlowLink = "slow link",
    /// Messages that a host sent on its open connections arrive late, after messages on new connections.
    LateConnections = "late connections",
    /// A disk is a hundred times slower.
    SlowDisk = "slow disk",
    /// Every read from a disk is slow, as if nothing were cached.
    SlowReads = "slow reads",
    /// Reads of some pages fail with EIO a few times, as while the connection to a disk is interrupted.
    ReadError = "read error",
    /// A write fails with EIO.
    WriteError = "write error",
    /// An fsync fails with EIO, and the kernel still marks the pages clean.
    FsyncError = "fsync error",
    /// A disk has no space left for a while.
    DiskFull = "disk full",
    /// Bits flip in stored files. Explorations also count files that are zeroed, shortened, deleted or lose writes.
    BitRot = "bit rot",
    /// A machine comes back with an empty disk.
    WipedDisk = "wiped disk",
    /// A sector of a disk cannot be read until it is overwritten.
    BadSector = "bad sector",
    /// A node starts while a volume of its data directory is not mounted.
    MissingVolume = "missing volume",
    /// A disk has room for only some of the copies that the cluster wants.
    SmallDisk = "small disk",
    /// A machine comes back with an older copy of its data directory.
    OlderCopy = "older copy",
    /// A node starts with a wall clock that is hours to decades wrong.
    WrongClock = "wrong clock at start",
    /// A wall clock jumps by up to an hour, forward or back.
    ClockJump = "clock jump",
    /// A wall clock runs up to 10 % too fast or too slow.
    ClockDrift = "clock drift",
    /// During a network partition a partition's replicas are reassigned, or a node is removed and joins again
    /// with an empty disk.
    Membership = "membership change under partition",
    /// An operator keeps replicas or leaders away from a node, balances the load, or changes the number of
    /// replicas.
    Operation = "operation",
    /// All nodes are stopped cleanly and restarted, one after another.
    RollingRestart = "rolling restart",
    /// A node is upgraded to another release, or rolled back.
    OtherRelease = "other release",
    /// A replica restarts while the other replicas of its partition are down.
    RestartAlone = "restart alone",
    /// A backup ends with success.
    Backup = "backup",
    /// A restore into a new cluster ends, in any way.
    Restore = "restore",
    /// A client's process dies and is restarted.
    ClientCrash = "client crash",
    /// A client and the nodes cannot reach each other for a while.
    ClientCut = "client cut off",
    /// The bucket does not respond to one node, or to any.
    BucketOutage = "bucket outage",
    /// Requests to the bucket are slow or fail. A write that has failed may still take effect.
    FlakyBucket = "flaky bucket",
    /// The bucket returns flipped bits, or does not find some objects.
    DamagedObjects = "damaged objects",
    /// A node has another bucket than the rest of the cluster.
    WrongBucket = "wrong bucket",
}

impl FaultKind {
    /// Kinds that no plan draws. Only [conditions](crate::conditions) bring them about.
    pub const OF_CONDITIONS: &[FaultKind] = &[
        FaultKind::DeafNode,
        FaultKind::RecoveringConnections,
        FaultKind::WrongClock,
        FaultKind::RestartAlone,
        FaultKind::BadSector,
        FaultKind::MissingVolume,
        FaultKind::SmallDisk,
        FaultKind::OlderCopy,
        FaultKind::OtherRelease,
        FaultKind::Backup,
        FaultKind::Restore,
        FaultKind::BucketOutage,
        FaultKind::FlakyBucket,
        FaultKind::DamagedObjects,
        FaultKind::WrongBucket,
    ];

    /// Whether the fault destroys durable data.
    pub fn destroys(self) -> bool {
        matches!(self, FaultKind::BitRot | FaultKind::WipedDisk | FaultKind::BadSector)
    }

    /// Whether the fault lasts for a while. The others happen in one moment, though their consequences may
    /// last.
    pub fn lasts(self) -> bool {
        use FaultKind::*;
        !matches!(
            self,
            ReadError
                | WriteError
                | FsyncError
                | BitRot
                | BadSector
                | ClockJump
                | Membership
                | Operation
                | Backup
                | Restore
                | SmallDisk
                | OlderCopy
                | OtherRelease
        )
    }
}

impl fmt::Display for FaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Number of faults that took effect, by kind.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FaultCounters(BTreeMap<FaultKind, u64>);

impl FaultCounters {
    pub fn count(&mut self, kind: FaultKind) {
        *self.0.entry(kind).or_default() += 1;
    }

    pub fn of(&self, kind: FaultKind) -> u64 {
        self.0.get(&kind).copied().unwrap_or(0)
    }

    pub fn add(&mut self, other: &FaultCounters) {
        for (kind, count) in &other.0 {
            *self.0.entry(*kind).or_default() += count;
        }
    }

    /// All kinds, including those with count zero.
    pub fn iter(&self) -> impl Iterator<Item = (FaultKind, u64)> + '_ {
        FaultKind::ALL.iter().map(|kind| (*kind, self.of(*kind)))
    }
}
