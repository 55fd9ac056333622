//! Space for new replicas: how much room each disk has, and how large the partitions are.
//!
//! A copy is planned only where it fits. Otherwise the loss of one broker would fill the disks of all others, and a
//! cluster that had only lacked replicas would refuse every write.
//!
//! Cordoned brokers and unhealthy disks get no replicas, and others only what leaves `disk.reserved.bytes` and the
//! headroom of leaders free. A copy whose target is down for a minute goes to another broker. A slow disk keeps the
//! copies that have started, because often the copying makes it slow. Reassignments to a nearly full disk are refused
//! until it is healthy.

use super::ranking::target_replicas;
use std::collections::BTreeMap;
use strandline_metadata::Image;
use strandline_record::{BrokerId, TopicPartition};

/// Room on disks, and sizes of partitions. Unknown values limit nothing: brokers of earlier releases do not report
/// it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Space {
    /// Bytes that more replicas may take up on each broker.
    room: BTreeMap<BrokerId, u64>,
    /// Bytes of one replica.
    sizes: BTreeMap<TopicPartition, u64>,
}

impl Space {
    /// Takes the room that disks have now (`DiskMonitor::room_bytes`) and the sizes of single logs. The bytes that
    /// new replicas still have to copy are subtracted; `moving` names the partitions that may have any.
    pub fn new(
        image: &Image,
        mut room: BTreeMap<BrokerId, u64>,
        logs: &BTreeMap<(TopicPartition, BrokerId), u64>,
        moving: impl IntoIterator<Item = TopicPartition>,
    ) -> Self {
        let mut sizes = BTreeMap::<TopicPartition, u64>::new();
        for (&(tp, _), &bytes) in logs {
            let size = sizes.entry(tp).or_default();
            *size = (*size).max(bytes);
        }
        for tp in moving {
            let Some(partition) = image.partition(tp) else { continue };
            let coming = target_replicas(partition).iter().filter(|id| !partition.replicas.contains(id));
            for id in coming.copied().chain(image.new_replicas(tp)) {
                let copied = logs.get(&(tp, id)).copied().unwrap_or(0);
                let lacks = sizes.get(&tp).copied().unwrap_or(0).saturating_sub(copied);
                if let Some(room) = room.get_mut(&id) {
                    *room = room.saturating_sub(lacks);
                }
            }
        }
        Space { room, sizes }
    }

    /// Takes the room that disks have now, and the bytes of one replica of each partition.
    pub fn with_sizes(room: BTreeMap<BrokerId, u64>, sizes: BTreeMap<TopicPartition, u64>) -> Self {
        Space { room, sizes }
    }

    /// Bytes of one replica; 0 if unknown.
    pub fn size(&self, tp: TopicPartition) -> u64 {
        self.sizes.get(&tp).copied().unwrap_or(0)
    }

    /// The known sizes, in the order of the partitions.
    pub(super) fn sizes(&self) -> impl Iterator<Item = (TopicPartition, u64)> + '_ {
        self.sizes.iter().map(|(tp, bytes)| (*tp, *bytes))
    }

    /// Bytes that more replicas may take up on this broker; `None` if unknown.
    pub fn room(&self, id: BrokerId) -> Option<u64> {
        self.room.get(&id).copied()
    }

    /// Whether a new replica of this partition fits on the broker's disk.
    pub fn fits(&self, tp: TopicPartition, id: BrokerId) -> bool {
        self.room(id).is_none_or(|room| self.size(tp) <= room)
    }

    /// Counts a planned replica.
    pub(super) fn take(&mut self, tp: TopicPartition, id: BrokerId) {
        let size = self.size(tp);
        if let Some(room) = self.room.get_mut(&id) {
            *room = room.saturating_sub(size);
        }
    }
}

/// Time after which the size of a log is asked for again.
pub(super) const FRESH_MS: u64 = 30_000;
/// Time after which a partition whose size nobody reports is copied all the same: brokers of earlier releases report
/// none.
const TIMEOUT_MS: u64 = 5_000;
/// Most partitions about which one broker is asked at a time.
const ASKED_AT_ONCE: usize = 500;

/// Sizes of logs, as brokers report them to the controller.
#[derive(Clone, Debug, Default)]
pub(super) struct LogSizes {
    logs: BTreeMap<(TopicPartition, BrokerId), u64>,
    asked: BTreeMap<TopicPartition, SizeRequest>,
}

/// The state of the requests about one partition.
#[derive(Clone, Debug, Default)]
struct SizeRequest {
    /// Time at which the last response arrived, or reached the plan that waited for it.
    arrived_ms: Option<u64>,
    /// Time since which a plan has waited for the next response.
    awaited_since_ms: Option<u64>,
}

impl SizeRequest {
    fn is_fresh(&self, now_ms: u64) -> bool {
        self.arrived_ms.is_some_and(|arrived_ms| now_ms < arrived_ms + FRESH_MS)
    }
}

impl LogSizes {
    /// Takes in a broker's response.
    pub fn reported(&mut self, id: BrokerId, sizes: &[(TopicPartition, u64)], now_ms: u64) {
        for &(tp, bytes) in sizes {
            // A response may arrive after the partition has been forgotten.
            if let Some(request) = self.asked.get_mut(&tp) {
                request.arrived_ms = Some(now_ms);
                self.logs.insert((tp, id), bytes);
            }
        }
    }

    /// Whether a plan may count on the size of this partition. If not, it is noted as asked for.
    pub fn is_known(&mut self, tp: TopicPartition, now_ms: u64) -> bool {
        let request = self.asked.entry(tp).or_default();
        if request.awaited_since_ms.is_some() && request.arrived_ms >= request.awaited_since_ms {
            // The awaited response is used however late the next plan comes. Otherwise a slow controller would only ask.
            *request = SizeRequest { arrived_ms: Some(now_ms), awaited_since_ms: None };
        }
        if request.is_fresh(now_ms) {
            return true;
        }
        // With an old size, the bytes that a copy has written since would be taken off the disk's room twice. So it is
        // used only if the brokers have had time to respond.
        let since_ms = *request.awaited_since_ms.get_or_insert(now_ms);
        now_ms >= since_ms + TIMEOUT_MS
    }

    /// Returns the requests that are due: the brokers with the logs of all partitions that were asked for and whose
    /// sizes are missing or old.
    pub fn due_requests(&self, image: &Image, now_ms: u64) -> BTreeMap<BrokerId, Vec<TopicPartition>> {
        let mut requests = BTreeMap::<BrokerId, Vec<TopicPartition>>::new();
        for (&tp, request) in &self.asked {
            if request.is_fresh(now_ms) {
                continue;
            }
            let Some(partition) = image.partition(tp) else { continue };
            let behind = partition.replicas.iter().copied().filter(|id| !partition.isr.contains(id));
            for id in behind.chain(partition.leader) {
                let asked = requests.entry(id).or_default();
                if asked.len() < ASKED_AT_ONCE {
                    asked.push(tp);
                }
            }
        }
        requests
    }

    /// Forgets partitions for which no plan has asked lately.
    pub fn keep(&mut self, wanted: impl Fn(&TopicPartition) -> bool) {
        self.asked.retain(|tp, _| wanted(tp));
        let asked = &self.asked;
        self.logs.retain(|(tp, _), _| asked.contains_key(tp));
    }

    pub fn logs(&self) -> &BTreeMap<(TopicPartition, BrokerId), u64> {
        &self.logs
    }
}
