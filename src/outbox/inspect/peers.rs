//! Finds the other relays that work on the same table. With one statement, each new session announces a few facts about
//! its relay through advisory locks, and compares them with the facts that other relays announce.

use postgres::Client;

use crate::config::Database;
use crate::error::Result;
use crate::outbox::PooledSession;
use crate::outbox::sql::{self, ClientExt, quoted_table, values};
use crate::outbox::table::QueryResult;

/// The facts that a relay announces to the other relays on its table.
pub(crate) struct RelayFacts {
    /// The relay's random id.
    pub(crate) relay: String,
    pub(crate) vhost: String,
    pub(crate) cluster: String,
    /// True if the broker's cluster was given a name, and so does not report a default such as `rabbit@host`.
    pub(crate) is_cluster_named: bool,
    pub(crate) hosts: String,
    pub(crate) routes: Option<String>,
}

impl RelayFacts {
    /// Returns the facts in the order in which they are announced, and in which [`Peer::new`] reads them. Other
    /// versions of outboxd read this list too, as far as they know it, so its order must not change.
    pub(crate) fn into_list(self) -> Vec<String> {
        let Self { relay, vhost, cluster, is_cluster_named, hosts, routes } = self;
        let mut list = vec![relay, vhost, cluster, is_cluster_named.to_string(), hosts];
        list.extend(routes);
        list
    }
}

/// A relay's session on the same table. Each flag says whether that relay announces the same fact as this relay.
pub(crate) struct Peer {
    /// The description of the database session, such as `session 42 of app from 10.0.0.7`.
    pub(crate) session: String,
    /// True if the session is another one of this relay's own.
    pub(crate) same_relay: bool,
    pub(crate) same_vhost: bool,
    pub(crate) same_cluster: bool,
    /// True if both clusters were given a name, or neither was.
    pub(crate) same_naming: bool,
    pub(crate) same_hosts: bool,
    /// This is `None` unless both relays announce their routes. Older relays do not.
    pub(crate) same_routes: Option<bool>,
}

impl Peer {
    /// Names the flags in `same`, which has the order of [`RelayFacts::into_list`]. Returns `None` if the session lacks
    /// one of the facts that every relay announces.
    pub(crate) fn new(session: String, same: &[bool]) -> Option<Self> {
        let (&[same_relay, same_vhost, same_cluster, same_naming, same_hosts], rest) =
            same.split_first_chunk::<5>()?;
        let same_routes = match *rest {
            [same_routes] => Some(same_routes),
            _ => None,
        };
        Some(Self { session, same_relay, same_vhost, same_cluster, same_naming, same_hosts, same_routes })
    }
}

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
) -> QueryResult<(Vec<Peer>, bool)> {
    let mut peers = Vec::new();
    let mut is_direct = false;
    for row in client.rows(sql::status::PEERS, values![table, facts, application_name])? {
        is_direct = row.try_get("is_direct")?;
        if let Some(same) = row.try_get::<_, Option<Vec<bool>>>("same")? {
            peers.extend(Peer::new(row.try_get("who")?, &same));
        }
    }
    Ok((peers, is_direct))
}
