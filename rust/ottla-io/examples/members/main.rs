//! Members of a group that join at once, as a load for brokers: prints how long it took until all were settled.
//!
//! They send the requests that real consumers send, in the same order, from one light process: what is measured is the
//! broker, not its clients. A member that has nothing to say sends its next heartbeat after 20 ms; real ones wait for
//! seconds, and that would be all that there is to see of a rebalance.
//!
//! `cargo run --release -p ottla-io --example members -- classic|KIP-848 PORT GROUP TOPIC MEMBERS PARTITIONS`
//!
//! Prints JSON: `seconds` from the first request until all were settled, and `members`, each with its id and its epoch (a
//! generation in the classic protocol).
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

/// A member, without I/O.
pub trait Member {
    /// What it asks for first.
    fn enter(&mut self) -> Vec<u8>;
    /// It has waited, and says that it is there.
    fn beat(&mut self) -> Vec<u8>;
    /// Takes the answer to its last request, without its length. Errors: an answer that has no place here.
    fn take(&mut self, answer: &[u8]) -> Result<Wish, String>;
    /// Its member id.
    fn id(&self) -> &str;
    /// The generation, or the member's epoch, in which it has its assignment.
    fn epoch(&self) -> Option<i32>;
    /// Whether all have what they are to have in the end. Errors: they never may have that.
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
