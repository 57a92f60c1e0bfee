//! The event loop of a broker: all sockets of the protocol, on a thread that never holds Python's GIL.
//!
//! ```text
//!   clients ──► I/O thread: accept, receive, Produce, Fetch, send ──► queue ──► the control plane: all other requests
//!                   ▲      ▲                                                       │
//!                   │      └───────────────── inbox: answers ◄─────────────────────┘
//!                   └── writers of the log directories: what is written is acknowledged
//! ```
//!
//! The thread owns the connections (`connections`) and steps the data plane of `ottla-plane`, both under one lock, which it
//! lets go of between two connections. The control plane (Python) hands answers over in an inbox, and takes what it must
//! know from a queue: one wake-up for however much there is. Without the thread an owner steps the same code with clocks of
//! his own, as simulations do.
//!
//! [`tls_config`] builds the TLS settings of listeners and links. [`loans`] is the client's only socket write in Rust.

pub mod admission;
mod clock;
mod connections;
mod handshakes;
pub mod inbox;
pub mod link;
mod listener;
pub mod loans;
mod plane;
mod prefetch;
pub mod queue;
pub mod replication;
mod time_slice;
mod tls;
pub mod tls_config;
mod transfer;
mod transport;
mod wakeup;

pub use connections::Connections;
pub use plane::Plane;
