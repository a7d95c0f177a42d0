//! Finds the other relays that work on the same table. With one statement, each new session announces a few facts about
//! its relay through advisory locks, and compares them with the facts that other relays announce.

use postgres::Client;

use crate::config::Database;
use crate::error::Result;
use crate::outbox::PooledSession;
use crate::outbox::sql::{self, Run, quoted_table, values};
use crate::outbox::table::Queried;

/// The description of another relay's session, and one flag for each of our facts. A flag is true if the other relay
/// announces the same value.
pub(crate) type Peer = (String, Vec<bool>);

impl PooledSession {
    pub(in crate::outbox) fn meet_peers(&mut self, database: &Database, facts: &[String]) -> Result<()> {
        if facts.is_empty() || self.has_met_peers {
            return Ok(());
        }
        self.has_met_peers = true;

        let table = quoted_table(&database.table);
        let facts = facts.to_vec();
        let name = self.session.application_name.clone();
        let found =
            self.session.call_with_prepared("looking for other relays", move |client, prepared| {
                // An error is ignored, because a role that may not run this statement can still relay events.
                let Ok((peers, is_direct)) = show(client, &table, &facts, Some(&name)) else {
                    return Ok(None);
                };
                if is_direct {
                    prepared.allow();
                }
                Ok(Some((peers, is_direct)))
            })?;
        if let Some((peers, is_direct)) = found {
            self.peers = Some(peers);
            self.is_direct = is_direct;
        }
        Ok(())
    }
}

/// Announces `facts` to other relays. Returns those relays, and whether this session is known to reach the server
/// without a pooler. If `application_name` is `None`, the session only reads and announces nothing.
pub(super) fn show(
    client: &mut Client,
    table: &str,
    facts: &[String],
    application_name: Option<&str>,
) -> Queried<(Vec<Peer>, bool)> {
    let mut peers = Vec::new();
    let mut is_direct = false;
    for row in client.rows(sql::status::PEERS, values![table, facts, application_name])? {
        is_direct = row.try_get("is_direct")?;
        if let Some(same) = row.try_get("same")? {
            peers.push((row.try_get("who")?, same));
        }
    }
    Ok((peers, is_direct))
}
