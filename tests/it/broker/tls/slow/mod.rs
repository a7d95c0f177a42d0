//! These tests wait for timeouts.

mod stalls;

use super::*;

#[test]
fn a_url_scheme_that_does_not_match_the_port_exits_with_69_in_time() {
    let ca = trusting(Certificates::make().ca());
    let silent = Hostile::start(Behaviour::Silent);
    let garbage = Hostile::start(Behaviour::Garbage);
    let gone = Hostile::start(Behaviour::HangUp);
    let opening = "connecting to broker ";
    check_refusals(&[
        (
            url("amqps", "localhost", listeners().rabbit.port(), &ca),
            69,
            &[opening, "the TLS handshake", "that this port uses TLS", "needs amqp:// in AMQP_URL"],
        ),
        (url("amqps", "localhost", garbage.port(), &ca), 69, &[opening, "that this port uses TLS"]),
        (url("amqps", "localhost", gone.port(), &ca), 69, &[opening, "that this port uses TLS"]),
        (url("amqps", "localhost", silent.port(), &ca), 69, &[opening, "open_timeout 6s", "the handshake"]),
        // This is the opposite mistake: a plain URL with a TLS port.
        (url("amqp", "localhost", listeners().tls, "heartbeat=5"), 69, &[opening, "needs amqps://"]),
    ]);
}
