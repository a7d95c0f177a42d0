//! A database whose address accepts connections and never answers. Each connection there blocks a thread of the relay.

use outboxd::config::Config;
use outboxd::relay::{Relay, Stop};

use crate::database::behind_a_proxy;
use crate::harness::Direction;

const SOURCE: &str = r#"
[[source]]
table = "app"
pending = "not sent"
done = "sent = true"
order_by = "id"
event_type = "'order.paid'"
payload = "body"
"#;

#[test]
fn a_relay_with_a_source_resumes_its_attempts_to_connect_instead_of_adding_more() {
    let (world, database) = behind_a_proxy();
    database.stall(Direction::ToServer);
    let mut config = Config::new(&world.database.url, &world.amqp_url).unwrap();
    // The drain asks for a session of its own after the move has waited half a second for one.
    config.database.open_timeout = std::time::Duration::from_secs(1);
    let mut relay = Relay::with(config.builder().toml(SOURCE).unwrap().build().unwrap());
    for _ in 0..8 {
        let error = relay.tick(&Stop::new()).trouble.unwrap().error;
        assert!(error.what().starts_with("connecting to database"), "{error}");
    }
    // The move waits for one attempt and the drain for another. A drain's wait may last into the next tick.
    assert!(database.accepted() <= 3, "{} connections", database.accepted());
}
