//! The cron recipe, which is printed both in `docs/running.md` and in the package's example file.

use std::fs;

use crate::harness::manual;
use crate::world::{World, run_in_shell};

const PAGE: &str = include_str!("../../../../docs/running.md");

#[derive(Debug, PartialEq)]
struct Recipe<'a> {
    /// Root runs these commands once.
    setup: Vec<&'a str>,
    /// The variables and jobs of `/etc/cron.d/outboxd`.
    crontab: Vec<&'a str>,
}

impl Recipe<'_> {
    fn of_manual() -> Recipe<'static> {
        let (_, section) = PAGE.split_once("## From cron").unwrap();
        Recipe {
            setup: manual::block(section, "sh").lines().collect(),
            crontab: manual::block(section, "text").lines().collect(),
        }
    }

    fn of_example(file: &str) -> Recipe<'_> {
        Recipe {
            setup: file.lines().filter_map(|line| line.strip_prefix("#   ")).collect(),
            crontab: file.lines().filter(|line| !line.starts_with('#')).collect(),
        }
    }
}

#[test]
fn the_manual_and_the_example_file_have_the_same_recipe() {
    let example = fs::read_to_string("packaging/outboxd.cron").unwrap();
    assert_eq!(Recipe::of_example(&example), Recipe::of_manual());
}

#[test]
fn the_nightly_purge_goes_by_the_retention() {
    let mut world = World::new();
    world.configure("retention = '365d'");
    let [_, recent] = ["2 years", "2 months"].map(|age| {
        world.insert_with(
            "t",
            "{}",
            "status, published_at",
            &format!("'PUBLISHED', now() - interval '{age}'"),
        )
    });
    let job = Recipe::of_manual().crontab.into_iter().find(|line| line.contains("purge")).unwrap();
    let (_, command) = job.split_once("/usr/bin/").unwrap();
    let output = run_in_shell(
        command,
        &[("DATABASE_URL", &world.database.url), ("OUTBOXD_CONFIG", world.config_path())],
    );
    assert_eq!((output.code, world.published()), (Some(0), 1), "{output:?}");
    assert_eq!(world.row(recent).status, "PUBLISHED");
}

/// This test builds the package, which takes several seconds.
mod slow {
    use std::os::unix::fs::PermissionsExt;
    use std::os::unix::process::CommandExt;
    use std::process::Command;

    use super::*;
    use crate::check::grants::grant_as_documented;
    use crate::deploy::package::{CONFIGURATION, Package, output, succeeds};
    use crate::harness::{ExchangeType, Postgres, PostgresOptions, Servers, coverage_variable, unique};
    use crate::world::init;

    /// Returns the user id and group id that stand for `app`. Only root can become another user. Anyone else runs the
    /// jobs as the files' owner, and so does not test the group's access.
    fn unprivileged_ids() -> [u32; 2] {
        let other_user = (succeeds(Command::new("id").arg("-u")) == "0\n").then_some("nobody");
        ["-u", "-g"]
            .map(|flag| succeeds(Command::new("id").arg(flag).args(other_user)).trim_end().parse().unwrap())
    }

    /// Runs each job once, as cron would. A job must print nothing, because cron mails all output.
    fn run_jobs(crontab: &str) {
        let [user, group] = unprivileged_ids();
        for (_schedule, command) in crontab.lines().filter_map(|line| line.split_once(" app ")) {
            let variables = crontab.lines().filter_map(|line| line.split_once('='));
            let mut shell = Command::new("/bin/sh");
            shell.uid(user).gid(group).current_dir("/").env_clear().envs(coverage_variable()).envs(variables);
            let job = output(shell.args(["-c", command]));
            assert!(
                job.status.success() && job.stdout.is_empty() && job.stderr.is_empty(),
                "{command}: {job:?}"
            );
        }
    }

    #[test]
    fn the_recipe_publishes_and_purges_as_an_unprivileged_user() {
        let package = Package::build();
        fs::set_permissions(package.folder.path(), fs::Permissions::from_mode(0o755)).unwrap();
        let root = package.extract().display().to_string();
        let below_root = |text: &str| {
            text.replace("/etc/", &format!("{root}/etc/")).replace("/usr/bin/", &format!("{root}/usr/bin/"))
        };
        let example =
            fs::read_to_string(format!("{root}/usr/share/doc/outboxd/examples/outboxd.cron")).unwrap();
        let recipe = Recipe::of_example(&example);

        // The manual's roles have fixed names, so they need a server of their own.
        let server = Postgres::start(&PostgresOptions::default());
        let mut world = World::on(server.database_from("outbox", init), Servers::shared().amqp_url());
        grant_as_documented(&mut world);
        let (queue, exchange) = (world.queue(), unique("orders"));
        world.broker.declare_exchange(&exchange, ExchangeType::Topic);
        world.broker.bind(&queue, &exchange, "order.#");
        let recommended = fs::read_to_string(format!("{root}/usr/share/outboxd/recommended.toml")).unwrap();
        fs::write(below_root(CONFIGURATION), recommended.replace("orders", &exchange)).unwrap();

        let [_, group] = unprivileged_ids();
        let setup = below_root(&recipe.setup.join("\n"))
            .replace(" app ", &format!(" {group} "))
            .replace("postgres://outbox_relay:secret@db/app", &world.database.url_as("outbox_relay"))
            .replace("amqp://outboxd:secret@mq/shop", &world.amqp_url);
        succeeds(Command::new("sh").args(["-ec", &setup]));
        let readable = succeeds(Command::new("find").args([&below_root("/etc/outboxd"), "-perm", "-o=r"]));
        assert_eq!(readable, "", "other users must not read the passwords");

        let long_ago = "now() - interval '31 days'";
        let values = format!("'PUBLISHED', {long_ago}, {long_ago}");
        world.insert_with("order.paid", "{}", "status, created_at, published_at", &values);
        let due = world.insert("order.paid", "{}");
        run_jobs(&below_root(&recipe.crontab.join("\n")));
        assert_eq!(world.arrivals(&queue), [world.row(due).event_id]);
        assert_eq!(world.published(), 1, "the old event must be deleted");
    }
}
