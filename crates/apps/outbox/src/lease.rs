//! Elects the active relay through a row of `quipu_outbox_lease`, by PostgreSQL's clock.
//!
//! An advisory lock would belong to a session, which a pooler shares among its clients.
//!
//! Among relays, the lease only avoids duplicates. The order of first copies does not depend on it:
//! no relay publishes a row before the previous row of its key was acknowledged and moved.

use tokio_postgres::Row;
use tokio_postgres::types::Type;

use crate::database::{Connection, DatabaseError, Result};

/// Returns a row unless another relay holds the lease.
const ACQUIRE: &str = "INSERT INTO quipu_outbox_lease AS lease
    (outbox, holder, expires_at, cluster_id)
    VALUES ('quipu_outbox'::regclass::oid, $1, clock_timestamp() + make_interval(secs => $2), $3)
    ON CONFLICT (outbox) DO UPDATE
    SET holder = excluded.holder, expires_at = excluded.expires_at, cluster_id = excluded.cluster_id
    WHERE lease.holder = excluded.holder OR lease.expires_at < clock_timestamp()
    RETURNING true";

/// One relay's access to the lease. The relay keeps the lease when it reconnects.
pub(crate) struct Lease {
    holder: String,
    cluster_id: String,
}

impl Lease {
    /// Chooses a random identity, and checks the table's columns and privileges.
    pub(crate) async fn new(connection: &Connection, cluster_id: String) -> Result<Self> {
        let rows = connection.query("SELECT gen_random_uuid()::text", &[]).await?;
        let lease = Self { holder: rows[0].try_get(0)?, cluster_id };
        lease.query(connection, &format!("EXPLAIN {ACQUIRE}")).await?;
        lease.check_cluster(connection).await?;
        Ok(lease)
    }

    /// Fails if the last active relay used another cluster. After a restore, the waiting rows would
    /// otherwise overtake the lost rows of their keys.
    async fn check_cluster(&self, connection: &Connection) -> Result<()> {
        let sql = "SELECT cluster_id FROM quipu_outbox_lease
            WHERE outbox = 'quipu_outbox'::regclass::oid AND cluster_id <> $1";
        let rows = connection.query(sql, &[(&self.cluster_id, Type::TEXT)]).await?;
        match rows.first() {
            Some(row) => Err(DatabaseError::ClusterChanged { former_id: row.try_get(0)? }),
            None => Ok(()),
        }
    }

    /// Acquires or renews the lease for the connection's timeout. Returns whether it did.
    pub(crate) async fn try_acquire(&self, connection: &Connection) -> Result<bool> {
        Ok(!self.query(connection, ACQUIRE).await?.is_empty())
    }

    /// Lets a standby take over immediately, if this relay holds the lease.
    pub(crate) async fn release(&self, connection: &Connection) -> Result<()> {
        let sql = "UPDATE quipu_outbox_lease SET expires_at = '-infinity' WHERE holder = $1";
        connection.query(sql, &[(&self.holder, Type::TEXT)]).await?;
        Ok(())
    }

    async fn query(&self, connection: &Connection, sql: &str) -> Result<Vec<Row>> {
        let seconds = connection.timeout.as_secs_f64();
        let (holder, cluster_id) = (&self.holder, &self.cluster_id);
        connection
            .query(sql, &[(holder, Type::TEXT), (&seconds, Type::FLOAT8), (cluster_id, Type::TEXT)])
            .await
    }
}
