//! The broker's event loop. It serves all Kafka protocol sockets on a thread that never holds Python's GIL.
//!
//! ```text
//!   clients ──► I/O thread: accept, receive, Produce, Fetch, send ──► queue ──► control plane: all other requests
//!                   ▲      ▲                                                       │
//!                   │      └──────────────── inbox: responses ◄────────────────────┘
//!                   └── log directory writers: completed writes are acknowledged
//! ```
//!
//! The thread owns the connections (`connections`) and steps the data plane of `ottla-plane`. One lock protects both,
//! and the thread releases it between connections. The control plane (Python) puts responses in an inbox and takes
//! notifications from a queue, with one wakeup for any number of them. Simulations run without the thread, and step the
//! same code with their own clocks.
//!
//! [`tls_config`] builds the TLS settings of listeners and of connections between nodes. [`loans`] lets a producer
//! write directly to a socket, and is the only Rust code in the client that does so.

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
