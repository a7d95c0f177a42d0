//! Edits the program of `docs/rust.md` as that page says, for `make interop` and for `tests/it`.

use crate::harness::{Broker, ExchangeType, manual};

pub const PAGE: &str = include_str!("../../docs/rust.md");

/// The line of `main` that the section on metrics replaces, up to its comment.
const START: &str = "    let relay = Relay::with(settings()?).spawn()?;";

/// Returns the page's whole program, after a reader has followed the sections with these headings. Only the port of the
/// metrics is replaced, because it may be in use.
pub fn program(headings: &[&str]) -> String {
    let blocks = |heading| manual::blocks(manual::section(PAGE, heading), "rust");
    let mut program = blocks("A whole program").concat();
    for block in headings.iter().flat_map(|heading| blocks(heading)) {
        let first_line = block.lines().next().unwrap();
        if first_line.starts_with("fn ") {
            let start = program.find(first_line).expect(first_line);
            let length = program[start..].find("\n}\n").unwrap() + 3;
            program.replace_range(start..start + length, block);
        } else if first_line.starts_with(' ') {
            assert!(program.contains(START), "{program}");
            program = program.replacen(START, block, 1);
        } else {
            program += block;
        }
    }
    program.replace(":9791", ":0")
}

/// Declares the exchange and the queue that the page's route needs.
pub fn declare_billing(broker: &Broker) {
    broker.declare_exchange("orders", ExchangeType::Topic);
    broker.declare_queue("billing", &[]);
    broker.bind("billing", "orders", "order.#");
}
