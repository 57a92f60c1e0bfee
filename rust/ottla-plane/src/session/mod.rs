//! The sans-I/O state machine of one connection. It takes request frames, and outputs the responses in request order as
//! buffers and file ranges.

pub mod admission;
pub mod cached_response;
pub mod fetch;
pub mod fetch_session;
pub mod frame;
pub mod header;
pub mod offset_commit;
pub mod output;
pub mod pipeline;
pub mod produce;
pub mod quota;
pub mod waiting;
