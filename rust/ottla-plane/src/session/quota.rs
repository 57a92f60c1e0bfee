//! The quotas that apply to one connection. The data plane keeps their meters.

/// Identifies a quota, which several clients may share. Python assigns ids from 1; 0 means no quota.
pub type QuotaId = u32;

/// The quotas that a connection's requests are charged to.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Charged {
    /// The generation of the quota configuration from which the quota ids below were taken.
    pub generation: u64,
    pub produced: QuotaId,
    pub fetched: QuotaId,
    /// The request-time quota. Its meter counts µs instead of bytes.
    pub time: QuotaId,
    /// I/O thread time in µs that is not charged yet. It is charged with the next Produce or Fetch request.
    pub worked_us: usize,
}
