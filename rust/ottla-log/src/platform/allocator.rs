//! Tuning of how memory is obtained from the system and returned to it.

use std::mem::MaybeUninit;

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

/// Initialises a new buffer with zeros. A large one gets huge pages if the system has them, which avoids a page fault
/// for every 4 KiB.
pub fn zero_fill(buffer: &mut [MaybeUninit<u8>]) -> &mut [u8] {
    #[cfg(target_os = "linux")]
    if !super::is_plain() {
        const HUGE_PAGE_BYTES: usize = 2 << 20;
        let skipped = buffer.as_ptr().align_offset(HUGE_PAGE_BYTES);
        let aligned = buffer.get_mut(skipped..).unwrap_or_default();
        let len = aligned.len() / HUGE_PAGE_BYTES * HUGE_PAGE_BYTES;
        if len > HUGE_PAGE_BYTES {
            // SAFETY: the range is inside the buffer, and this advice does not change its content. It may be ignored.
            unsafe { libc::madvise(aligned.as_mut_ptr().cast(), len, libc::MADV_HUGEPAGE) };
        }
    }
    buffer.fill(MaybeUninit::new(0));
    // SAFETY: every byte has just been initialised.
    unsafe { std::slice::from_raw_parts_mut(buffer.as_mut_ptr().cast(), buffer.len()) }
}
