//! One member of the crate `tcb`, with its graph and stability, for bench_peers. ../../__init__.py has the protocol.
//!
//! The crate listens on all addresses, so run this only in a network namespace.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tcb::broadcast::broadcast_trait::{GenericReturn, TCB};
use tcb::configuration::middleware_configuration::{Batching, Configuration};
use tcb::graph::graph::GRAPH;

const PAYLOAD_BYTES: usize = 100;

fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_nanos() as u64
}

/// The crate has no defaults. With these, a write waits up to 1 ms for more messages, as in causalcast.
fn configuration() -> Configuration {
    Configuration {
        thread_stack_size: 1 << 20,
        middleware_thread_stack_size: 1 << 28, // it recurses along chains of messages
        stream_sender_timeout: 1_000,
        track_causal_stability: true,
        batching: Batching { size: 65_536, message_number: 1_000, lower_timeout: 1_000_000, upper_timeout: 1_000_000 },
    }
}

/// Handles one event. A delivery is noted as its number and its latency.
fn take(member: &mut GRAPH, event: GenericReturn, deliveries: &mut Vec<(u64, u64)>) {
    match event {
        GenericReturn::Delivery(payload, _, _) => {
            let word = |at: usize| u64::from_be_bytes(payload[at..at + 8].try_into().unwrap());
            deliveries.push((word(8), now().saturating_sub(word(0))));
        }
        GenericReturn::Stable(id, counter) => member.tcbstable(id, counter),
    }
}

fn main() {
    let arguments: Vec<String> = std::env::args().collect();
    let place: usize = arguments[1].parse().unwrap();
    let senders: u64 = arguments[3].parse().unwrap();
    let mut others = arguments[4..].to_vec();
    let port = others.remove(place).rsplit(':').next().unwrap().parse().unwrap();
    let mut input = std::io::stdin().lines().map(Result::unwrap);
    println!("started");
    input.next();
    let mut member = GRAPH::new(place, port, others, configuration());
    println!("ready");
    while let Some(line) = input.next() {
        let words: Vec<u64> = line.split_whitespace().map(|word| word.parse().unwrap()).collect();
        let [first, burst, rounds, pause, start, expected] = words[..] else { panic!("{line:?} is no load") };
        let mut deliveries = Vec::new();
        for number in (first..first + burst * rounds).filter(|number| number % senders == place as u64) {
            let due = start + (number - first) / burst * pause;
            while let Some(wait) = due.checked_sub(now()) {
                if let Ok(event) = member.recv_timeout(Duration::from_nanos(wait)) {
                    take(&mut member, event, &mut deliveries);
                }
            }
            let mut payload = [now().to_be_bytes(), number.to_be_bytes()].concat();
            payload.resize(PAYLOAD_BYTES, 0);
            member.send(payload).unwrap();
        }
        while (deliveries.len() as u64) < expected {
            let event = member.recv().unwrap();
            take(&mut member, event, &mut deliveries);
        }
        println!("done");
        input.next();
        while let Ok(event) = member.try_recv() {
            take(&mut member, event, &mut deliveries);
        }
        let report: String = deliveries.iter().map(|(number, latency)| format!("{place} {number} {latency} ")).collect();
        println!("{report}");
    }
}
