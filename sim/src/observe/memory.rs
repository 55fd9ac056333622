//! The sizes of a node's structures that grow with its work.

use super::{Logs, NodeView};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryView {
    /// Changes of the metadata that are kept for tasks that have not seen them.
    pub kept_changes: usize,
    pub tail_cache_bytes: u64,
    /// The node's `tail.cache.bytes`.
    pub tail_cache_bytes_max: u64,
}

impl NodeView {
    /// Reads the present sizes. A view without a process has none.
    pub fn memory(&self) -> MemoryView {
        let Logs::Live(node, _) = &self.logs else { return MemoryView::default() };
        let memory = node.memory();
        MemoryView {
            kept_changes: memory.kept_changes,
            tail_cache_bytes: memory.tail_cache_bytes,
            tail_cache_bytes_max: memory.tail_cache_bytes_max,
        }
    }
}
