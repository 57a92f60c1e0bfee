//! The broker's data plane: everything between the bytes of a connection and the logs.
//!
//! - [`partition`] gives a log its role as leader or follower, and [`partition_table`] finds partitions by name or id.
//!   [`placement`] chooses their log directories, and [`log_cleaner`] schedules their compaction.
//! - [`session`] is the state machine of one connection: frames in, responses out in request order.
//! - [`data_plane`] serves Produce and Fetch for all sessions, and passes other requests on to the control plane.
//! - [`replication`] fetches from leaders on behalf of follower partitions.
//! - [`expressions`] matches topic names against the regular expressions of subscriptions.
//!
//! The crate has no sockets (`ottla-io` drives it), reads no clock (`now_ms` is an argument), and accesses files only
//! through [`ottla_log::fs::LogFs`].

pub mod data_plane;
pub mod expressions;
pub mod log_cleaner;
pub mod partition;
pub mod partition_table;
pub mod placement;
pub mod replication;
pub mod scrub;
pub mod session;
