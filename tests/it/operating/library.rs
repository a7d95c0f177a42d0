//! `Outbox::retry`, `skip` and `purge` keep to their statuses without the checks of the command line, and also if an
//! event changes while they run.

use std::time::Duration;

use outboxd::outbox::{Changes, Deadline, Filter, Purge, Retry, Skip, Status};
use outboxd::{Outbox, Settings};

use super::{DEAD, EXPIRED, FAILED, PUBLISHED, SKIPPED, WAITING, contents, write};
use crate::world::World;

#[derive(Debug, Clone, Copy)]
enum Command {
    Retry,
    Skip,
    Purge,
}

fn run(url: &str, command: Command, statuses: &[Status], go_on: impl FnMut(&Changes) -> bool) -> Changes {
    let mut outbox = Outbox::with(&Settings::builder(url, "amqp://localhost").build().unwrap());
    let filter = Filter { statuses: statuses.to_vec(), ..Filter::default() };
    let (limit, dry_run) = (None, false);
    let changes = match command {
        Command::Retry => {
            outbox.retry(&Retry { filter, deadline: Deadline::Keep, rate: None, limit, dry_run }, go_on)
        }
        Command::Skip => outbox.skip(&Skip { filter, head_only: false, reason: None, limit, dry_run }, go_on),
        Command::Purge => {
            let finished_before = Duration::from_secs(600);
            outbox.purge(&Purge { filter, finished_before, limit, after: None, dry_run }, go_on)
        }
    };
    changes.unwrap()
}

#[test]
fn a_filter_cannot_make_a_command_take_a_status_that_it_must_leave_alone() {
    let mut world = World::new();
    for kind in [WAITING, FAILED, DEAD, PUBLISHED, EXPIRED, SKIPPED] {
        write(&mut world, kind);
    }
    let before = contents(&mut world);
    for (command, statuses) in [
        (Command::Purge, &[Status::Waiting, Status::Failed][..]),
        (Command::Skip, &[Status::Published, Status::Expired, Status::Skipped]),
        (Command::Retry, &[Status::Waiting]),
    ] {
        assert_eq!(run(&world.database.url, command, statuses, |_| true).matched, 0, "{command:?}");
        assert_eq!(contents(&mut world), before, "{command:?}");
    }
}

/// The first row seems to be damaged. The callback for that row runs after the command has found the second row, and
/// before it changes that row.
#[test]
fn a_command_leaves_an_event_that_has_changed_since_the_command_found_it() {
    for (command, kind, change) in [
        (Command::Purge, PUBLISHED, "status = 'FAILED', published_at = null"),
        (Command::Purge, PUBLISHED, "published_at = now()"),
        (Command::Skip, WAITING, "status = 'PUBLISHED'"),
        (Command::Retry, DEAD, "status = 'PUBLISHED'"),
        (Command::Retry, DEAD, "status = 'FAILED', available_at = now()"),
    ] {
        let mut world = World::new();
        write(&mut world, kind);
        write(&mut world, kind);
        world.sql(
            "create function refuse() returns trigger language plpgsql as $$ begin raise data_corrupted; end $$;
             create trigger refuse before update or delete on event_outbox for each row when (old.id = 1)
                 execute function refuse()",
        );
        let mut expected = None;
        let changes = run(&world.database.url.clone(), command, &[], |_| {
            expected.get_or_insert_with(|| {
                world.sql(&format!("update event_outbox set {change} where id = 2"));
                contents(&mut world)
            });
            true
        });
        assert_eq!((changes.matched, changes.changed, changes.kept), (2, 0, 1), "{command:?} after {change}");
        assert_eq!(Some(contents(&mut world)), expected, "{command:?} after {change}");
    }
}
