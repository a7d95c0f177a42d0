//! Decides which of several servers gets the session, according to libpq's `target_session_attrs`.
//!
//! The `postgres` client's own check is not used, because it mistakes a primary with `default_transaction_read_only`
//! for a standby. Such a primary is used if there is no better server, so that commands which only read still work.

use std::time::{Duration, Instant};

use postgres::Client;

use crate::config::url::database::SessionAttrs;
use crate::outbox::sql::{self, ClientExt, values};

/// Says whether a server accepts writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    Writable,
    /// The server is a primary, and `default_transaction_read_only` is on for this role, database or session.
    ReadOnlyByDefault,
    /// The server is a primary, and `default_transaction_read_only` is on for the whole server. Another server may have
    /// replaced it in a failover.
    Fenced,
    Standby,
}

/// Says whether a session's commits wait for a synchronous standby.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Commits {
    Local,
    Synchronous,
    /// Commits wait for a standby, and an earlier commit of this program has been waiting for over 10 s.
    Hanging,
}

/// Says which server and table a login has reached, as which role, and with which settings. A session does the same as
/// any newer one with an equal origin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Origin {
    /// The result of `sql::session::ORIGIN`.
    pub(super) text: String,
    pub(super) access: Access,
    pub(super) commits: Commits,
}

#[cfg(test)]
impl Origin {
    pub(crate) fn named(name: impl ToString) -> Self {
        Self { text: name.to_string(), access: Access::Writable, commits: Commits::Local }
    }
}

/// The facts about its server that a new session queries right after the login.
#[derive(Debug, Clone, Copy)]
pub(super) struct LoginFacts {
    pub(super) access: Access,
    pub(super) commits: Commits,
    pub(super) has_transaction_timeout: bool,
    pub(super) round_trip: Duration,
}

impl LoginFacts {
    pub(super) fn run(client: &mut Client) -> Result<Self, postgres::Error> {
        let started = Instant::now();
        let row = client.row(sql::session::FACTS, values![])?;
        let round_trip = started.elapsed();

        let is_standby: bool = row.try_get("is_standby")?;
        let is_read_only: bool = row.try_get("is_read_only")?;
        let access = if is_standby {
            Access::Standby
        } else if is_read_only {
            // The server is a primary, but read-only by default. `pg_settings` shows whether that applies to the whole
            // server. Some roles may not read that view, so if the query fails, assume that it does.
            let is_fenced = client.value(sql::session::FENCED, values![]).unwrap_or(true);
            if is_fenced { Access::Fenced } else { Access::ReadOnlyByDefault }
        } else {
            Access::Writable
        };

        let is_synchronous: bool = row.try_get("is_synchronous")?;
        let commits = if is_synchronous {
            // The query fails if the role may not read `pg_stat_activity`. That must not stop the relay, so assume that
            // no commit hangs.
            let do_commits_hang = client.value(sql::session::COMMITS_HANG, values![]).unwrap_or(false);
            if do_commits_hang { Commits::Hanging } else { Commits::Synchronous }
        } else {
            Commits::Local
        };

        Ok(Self {
            access,
            commits,
            round_trip,
            has_transaction_timeout: row.try_get("has_transaction_timeout")?,
        })
    }
}

/// Returns why a server does not suit the URL's `target_session_attrs`, for example because it is a standby. Returns
/// `None` if the server suits, so that no further server needs to be tried.
pub(super) fn skip_reason(wanted: SessionAttrs, access: Access) -> Option<&'static str> {
    match (wanted, access) {
        (SessionAttrs::ReadOnly, Access::Writable) => {
            Some("the database accepts writes, but target_session_attrs asks for a read-only one")
        }
        (SessionAttrs::Any | SessionAttrs::ReadOnly, _) | (_, Access::Writable) => None,
        (_, Access::Standby) => Some("database does not allow writes: it is a standby"),
        (_, Access::ReadOnlyByDefault) => Some(
            "default_transaction_read_only is on, but target_session_attrs asks for a session that can write",
        ),
        (_, Access::Fenced) => Some(
            "default_transaction_read_only is on for the whole server, and another host may now be the \
             primary; to read from this server anyway, set target_session_attrs=primary",
        ),
    }
}

/// Returns whether a server that is read-only by default may be used after all, when the URL lists no better one.
/// `all_answered` says that every listed server accepted a session. If one did not, that server may be the new primary
/// after a failover.
pub(super) fn is_usable_as_fallback(wanted: SessionAttrs, access: Access, all_answered: bool) -> bool {
    match access {
        Access::ReadOnlyByDefault => true,
        Access::Fenced => all_answered || wanted == SessionAttrs::Primary,
        Access::Writable | Access::Standby => false,
    }
}
