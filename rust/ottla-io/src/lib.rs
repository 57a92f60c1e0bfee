//! The broker's event loop. It serves all Kafka protocol sockets on threads that never hold Python's GIL.
//!
//! ```text
//!   clients ──► I/O thread: accept, receive, Produce, Fetch, send ──► queue ──► control plane: all other requests
//!                   ▲      ▲                                                       │
//!                   │      └──────────────── inbox: responses ◄────────────────────┘
//!                   └── log directory writers: completed writes are acknowledged
//! ```
//!
//! There are `num.network.threads` I/O threads. Each owns some of the connections (`connections`) and steps its own data
//! plane of `ottla-plane`. The first one also accepts connections (`accepting`) and applies completed writes. A thread's
//! state has a lock, which no other I/O thread takes. The thread releases it between connections, for the control
//! plane's calls. The control plane (Python) puts responses in the threads' inboxes and takes notifications from one
//! queue, with one wakeup for any number of them. Simulations run without threads, and step the same code with their
//! own clocks.
//!
//! [`tls_config`] builds the TLS settings of listeners and of connections between nodes. [`loans`] lets a producer
//! write directly to a socket, and is the only Rust code in the client that does so.

mod accepting;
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
mod request_memory;
mod time_slice;
mod tls;
pub mod tls_config;
mod transfer;
mod transport;
mod wakeup;

pub use connections::Connections;
pub use plane::Plane;
