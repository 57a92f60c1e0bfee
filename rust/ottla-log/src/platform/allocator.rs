//! Tuning of how the C library's allocator returns freed memory.

/// The allocator returns free memory at the top of the heap to the system once there is more than this much. The limit
/// exceeds the amount that the receive and write paths allocate and free many times per second.
#[cfg(target_env = "gnu")]
const KEPT_BYTES_MAX: libc::c_int = 16 << 20;
/// Allocations of at least this size use `mmap` and are unmapped when freed, so that they do not keep the heap large.
#[cfg(target_env = "gnu")]
const MAPPED_BYTES_MIN: libc::c_int = 4 << 20;

/// Makes glibc retain freed memory. Returns whether the settings were applied.
///
/// By default glibc shrinks the heap once the free memory at its top exceeds twice the largest buffer freed so far. The
/// kernel then has to supply newly zeroed pages for nearly every receive buffer.
pub fn keep_freed_memory() -> bool {
    #[cfg(target_env = "gnu")]
    // SAFETY: both calls only set parameters, under the allocator's own lock.
    return unsafe {
        libc::mallopt(libc::M_TRIM_THRESHOLD, KEPT_BYTES_MAX) == 1
            && libc::mallopt(libc::M_MMAP_THRESHOLD, MAPPED_BYTES_MIN) == 1
    };
    #[cfg(not(target_env = "gnu"))]
    false
}

/// Returns the free pages of all of glibc's heaps to the system, also those between allocations. It locks one heap at a
/// time, for up to some milliseconds.
pub fn release_freed_memory() {
    #[cfg(target_env = "gnu")]
    // SAFETY: the call touches only free memory, under the allocator's own locks.
    unsafe {
        libc::malloc_trim(0);
    }
}
