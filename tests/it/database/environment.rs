//! As in psql, `PG*` variables and the password file supply the parts that the URL leaves out.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::LazyLock;

use super::{RUN, amqp_url, goes_on};
use crate::harness::{Output, Postgres, PostgresOptions, Proc, Proxy, wait_until};
use crate::world::{DEADLINE, OUTBOXD, World, init};

/// Starts a server on which the role `app` needs the password `right`.
fn guarded_server() -> Postgres {
    let hba = ["all app 127.0.0.1/32 scram-sha-256", "all app ::1/128 scram-sha-256"];
    let hba =
        hba.iter().map(|it| format!("host {it}")).chain(["local all app scram-sha-256".into()]).collect();
    let server = Postgres::start(&PostgresOptions { hba, ..PostgresOptions::default() });
    server.database().connect().batch_execute("create role app login password 'right'").unwrap();
    server
}

fn world_on(server: &Postgres) -> World {
    let mut world = World::on(server.database_from("outbox", init), amqp_url());
    world.sql("grant all on event_outbox to app");
    world
}

/// Returns a world on a password-protected server, which is shared by the tests that do not change the password.
fn guarded() -> (&'static Postgres, World) {
    static SERVER: LazyLock<Postgres> = LazyLock::new(guarded_server);
    (&SERVER, world_on(&SERVER))
}

/// A folder with a `.pgpass`, gone with the test.
struct Home(tempfile::TempDir);

impl Home {
    fn with(text: &str) -> Home {
        let home = Home(tempfile::tempdir().unwrap());
        home.write(text);
        home
    }

    fn write(&self, text: &str) {
        fs::write(self.file(), text).unwrap();
        self.mode(0o600);
    }

    fn mode(&self, mode: u32) {
        fs::set_permissions(self.file(), Permissions::from_mode(mode)).unwrap();
    }

    fn file(&self) -> PathBuf {
        self.0.path().join(".pgpass")
    }

    fn path(&self) -> &str {
        self.0.path().to_str().unwrap()
    }
}

fn enqueue(environment: &[(&str, &str)], code: i32) -> Output {
    let output = Proc::run(OUTBOXD, &["enqueue", "x"], environment, DEADLINE);
    assert_eq!(output.code, Some(code), "{environment:?}: {output:?}");
    output
}

#[test]
fn pg_variables_are_enough_to_connect_and_the_url_overrides_them() {
    let (server, mut world) = guarded();
    let port = server.port().to_string();
    let name = world.database.name.clone();
    let all = [
        ("PGHOST", "127.0.0.1"),
        ("PGPORT", port.as_str()),
        ("PGDATABASE", &name),
        ("PGUSER", "app"),
        ("PGPASSWORD", "right"),
        ("PGAPPNAME", "by-variable"),
        ("PGCONNECT_TIMEOUT", "30"),
        ("PGSSLMODE", "disable"),
        ("PGOPTIONS", "-c outboxd.seen=yes"),
    ];
    enqueue(&all, 0);
    let of_the_url = format!("postgres:///{name}");
    enqueue(&[&all[..], &[("DATABASE_URL", &of_the_url)]].concat(), 0);
    let wrong = [("PGPASSWORD", "wrong"), ("PGDATABASE", "nowhere"), ("PGPORT", "1")];
    let of_the_url = format!("postgres://app:right@127.0.0.1:{port}/{name}");
    enqueue(&[&all[..], &wrong[..], &[("DATABASE_URL", &of_the_url)]].concat(), 0);
    let pairs = format!("host=127.0.0.1 port={port} dbname={name} user=app password='right'");
    enqueue(&[("DATABASE_URL", pairs.as_str())], 0);
    // This command connects over the Unix socket, whose folder is given as the host.
    let folder = server.folder().to_str().unwrap().to_owned();
    enqueue(&[&all[1..], &[("PGHOST", &folder)]].concat(), 0);
    assert_eq!(world.client.query_one("select count(*) from event_outbox", &[]).unwrap().get::<_, i64>(0), 5);

    world.database.url = world.database.url.replace("postgres@", "app:right@");
    let environment = [&all[..], &[("AMQP_URL", amqp_url())]].concat();
    let relay = Proc::spawn(
        OUTBOXD,
        &RUN.iter().fold(vec!["run"], |all, it| [&all[..], &[it]].concat()),
        &environment,
    );
    let named = "select count(*) from pg_stat_activity where application_name = 'by-variable'";
    wait_until(&format!("its session has the name:\n{relay}"), DEADLINE, || {
        (world.client.query_one(named, &[]).unwrap().get::<_, i64>(0) > 0).then_some(())
    });
}

#[test]
fn a_missing_database_host_exits_with_78_instead_of_using_a_default() {
    for environment in [&[("PGDATABASE", "app")][..], &[("PGUSER", "app"), ("DATABASE_URL", "")]] {
        enqueue(environment, 78);
    }
    let output = enqueue(&[("DATABASE_URL", "postgres:///app")], 78);
    assert!(output.stderr.contains("names no host"), "{output:?}");
    let output = enqueue(&[("PGHOST", "h"), ("PGSSLMODE", "hunter2")], 78);
    assert!(output.stderr.contains("PGSSLMODE") && !output.stderr.contains("hunter2"), "{output:?}");
}

#[test]
fn the_password_file_is_looked_up_separately_for_each_host_of_a_url() {
    let (server, world) = guarded();
    let other = Proxy::to(server.port());
    let (first, second) = (other.port(), server.port());
    let home = Home::with(&format!("127.0.0.1:{first}:*:app:wrong\n127.0.0.1:{second}:*:app:right\n"));
    let url = format!("postgres://app@127.0.0.1:{first},127.0.0.1:{second}/{}", world.database.name);
    enqueue(&[("DATABASE_URL", &url), ("HOME", home.path())], 0);
}

#[test]
fn a_failed_database_login_says_where_the_password_came_from() {
    let (server, world) = guarded();
    let name = &world.database.name;
    let url = format!("postgres://app@127.0.0.1:{}/{name}", server.port());
    let output = enqueue(&[("DATABASE_URL", &url), ("PGPASSWORD", "wrong")], 77);
    assert!(output.stderr.contains("the password was taken from PGPASSWORD"), "{output:?}");

    let home = Home::with(&format!("127.0.0.1:{}:{name}:app:wrong\n", server.port()));
    let file = home.file();
    let output = enqueue(&[("DATABASE_URL", &url), ("HOME", home.path())], 77);
    let expected = format!("the password was taken from the password file {}", file.display());
    assert!(output.stderr.contains(&expected), "{output:?}");

    home.write("127.0.0.1:1:other:app:right\n");
    let output = enqueue(&[("DATABASE_URL", &url), ("HOME", home.path())], 77);
    let expected = format!("no line of the password file {} matches host 127.0.0.1", file.display());
    assert!(output.stderr.contains(&expected), "{output:?}");
    assert!(!output.stderr.contains("right") && !output.stderr.contains("wrong"), "{output:?}");
}

#[test]
fn a_variable_that_may_name_another_server_is_refused_unless_the_url_overrides_it() {
    let world = World::new();
    let url = ("DATABASE_URL", world.database.url.as_str());
    for (name, value) in [("PGSERVICE", "app"), ("PGHOSTADDR", "127.0.0.2")] {
        for variables in [&[(name, value)][..], &[url, (name, value)]] {
            let output = enqueue(variables, 78);
            assert!(output.stderr.contains(&format!("into the URL, and unset {name}")), "{output:?}");
        }
    }
    let with_address = format!("{}?hostaddr=127.0.0.1", url.1);
    enqueue(&[("DATABASE_URL", &with_address), ("PGHOSTADDR", "127.0.0.2")], 0);
}

/// These tests take several seconds each, or need a user namespace.
mod slow {
    use super::*;

    /// The timeouts include `transaction_timeout` from PostgreSQL 17 on, which `make matrix` runs.
    #[test]
    fn commands_override_the_default_timeouts_of_the_database() {
        let mut world = World::new();
        let slow = "create function slow() returns trigger language plpgsql as 'begin perform pg_sleep(3.2); return new; end';
            create trigger slow before insert or update on event_outbox for each row execute function slow()";
        world.sql(slow);
        let limits =
            "select format('alter database %I set %s = 3000', current_database(), name) from pg_settings
            where name in ('statement_timeout', 'transaction_timeout')";
        for row in world.client.query(limits, &[]).unwrap() {
            world.sql(row.get(0));
        }
        let event = enqueue(&[("DATABASE_URL", &world.database.url)], 0).stdout;
        let output = world.outboxd(&["skip", "--id", event.trim()]);
        assert_eq!((output.code, world.count("SKIPPED")), (Some(0), 1), "{output:?}");
    }

    #[test]
    fn a_password_file_is_read_where_psql_finds_it() {
        let (server, world) = guarded();
        let port = server.port();
        let url = world.database.url_as("app");
        let line = format!("127.0.0.1:{port}:{}:app:right\n", world.database.name);
        let home = Home::with(&format!("# ours\n127.0.0.1:1:*:app:wrong\n{line}"));
        enqueue(&[("DATABASE_URL", &url), ("HOME", home.path())], 0);
        let file = home.file().to_str().unwrap().to_owned();
        enqueue(&[("DATABASE_URL", &url), ("PGPASSFILE", &file)], 0);
        enqueue(&[("DATABASE_URL", &format!("{url}?passfile={file}"))], 0);
        // A socket is looked up by its folder, and then as `localhost`.
        let socket =
            format!("host={} port={port} user=app dbname={}", server.folder().display(), world.database.name);
        for text in [
            "localhost:*:*:app:right",
            "FOLDER:*:*:app:right\r\n",
            "localhost:*:*:app:wrong\nFOLDER/other:*:*:app:wrong\nFOLDER:*:*:app:right",
            "localhost:*:*:app:wrong\n*:*:*:app:right",
        ] {
            home.write(&text.replace("FOLDER", server.folder().to_str().unwrap()));
            enqueue(&[("DATABASE_URL", &socket), ("HOME", home.path())], 0);
        }
        fs::write(home.file(), b"# f\xfcr alle\n*:*:*:app:right").unwrap();
        enqueue(&[("DATABASE_URL", &url), ("HOME", home.path())], 0);

        home.write(&line);
        home.mode(0o644);
        let output = enqueue(&[("DATABASE_URL", &url), ("HOME", home.path())], 77);
        let expected = format!(
            "the password file {file} is ignored: other users have access to the file; its mode must be 0600"
        );
        assert!(output.stderr.contains(&expected), "{output:?}");
        let output = enqueue(&[("DATABASE_URL", &url)], 77);
        let remedy = "set the password in DATABASE_URL, or name a password file there with passfile=PATH\n";
        assert!(output.stderr.contains(remedy), "{output:?}");
    }

    /// Every user of the machine can read a flag, so the remedy has to offer another place for the password.
    #[test]
    fn the_remedy_for_a_missing_password_keeps_it_out_of_a_flag() {
        let (_server, world) = guarded();
        let url = world.database.url_as("app");
        let list = |url: &str| Proc::run(OUTBOXD, &["list", "--database-url", url], &[], DEADLINE);
        let refused = list(&url);
        assert!(refused.stderr.contains("passfile=PATH"), "{refused:?}");

        let home = Home::with("*:*:*:app:right");
        let listed = list(&format!("{url}?passfile={}", home.file().display()));
        assert_eq!(listed.code, Some(0), "{listed:?}");
    }

    #[test]
    fn a_running_relay_picks_up_a_changed_password_file() {
        let server = guarded_server();
        let mut world = world_on(&server);
        let home = Home::with("*:*:*:app:right");
        let queue = world.queue();
        let url = world.database.url_as("app");
        let environment = [("DATABASE_URL", url.as_str()), ("AMQP_URL", amqp_url()), ("HOME", home.path())];
        let mut relay = Proc::spawn(OUTBOXD, &[&["run"], &RUN[..]].concat(), &environment);
        goes_on(&mut world, &queue, &relay);
        world.sql("alter role app password 'changed'");
        let ended = "select count(pg_terminate_backend(pid)) from pg_stat_activity where usename = 'app'";
        world.client.query_one(ended, &[]).unwrap();
        relay.wait_for_line("password authentication failed", DEADLINE);
        home.write("*:*:*:app:changed");
        goes_on(&mut world, &queue, &relay);
    }

    /// OpenShift runs a container under a user id that `/etc/passwd` does not have.
    #[test]
    fn a_user_id_without_a_passwd_entry_must_give_the_database_user_explicitly() {
        let world = World::new();
        let mut url = url::Url::parse(&world.database.url).unwrap();
        let user = url.username().to_owned();
        url.set_username("").unwrap();
        let list = |environment: &[(&str, &str)]| {
            Proc::run("unshare", &["--map-user=1000360000", OUTBOXD, "list"], environment, DEADLINE)
        };
        let output = list(&[("DATABASE_URL", url.as_str())]);
        assert_eq!(output.code, Some(78), "{output:?}");
        assert!(
            output.stderr.contains("the URL names no user") && output.stderr.contains("PGUSER"),
            "{output:?}"
        );
        let output = list(&[("DATABASE_URL", url.as_str()), ("PGUSER", &user)]);
        assert_eq!(output.code, Some(0), "{output:?}");
    }
}
