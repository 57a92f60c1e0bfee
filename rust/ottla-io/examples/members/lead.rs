//! Drives the connections of all members from one thread.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::os::fd::AsRawFd;
use std::time::{Duration, Instant};

use crate::wire::Fields;
use crate::{Member, Wish};

const API_VERSIONS: (i16, i16) = (18, 0);
const BEAT: Duration = Duration::from_millis(20);
const SETTLE_MAX: Duration = Duration::from_secs(60);

/// Joins all members to the group at once. Each member has its own connection, opened before the timing starts.
///
/// Returns the time from the first join request until the group is stable. Fails if a connection closes, a response is
/// unexpected, or the group is not stable within a minute.
pub fn lead<M: Member>(port: u16, members: &mut [M], partitions: usize) -> io::Result<Duration> {
    let mut connections = Vec::new();
    let mut buffer = vec![0; 64 << 10];
    for _ in &*members {
        let mut connection = TcpStream::connect(("127.0.0.1", port))?;
        connection.set_nodelay(true)?;
        // Every client starts with this request. The response proves that the broker has accepted the connection.
        connection.write_all(&Fields::request(API_VERSIONS.0, API_VERSIONS.1).frame())?;
        receive(&mut connection, &mut buffer)?;
        connections.push(connection);
    }
    let mut polled: Vec<libc::pollfd> = connections
        .iter()
        .map(|c| libc::pollfd {
            fd: c.as_raw_fd(),
            events: libc::POLLIN,
            revents: 0,
        })
        .collect();
    // Built in advance, so that the first requests arrive together.
    let first: Vec<Vec<u8>> = members.iter_mut().map(Member::enter).collect();
    // Members that wait to send a heartbeat. All wait equally long, so this FIFO queue is ordered by deadline.
    let mut resting: VecDeque<(Instant, usize)> = VecDeque::new();
    let began = Instant::now();
    for (connection, frame) in connections.iter_mut().zip(first) {
        connection.write_all(&frame)?;
    }
    while !M::are_settled(members, partitions).map_err(io::Error::other)? {
        let now = Instant::now();
        if now - began > SETTLE_MAX {
            return Err(io::Error::other("not settled after a minute"));
        }
        while let Some(&(until, index)) = resting.front()
            && until <= now
        {
            resting.pop_front();
            connections[index].write_all(&members[index].beat())?;
        }
        let wait = resting
            .front()
            .map_or(SETTLE_MAX, |(until, _)| until.saturating_duration_since(now));
        wait_for_answers(&mut polled, wait)?;
        for (index, _) in polled.iter().enumerate().filter(|(_, polled)| polled.revents != 0) {
            let answer = receive(&mut connections[index], &mut buffer)?;
            match members[index].take(answer).map_err(io::Error::other)? {
                Wish::Ask(frame) => connections[index].write_all(&frame)?,
                Wish::Wait => resting.push_back((Instant::now() + BEAT, index)),
            }
        }
    }
    Ok(began.elapsed())
}

fn wait_for_answers(polled: &mut [libc::pollfd], wait: Duration) -> io::Result<()> {
    // Round up, so that the wait does not end before the deadline.
    let wait_ms = wait.as_micros().div_ceil(1000) as i32;
    // SAFETY: the pointer and the count are those of one slice, which outlives the call.
    if unsafe { libc::poll(polled.as_mut_ptr(), polled.len() as libc::nfds_t, wait_ms) } < 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(())
}

/// Reads one response and returns it without the length prefix. At most one request is in flight.
fn receive<'a>(connection: &mut TcpStream, buffer: &'a mut Vec<u8>) -> io::Result<&'a [u8]> {
    let mut count = 0;
    loop {
        let received = connection.read(&mut buffer[count..])?;
        if received == 0 {
            return Err(io::Error::other("the broker closed the connection"));
        }
        count += received;
        if let Some(length) = buffer[..count].first_chunk::<4>() {
            let end = 4 + i32::from_be_bytes(*length) as usize;
            if count == end {
                return Ok(&buffer[4..end]);
            }
            buffer.resize(end.max(buffer.len()), 0);
        }
    }
}
