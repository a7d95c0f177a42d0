//! Tests how the relay replaces a connection whose token expires.

use super::scripted::{SECOND, Scene, TOKEN_LIFE, events, outage};
use crate::outbox::claim::Lease;

/// Returns a relay whose connection is due for renewal. The broker answers no further login by itself.
fn due_for_renewal(mut scene: Scene) -> Scene {
    scene.servers().has_tokens = true;
    scene.drain().unwrap();
    scene.servers().holds_logins = true;
    scene.wait(TOKEN_LIFE * 2 / 3);
    scene
}

/// Lets the relay idle for some seconds. Returns how many logins it has begun, and how many connections it has closed.
fn idle(scene: &mut Scene, seconds: u32) -> (usize, usize) {
    for _ in 0..seconds {
        scene.wait(SECOND);
        scene.engine.maintain_broker();
    }
    let servers = scene.servers();
    (servers.logins, servers.closed_connections)
}

#[test]
fn the_old_connection_stays_during_slow_or_failed_logins_until_its_token_expires() {
    let mut scene = due_for_renewal(Scene::new([]));
    assert_eq!(idle(&mut scene, 3), (2, 0));
    scene.fail_login(outage());
    assert_eq!(idle(&mut scene, 6), (3, 0));
    assert_eq!(idle(&mut scene, 2), (3, 1));
}

#[test]
fn a_connection_is_replaced_neither_before_its_late_confirms_have_been_read_nor_during_an_alarm() {
    let scene = Scene::without_confirms([events([1])]);
    scene.at(SECOND, |servers| servers.lease = Ok(Lease::BlocksMigration));
    let mut scene = due_for_renewal(scene);
    scene.servers().holds_logins = false;
    assert_eq!(idle(&mut scene, 2), (1, 0));

    scene.servers().confirm(1);
    assert_eq!(idle(&mut scene, 5), (2, 1));
    scene.engine.write_pending(&scene.stop).unwrap();
    assert_eq!(scene.servers().written_late, [1]);

    scene.servers().begin_alarm();
    assert_eq!(idle(&mut scene, 40), (2, 1));
}

/// A relay that is always busy, or whose host calls `tick`, never idles between its drains.
#[test]
fn drains_replace_the_connection_before_its_token_expires_even_if_the_relay_never_idles() {
    let mut scene = due_for_renewal(Scene::new([]));
    scene.servers().holds_logins = false;
    for _ in 0..2 {
        scene.drain().unwrap();
        scene.wait(SECOND);
    }
    let servers = scene.servers();
    assert_eq!((servers.logins, servers.closed_connections), (2, 1));
}
