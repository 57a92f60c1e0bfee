//! The sans-I/O state machine of one connection: frames in, ordered response slots, buffers and file ranges out.

pub mod admission;
pub mod cached_response;
pub mod fetch;
pub mod fetch_session;
pub mod frame;
pub mod header;
pub mod output;
pub mod pipeline;
pub mod produce;
pub mod quota;
pub mod waiting;
