//! PgBouncer in transaction mode. Each transaction may run on another server session, so session state is lost or leaks
//! to other clients.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::LazyLock;
use std::thread;

use super::{EVENTS, RUN, goes_on};
use crate::harness::{Pooler, Servers};
use crate::world::{DEADLINE, World, assert_no_complaint, database_env};

/// Returns the pooler that these tests share. None of them breaks it.
fn pooler() -> &'static Pooler {
    static POOLER: LazyLock<Pooler> =
        LazyLock::new(|| Pooler::to(super::port(&Servers::shared().database().url), &[]));
    &POOLER
}

/// A world whose relays reach the database through the pooler.
fn pooled() -> World {
    let mut world = World::new();
    world.database.url = pooler().url(&world.database.name);
    world
}

#[test]
fn the_commands_once_run_and_enqueue_work_through_a_pooler() {
    let mut world = pooled();
    let queue = world.queue();
    world.insert_many(&queue, EVENTS);
    world.insert(&crate::harness::unique("unbound"), "{}");
    // The refused event is not due again within the test, so the relay has nothing to warn of.
    let output = world.once(&["--backoff-base", "10m"], 75);
    assert!(output.stdout.contains(&format!("published {EVENTS}")), "{output:?}");
    let enqueued = world.outboxd(&["enqueue", &queue]);
    assert_eq!(enqueued.code, Some(0), "{enqueued:?}");
    let relay = world.start(&RUN);
    world.wait_for_published_by(&relay, EVENTS + 1);
    goes_on(&mut world, &queue, &relay);
    assert_eq!(world.arrivals(&queue).len() as i64, EVENTS + 2);
    assert_eq!(world.count("FAILED") + world.count("DEAD"), 1);
    let log = relay.output().1;
    assert_no_complaint(&log);
}

#[test]
fn relays_behind_a_pooler_share_a_table_without_duplicates() {
    const MANY: i64 = 3_000;
    let mut world = pooled();
    let queue = world.queue();
    world.insert_many(&queue, MANY);
    let relays: Vec<_> =
        (0..3).map(|_| world.start(&[&RUN[..], &["--batch-rows", "100"]].concat())).collect();
    world.wait_for_published(MANY);
    assert_eq!(world.arrivals(&queue).len() as i64, MANY);
    for relay in &relays {
        assert!(!relay.output().1.contains("level=error "), "{relay}");
    }
}

/// The second claim waits for the connection of the first, which is settled meanwhile.
#[test]
fn a_pooler_with_one_server_connection_is_enough_for_a_relay() {
    let pooler = Pooler::to(super::port(&Servers::shared().database().url), &["default_pool_size = 1"]);
    let mut world = World::new();
    world.database.url = pooler.url(&world.database.name);
    let queue = world.queue();
    world.insert_many(&queue, 10 * EVENTS);
    let output = world.once(&["--batch-rows", "60"], 0);
    assert!(!output.stderr.contains("continuing with one batch of events at a time"), "{output:?}");
    assert_eq!(world.published(), 10 * EVENTS);
    assert_eq!(world.arrivals(&queue).len() as i64, 10 * EVENTS);
}

/// `init` takes a session-level lock, and builds indexes concurrently, which cannot be done in a transaction.
#[test]
fn init_refuses_to_run_through_a_pooler_and_says_to_connect_directly() {
    let database = Servers::shared().database();
    let url = pooler().url(&database.name);
    let environment = database_env(&url);
    let output = crate::harness::Proc::run(crate::world::OUTBOXD, &["init"], &environment, DEADLINE);
    let made: bool =
        database.connect().query_one("select to_regclass('event_outbox') is not null", &[]).unwrap().get(0);
    let refused = output.code == Some(78) && output.stderr.contains("directly");
    assert!(refused && !made, "{output:?}");
}

#[test]
fn check_passes_and_init_names_the_way_out_behind_a_pooler_that_refuses_options_as_rds_proxy_does() {
    let mut world = World::new();
    behind_mock_pooler(&mut world, "0A000", "Feature not supported", |login, _| {
        login.split(|byte| *byte == 0).any(|word| word == b"options")
    });
    let check = world.outboxd(&["check"]);
    assert_eq!(check.code, Some(0), "{check:?}");
    let init = world.outboxd(&["init"]);
    assert!(init.code == Some(78) && init.stderr.contains("init --print"), "{init:?}");
}

#[test]
fn a_full_pool_of_supavisor_or_a_full_server_of_neon_is_an_outage_and_other_refusals_are_not() {
    let mut world = World::new();
    let direct = world.database.url.clone();
    for (message, exit_code) in [
        ("(EMAXCONNSESSION) max clients reached in session mode", 69),
        ("Max client connections reached", 69),
        ("sorry, too many clients already", 69),
        ("too many connections for role app", 69),
        ("remaining connection slots are reserved for roles with the SUPERUSER attribute", 69),
        ("Tenant or user not found", 78),
    ] {
        world.database.url.clone_from(&direct);
        behind_mock_pooler(&mut world, "XX000", message, |_, _| true);
        let output = world.once(&[], exit_code);
        assert!(output.stderr.contains(&format!("{message} (SQLSTATE XX000)")), "{output:?}");
        assert_eq!(output.stderr.contains("raise the connection limit"), exit_code == 69, "{output:?}");
    }
}

#[test]
fn one_free_connection_in_the_pool_of_supavisor_is_enough_for_a_backlog() {
    let mut world = World::new();
    let queue = world.queue();
    world.insert_many(&queue, 400);
    behind_mock_pooler(&mut world, "XX000", "max clients reached", |_, sessions| sessions > 0);
    let output = world.once(&["--batch-rows", "50"], 0);
    assert!(output.stderr.contains("continuing with one batch of events at a time"), "{output:?}");
    assert_eq!(world.arrivals(&queue).len(), 400);
}

/// Puts a mock pooler in front of the world's database. `refuses` gets each startup message and the number of open
/// sessions, and decides whether the login fails with `sqlstate` and `message`.
pub(super) fn behind_mock_pooler(
    world: &mut World,
    sqlstate: &str,
    message: &str,
    refuses: fn(&[u8], usize) -> bool,
) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let server = super::port(&world.database.url);
    let url = super::with_port(&world.database.url, listener.local_addr().unwrap().port());
    world.database.url = format!("{url}{}sslmode=disable", if url.contains('?') { '&' } else { '?' });
    let fields = format!("SFATAL\0C{sqlstate}\0M{message}\0\0");
    let refusal = [b"E", &with_length(fields.as_bytes())[..]].concat();
    thread::spawn(move || {
        let mut sessions: Vec<thread::JoinHandle<_>> = Vec::new();
        for mut client in listener.incoming().flatten() {
            let Ok(login) = read_login(&mut client) else { continue };
            sessions.retain(|session| !session.is_finished());
            if refuses(&login, sessions.len()) {
                let _ = client.write_all(&refusal);
            } else {
                sessions.push(thread::spawn(move || pass_on(client, &login, server)));
            }
        }
    });
}

/// Puts a message's length before it. In PostgreSQL's protocol, the length includes its own four bytes.
fn with_length(message: &[u8]) -> Vec<u8> {
    [&u32::try_from(4 + message.len()).unwrap().to_be_bytes(), message].concat()
}

fn read_login(client: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut length = [0; 4];
    client.read_exact(&mut length)?;
    let mut login = vec![0; u32::from_be_bytes(length) as usize - length.len()];
    client.read_exact(&mut login)?;
    Ok(login)
}

/// Passes a session on to the server's port, until the client closes it.
fn pass_on(mut client: TcpStream, login: &[u8], port: u16) -> io::Result<()> {
    let mut server = TcpStream::connect(("127.0.0.1", port))?;
    server.write_all(&with_length(login))?;
    let (mut from_server, mut to_client) = (server.try_clone()?, client.try_clone()?);
    thread::spawn(move || io::copy(&mut from_server, &mut to_client));
    io::copy(&mut client, &mut server)?;
    server.shutdown(Shutdown::Both)
}
