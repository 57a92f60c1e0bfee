//! Log storage in Kafka's file formats: segments, indexes, checkpoints, producer state, recovery, retention and compaction.
//!
//! A [`log_dir::LogDir`] owns one log directory and the threads that write and read it. A [`log::Log`] is the log of one
//! partition; `ottla-plane` adds leadership and replication.
//!
//! The crate decides by no clock (`now_ms` is an argument). All file access goes through [`fs::LogFs`], which has a real
//! implementation ([`real_fs`]) and a simulated one that injects faults ([`sim_fs`]). [`platform`] wraps the system calls
//! that only Linux has.

pub mod anchored_fs;
pub mod cache;
pub mod checkpoint;
pub mod cleaner;
mod completion;
pub mod config;
pub mod corruption;
mod descriptor_retry;
pub mod directories;
pub mod epoch_cache;
pub mod error;
pub mod fs;
pub mod index;
pub mod integrity;
mod inventory;
mod journal;
pub mod lazy_box;
pub mod locking;
pub mod log;
pub mod log_dir;
pub mod manifest;
pub mod meta;
pub mod offset_index;
pub mod platform;
pub mod producer_state;
pub mod readers;
pub mod real_fs;
pub mod recovery;
pub mod remote;
pub mod repair;
mod reserve_file;
pub mod retention;
pub mod salvage;
pub mod segment;
pub mod set_aside;
pub mod sim_fs;
mod temp_files;
pub mod time_index;
pub mod txn_index;
pub mod unreadable;
pub mod verification;
pub mod wakeups;
pub mod walk;
pub mod writer;
