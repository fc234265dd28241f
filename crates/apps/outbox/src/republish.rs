//! Moves published rows back into `quipu_outbox`, after the cluster has lost their events.

use quipu_types::TimestampMs;
use tokio_postgres::types::Type;

use crate::database::{Database, DatabaseError, Result};
use crate::table::COLUMNS;

/// The result of [`republish`].
#[derive(Debug)]
pub struct Republished {
    /// The number of rows that were moved.
    pub rows: i64,
    /// When the newest row that is no longer kept was published.
    pub pruned_until: Option<TimestampMs>,
}

/// Moves back the rows that were published at or after `since`, and lets the relays use another
/// cluster. An empty `topics` selects all topics.
///
/// The rows keep their numbers, so they precede the waiting rows of their keys.
///
/// # Errors
/// [`DatabaseError::RelayActive`], because a row in flight would overtake the earlier rows of its
/// key, and the errors of PostgreSQL. Either all rows are moved, or none.
pub async fn republish(
    database: &Database,
    since: TimestampMs,
    topics: &[String],
) -> Result<Republished> {
    // The lock on the lease's row keeps every relay inactive until the commit. That commit is
    // synchronous, because no relay would repeat it after a crash of PostgreSQL.
    let sql = format!(
        "WITH expired AS (
            INSERT INTO quipu_outbox_lease AS lease (outbox, holder, expires_at)
            VALUES ('quipu_outbox'::regclass::oid, '', '-infinity')
            ON CONFLICT (outbox) DO UPDATE SET cluster_id = NULL
            WHERE lease.expires_at < clock_timestamp() RETURNING pruned_until),
        chosen AS (
            DELETE FROM quipu_outbox_published
            WHERE EXISTS (SELECT FROM expired) AND published_at >= to_timestamp($1::float8 / 1000)
                AND (cardinality($2) = 0 OR topic = ANY($2))
            RETURNING {COLUMNS}),
        moved AS (INSERT INTO quipu_outbox ({COLUMNS}) SELECT {COLUMNS} FROM chosen RETURNING n)
        SELECT (SELECT count(*) FROM moved), (date_part('epoch', pruned_until) * 1000)::int8,
            set_config('synchronous_commit', 'on', true)
        FROM expired"
    );
    let since_ms = since.get();
    let connection = database.connect().await?;
    let rows =
        connection.query(&sql, &[(&since_ms, Type::INT8), (&topics, Type::TEXT_ARRAY)]).await?;

    let row = rows.first().ok_or(DatabaseError::RelayActive)?;
    let pruned_until_ms: Option<i64> = row.try_get(1)?;
    Ok(Republished { rows: row.try_get(0)?, pruned_until: pruned_until_ms.map(TimestampMs::new) })
}
