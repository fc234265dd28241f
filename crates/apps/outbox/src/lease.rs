//! Elects the active relay through a row of `quipu_outbox_lease`, by PostgreSQL's clock.
//!
//! An advisory lock would belong to a session, which a pooler shares among its clients.
//!
//! The lease only avoids duplicates. The order of first copies does not depend on it: no relay
//! publishes a row before the previous row of its key was acknowledged and deleted.

use tokio_postgres::Row;
use tokio_postgres::types::Type;

use crate::database::{Connection, Result};

/// Returns a row unless another relay holds the lease.
const ACQUIRE: &str = "INSERT INTO quipu_outbox_lease AS lease (outbox, holder, expires_at)
    VALUES ('quipu_outbox'::regclass::oid, $1, clock_timestamp() + make_interval(secs => $2))
    ON CONFLICT (outbox) DO UPDATE SET holder = excluded.holder, expires_at = excluded.expires_at
    WHERE lease.holder = excluded.holder OR lease.expires_at < clock_timestamp()
    RETURNING true";

/// One relay's access to the lease. The relay keeps the lease when it reconnects.
pub(crate) struct Lease {
    holder: String,
}

impl Lease {
    /// Chooses a random identity, and checks the table's columns and privileges.
    pub(crate) async fn new(connection: &Connection) -> Result<Self> {
        let rows = connection.query("SELECT gen_random_uuid()::text", &[]).await?;
        let lease = Self { holder: rows[0].try_get(0)? };
        lease.query(connection, &format!("EXPLAIN {ACQUIRE}")).await?;
        Ok(lease)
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
        connection.query(sql, &[(&self.holder, Type::TEXT), (&seconds, Type::FLOAT8)]).await
    }
}
