//! Tuning of how the C library's allocator returns freed memory.

/// Free memory at the top of the heap above which it is returned to the system. It exceeds what the receive and write
/// paths allocate and free many times per second.
#[cfg(target_env = "gnu")]
const KEPT_BYTES_MAX: libc::c_int = 16 << 20;
/// Allocations of at least this size use `mmap` and are unmapped when freed, so that they do not keep the heap large.
#[cfg(target_env = "gnu")]
const MAPPED_BYTES_MIN: libc::c_int = 4 << 20;

/// Makes glibc retain freed memory. Returns whether the settings were applied.
///
/// By default glibc trims the heap once its free top exceeds twice the largest buffer freed so far. The kernel then has
/// to zero the pages of nearly every receive buffer again.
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
