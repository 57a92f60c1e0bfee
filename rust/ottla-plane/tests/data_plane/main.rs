//! Black-box tests of the data plane on a simulated disk: request bytes in, response bytes out.
#![allow(missing_docs)]

mod attacks;
mod cold;
mod faults;
mod fetching;
mod input;
mod permissions;
mod producing;
mod quiet;
mod storms;
mod support;
mod threads;
mod transactions;
