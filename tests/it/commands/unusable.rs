//! Servers that cannot be reached, or that deny the login or a privilege.

use std::net::TcpListener;

use super::{Folder, PASSWORD, changed, ends, no_broker, no_database};
use crate::harness::{
    Broker, Database, Pooler, Postgres, PostgresOptions, Servers, rabbit, unique, wait_until,
};
use crate::world::{DEADLINE, World, database_env, init, outboxd_on, run_in_shell, servers_env};

/// The commands that need both servers.
const RELAYS: [&[&str]; 2] = [&["once", "-vv"], &["status"]];

#[test]
fn an_unreachable_broker_leaves_events_unchanged() {
    let mut world = World::new();
    let id = world.insert("x", "{}");
    let before = world.row(id);
    let url = no_broker();
    ends(69, &["once"], &servers_env(&world.database.url, &url));
    assert_eq!(world.row(id), before);
    assert!(!before.attempted);
}

#[test]
fn an_unreachable_database_exits_with_69() {
    let url = no_database();
    let amqp_url = Servers::shared().amqp_url();
    let environment = servers_env(&url, amqp_url);
    let output = ends(69, &["once"], &environment);
    let last = output.stderr.lines().last().unwrap();
    assert!(last.starts_with("outboxd: connecting to database 127.0.0.1:"), "{output:?}");
    assert!(last.contains("Connection refused") && last.contains("(since 20"), "{last}");
    for arguments in [&["init"][..], &["enqueue", "x"], &["status"]] {
        ends(69, arguments, &environment);
    }
}

#[test]
fn an_unknown_virtual_host_exits_with_77() {
    let world = World::new();
    let url = changed(&world.amqp_url, |url| url.set_path("/nowhere"));
    for arguments in RELAYS {
        let output = ends(77, arguments, &servers_env(&world.database.url, &url));
        let told = output.stdout + &output.stderr;
        assert!(told.contains("nowhere") && told.contains("check the virtual host in AMQP_URL"), "{told}");
    }
}

#[test]
fn once_exits_with_77_without_vhost_access_and_with_75_without_write_permission() {
    let (rabbit, user) = (rabbit(), unique("app"));
    rabbit.add_user(&user, PASSWORD);
    let url = rabbit.url().replace("guest:guest@", &format!("{user}:{PASSWORD}@"));
    let mut world = World::with_broker(&rabbit.url());
    let queue = world.queue();
    let id = world.insert(&queue, "{}");
    let environment = [("DATABASE_URL", world.database.url.clone()), ("AMQP_URL", url)];
    let environment = environment.each_ref().map(|(name, value)| (*name, value.as_str()));
    // Without any permissions on the virtual host, the broker refuses the connection.
    let output = ends(77, &["once"], &environment);
    assert!(output.stderr.contains("the user's permissions"), "{output:?}");
    assert!(!world.row(id).attempted);

    // With permissions that match no exchange, the broker refuses only the event.
    rabbit.set_permissions("/", &user, ["^$", "^$", "^$"]);
    let output = ends(75, &["once"], &environment);
    assert_eq!(output.stdout, "claimed 1: failed 1\n", "{output:?}");
    let row = world.row(id);
    let reason = row.last_error.unwrap_or_default();
    assert_eq!((row.status.as_str(), row.fail_count), ("FAILED", 1));
    assert!(reason.contains("ACCESS_REFUSED") && reason.contains("403"), "{reason}");
    assert!(Broker::open(&rabbit.url()).drain_ready(&queue).is_empty());
}

/// Starts a server on which the role `app` needs the password `right`.
fn guarded() -> (Postgres, Database) {
    let hba = ["host all app 127.0.0.1/32 scram-sha-256".to_owned()];
    let server = Postgres::start(&PostgresOptions { hba: hba.into(), ..PostgresOptions::default() });
    let database = server.database_from("outbox", init);
    database.connect().batch_execute("create role app login password 'right'").unwrap();
    (server, database)
}

#[test]
fn a_wrong_database_password_exits_with_77() {
    let (_server, database) = guarded();
    let url = database.url.replace("postgres@", &format!("app:{PASSWORD}@"));
    let environment = servers_env(&url, Servers::shared().amqp_url());
    for arguments in [&["once", "-vv"][..], &["status"], &["check"], &["init"], &["enqueue", "x"]] {
        let output = ends(77, arguments, &environment);
        let told = output.stdout + &output.stderr;
        assert!(told.contains("password authentication failed for user \"app\""), "{told}");
        assert!(told.contains("check user and password in DATABASE_URL"), "{told}");
    }
}

#[test]
fn a_refused_password_with_a_percent_sign_gets_advice_that_works() {
    let (server, database) = guarded();
    database.connect().batch_execute(&format!("alter role app password '{PASSWORD}%4e'")).unwrap();
    let folder = Folder::new();
    let users = folder.write("users", &format!(r#""app" "{PASSWORD}%4e""#));
    folder.set_mode("", 0o755);
    folder.set_mode("users", 0o644);
    let pooler = Pooler::to(server.port(), &["auth_type = scram-sha-256", &format!("auth_file = {users}")]);
    let (_, name) = database.url.rsplit_once('/').unwrap();
    for (url, code) in [(database.url.clone(), 77), (pooler.url(name), 69)] {
        let with = |password| url.replace("postgres@", &format!("app:{PASSWORD}{password}@"));
        let told = ends(code, &["list"], &database_env(&with("%4e"))).stderr;
        assert!(told.contains("percent-encode it as %25"), "{told}");
        database.connect().batch_execute("grant select on event_outbox to app").unwrap();
        ends(0, &["list"], &database_env(&with("%254e")));
    }
}

#[test]
fn a_login_that_no_password_can_fix_points_to_pg_hba_conf() {
    let hba =
        ["local all stranger peer", "host all stranger 127.0.0.1/32 reject", "host all app 127.0.0.1/32 gss"]
            .map(String::from);
    let server = Postgres::start(&PostgresOptions { hba: hba.into(), ..PostgresOptions::default() });
    let socket = server.folder().display().to_string();
    for (host, user, code, advice) in [
        (&*socket, "stranger", 77, "run outboxd as the system user"),
        ("127.0.0.1", "stranger", 77, "allow this connection in pg_hba.conf"),
        ("127.0.0.1", "Peer", 77, "check user and password"),
        ("127.0.0.1", "app", 69, "another method in pg_hba.conf"),
    ] {
        let url = format!("host='{host}' port={} user={user} dbname=postgres", server.port());
        let output = ends(code, &["status"], &servers_env(&url, Servers::shared().amqp_url()));
        assert!(output.stdout.contains(advice), "{output:?}");
    }
}

/// Only root can read the package's settings, so `sudo -u` would not help there.
#[test]
fn the_user_name_map_that_a_failed_peer_login_suggests_lets_this_user_in() {
    let options = PostgresOptions {
        config: vec!["ident_file = '{folder}/maps'".into()],
        hba: vec!["local all postgres peer map=outboxd".into()],
        files: vec![("maps".into(), String::new())],
    };
    let server = Postgres::start(&options);
    let database = server.database_from("outbox", init);
    let (_, name) = database.url.rsplit_once('/').unwrap();
    let url =
        format!("host='{}' port={} user=postgres dbname={name}", server.folder().display(), server.port());
    let told = ends(77, &["list"], &database_env(&url)).stderr;
    assert!(told.contains("map both root and the service's user to the role in pg_ident.conf"), "{told}");

    let user = run_in_shell("id -un", &[]).stdout;
    std::fs::write(server.folder().join("maps"), format!("outboxd {} postgres\n", user.trim_end())).unwrap();
    database.connect().batch_execute("select pg_reload_conf()").unwrap();
    wait_until("the login succeeds", DEADLINE, || {
        (outboxd_on(&url, &["list"]).code == Some(0)).then_some(())
    });
}

#[test]
fn a_role_without_privileges_exits_with_77_and_publishes_once_they_are_granted() {
    let mut world = World::new();
    let role = world.create_role("select");
    let grant = |privilege: &str| format!("grant {privilege} on event_outbox to {}", role.name);
    let queue = world.queue();
    let id = world.insert(&queue, "{}");
    let amqp_url = world.amqp_url.clone();
    let environment = servers_env(&role.url, &amqp_url);
    let denied =
        "permission denied for table event_outbox (SQLSTATE 42501): grant the relay's role the privilege";
    for rights in [format!("revoke select on event_outbox from {}", role.name), grant("select")] {
        world.sql(&rights);
        let output = ends(77, &["once"], &environment);
        assert!(output.stderr.contains(denied), "{rights}: {output:?}");
    }
    assert!(ends(77, &["enqueue", "x"], &environment).stderr.contains("permission denied"));
    assert!(!world.row(id).attempted);

    // The privileges that the error asks for are enough.
    world.sql(&grant("update"));
    ends(0, &["once"], &environment);
    assert_eq!(world.row(id).status, "PUBLISHED");
    world.sql(&grant("insert"));
    ends(0, &["enqueue", "x"], &environment);
}

#[test]
fn a_database_that_does_not_exist_exits_with_78() {
    let servers = Servers::shared();
    let url = changed(&servers.database().url, |url| url.set_path("/nowhere"));
    let output = ends(78, &["once"], &servers_env(&url, servers.amqp_url()));
    assert!(output.stderr.contains("database \"nowhere\" does not exist"), "{output:?}");
    ends(78, &["check"], &servers_env(&url, servers.amqp_url()));
}

/// These tests wait for a real timeout, or for the pause before the broker refuses a login.
mod slow {
    use super::*;

    #[test]
    fn once_gives_up_on_a_silent_server_after_open_timeout() {
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = silent.local_addr().unwrap();
        let world = World::new();
        let database = format!("postgres://app:{PASSWORD}@{address}/app");
        let broker = format!("amqp://app:{PASSWORD}@{address}/%2F");
        for (database, broker, side) in [
            (database.as_str(), world.amqp_url.as_str(), "database"),
            (&world.database.url, &broker, "broker"),
        ] {
            let environment = servers_env(database, broker);
            // The healthy server has to answer within the same time.
            let output = ends(69, &["once", "--open-timeout", "4s"], &environment);
            assert!(output.stderr.contains(&format!("{side} {address}")), "{output:?}");
        }
    }

    #[test]
    fn a_wrong_broker_password_exits_with_77() {
        let mut world = World::new();
        let id = world.insert("x", "{}");
        let url = changed(&world.amqp_url, |url| url.set_password(Some(PASSWORD)).unwrap());
        for arguments in RELAYS {
            let output = ends(77, arguments, &servers_env(&world.database.url, &url));
            let told = output.stdout + &output.stderr;
            assert!(told.contains("check user and password in AMQP_URL"), "{told}");
        }
        assert!(!world.row(id).attempted);
    }
}
