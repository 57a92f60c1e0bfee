//! Sans-I/O replication from leaders. One fetcher replicates all partitions that have the same leader.
//!
//! The runtime that owns the connection sends what `Fetcher::next_request` returns, passes the response to
//! `on_response`, and repeats. The fetcher itself appends to the partitions and truncates diverging records.

mod fetcher;
mod throttle;
mod wire;

pub use fetcher::{Fetcher, FetcherOptions};
pub use throttle::Throttle;
