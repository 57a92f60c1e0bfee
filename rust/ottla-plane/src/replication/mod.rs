//! Following a leader: one fetcher for all partitions that are followed there. Bytes in, bytes out.
//!
//! Who has the connection sends what `Fetcher::next_request` returns, hands the response to `on_response`, and asks again. The
//! fetcher appends to the partitions itself, and cuts what their leader does not have.

mod fetcher;
mod throttle;
mod wire;

pub use fetcher::{Fetcher, FetcherOptions};
pub use throttle::Throttle;
