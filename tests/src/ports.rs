//! Ports for the servers that tests start, also while other test processes run.
//!
//! The range lies below that from which the kernel takes ports for outgoing connections, so a port
//! is still free when a killed broker starts again. A process reserves whole blocks of it, by
//! binding the UDP port at the start of each. The kernel releases them however the process ends.

use std::net::{Ipv4Addr, TcpStream, UdpSocket};
use std::ops::Range;
use std::sync::{Mutex, PoisonError};

const FIRST_PORT: u16 = 20_000;
const BLOCK_PORTS: u16 = 120;
const BLOCKS: u16 = 100;

/// A port that nothing listens on, and that no other test gets while this process lives.
pub fn free_port() -> u16 {
    free_ports(1)
}

/// The first of `count` such ports in a row.
pub fn free_ports(count: u16) -> u16 {
    static RESERVED: Mutex<Reserved> = Mutex::new(Reserved::NONE);
    let mut reserved = RESERVED.lock().unwrap_or_else(PoisonError::into_inner);
    reserved.take(count)
}

struct Reserved {
    blocks: Vec<UdpSocket>,
    /// The rest of the newest block.
    unused: Range<u16>,
}

impl Reserved {
    const NONE: Reserved = Reserved {
        blocks: Vec::new(),
        unused: 0..0,
    };

    fn take(&mut self, count: u16) -> u16 {
        assert!(count <= BLOCK_PORTS, "a block has only {BLOCK_PORTS} ports");
        loop {
            if self.unused.len() < count.into() {
                self.reserve_block();
            }
            let first = self.unused.start;
            self.unused.start += count;
            // Listening there for a moment would tell as much, but a process that another test
            // starts in that moment would inherit the socket until it runs its program.
            let is_free = |port| TcpStream::connect((Ipv4Addr::LOCALHOST, port)).is_err();
            if (first..first + count).all(is_free) {
                return first;
            }
        }
    }

    fn reserve_block(&mut self) {
        // Successive processes start at different blocks, away from connections that linger.
        let start = (std::process::id() % u32::from(BLOCKS)) as u16;
        let block = (start..start + BLOCKS).find_map(|number| {
            let first = FIRST_PORT + number % BLOCKS * BLOCK_PORTS;
            Some((first, UdpSocket::bind((Ipv4Addr::LOCALHOST, first)).ok()?))
        });
        let (first, socket) = block.expect("tests have reserved all ports from 20000 to 31999");
        self.blocks.push(socket);
        self.unused = first..first + BLOCK_PORTS;
    }
}

#[test]
fn two_processes_never_get_the_same_port() {
    let mut processes = [Reserved::NONE, Reserved::NONE];
    let mut given = std::collections::BTreeSet::new();
    for count in [1, 40, 103, 1, 6, BLOCK_PORTS, 1] {
        for process in &mut processes {
            let first = process.take(count);
            assert!((first..first + count).all(|port| given.insert(port)));
        }
    }
}
