//! The options that decide when mimalloc returns freed memory to the system.

use mimalloc::sys::{mi_option_allow_thp, mi_option_arena_purge_mult, mi_option_purge_delay};
use std::ffi::c_long;

/// Disables transparent huge pages. An idle node touches a little of many 2 MiB pages, which kept 87 MB
/// resident where 30 MB were used.
pub fn use_small_pages() {
    // By default, mimalloc returns only whole huge pages to the system, and only after four seconds.
    mimalloc::option_set(mi_option_allow_thp, 0);
    mimalloc::option_set(mi_option_arena_purge_mult, 1);
    #[cfg(target_os = "linux")]
    // SAFETY: a plain system call without pointers. If the kernel does not know it, more memory is used.
    unsafe {
        libc::prctl(libc::PR_SET_THP_DISABLE, 1, 0, 0, 0);
    }
}

/// Makes mimalloc return freed memory at once, until this value is dropped.
///
/// mimalloc keeps freed memory for a second and uses it again. If a few long-lived values move into a freed buffer, up to
/// 512 KiB of it stay resident for each of them. Recovery frees many buffers while it creates such values, so a node would
/// keep an amount that depends on its data at the start. Under load the delay is needed, because it saves page faults.
pub struct ImmediatePurge {
    previous_delay_ms: c_long,
}

impl ImmediatePurge {
    pub fn begin() -> Self {
        let previous_delay_ms = mimalloc::option_get(mi_option_purge_delay);
        mimalloc::option_set(mi_option_purge_delay, 0);
        Self { previous_delay_ms }
    }
}

impl Drop for ImmediatePurge {
    fn drop(&mut self) {
        mimalloc::option_set(mi_option_purge_delay, self.previous_delay_ms);
    }
}
