//! A load generator: the members of a group join at once, and the program prints how long the rebalance took.
//!
//! One lightweight process sends the same requests as real consumers, in the same order, so the result measures the
//! broker and not its clients. An idle member sends its next heartbeat after 20 ms. Real consumers wait for seconds,
//! which would dominate the rebalance time.
//!
//! `cargo run --release -p ottla-io --example members -- classic|KIP-848 PORT GROUP TOPIC MEMBERS PARTITIONS`
//!
//! Prints JSON: `seconds` from the first request until the group is stable, and `members`, each with its id and its
//! epoch (a generation in the classic protocol).
#![allow(clippy::print_stdout, reason = "a program that measures brokers")]

mod classic;
mod consumer;
mod lead;
mod wire;

use std::env;
use std::io;

use classic::ClassicMember;
use consumer::ConsumerMember;
use lead::lead;

/// What a member does next.
#[derive(Debug, PartialEq, Eq)]
pub enum Wish {
    /// Send this frame.
    Ask(Vec<u8>),
    /// Wait a moment, and then send the next heartbeat.
    Wait,
}

/// The protocol logic of a group member. It does no I/O.
pub trait Member {
    /// Returns the member's first request.
    fn enter(&mut self) -> Vec<u8>;
    /// Returns the next heartbeat request.
    fn beat(&mut self) -> Vec<u8>;
    /// Handles the response to the last request, given without the length prefix. Fails if it is unexpected.
    fn take(&mut self, answer: &[u8]) -> Result<Wish, String>;
    /// Returns the member id.
    fn id(&self) -> &str;
    /// Returns the generation or member epoch of the current assignment.
    fn epoch(&self) -> Option<i32>;
    /// Returns whether all members have their final assignment. Fails if the state is invalid.
    fn are_settled(members: &[Self], partitions: usize) -> Result<bool, String>
    where
        Self: Sized;
}

fn main() -> io::Result<()> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let [protocol, port, group, topic, count, partitions] = arguments.as_slice() else {
        return Err(io::Error::other("classic|KIP-848 PORT GROUP TOPIC MEMBERS PARTITIONS"));
    };
    let number = |text: &String| {
        text.parse()
            .map_err(|_| io::Error::other(format!("{text} is no number")))
    };
    let (port, count, partitions) = (number(port)?, number(count)?, number(partitions)?);
    let port = u16::try_from(port).map_err(io::Error::other)?;
    match protocol.as_str() {
        "classic" => run(
            port,
            (0..count).map(|_| ClassicMember::new(group, topic)).collect(),
            partitions,
        ),
        "KIP-848" => run(
            port,
            (0..count).map(|i| ConsumerMember::new(group, topic, i)).collect(),
            partitions,
        ),
        _ => Err(io::Error::other(format!("there is no protocol {protocol}"))),
    }
}

fn run<M: Member>(port: u16, mut members: Vec<M>, partitions: usize) -> io::Result<()> {
    let seconds = lead(port, &mut members, partitions)?.as_secs_f64();
    let listed: Vec<String> = members
        .iter()
        .map(|m| format!(r#"["{}", {}]"#, m.id(), m.epoch().unwrap_or(-1)))
        .collect();
    println!(r#"{{"seconds": {seconds:.6}, "members": [{}]}}"#, listed.join(", "));
    Ok(())
}
