//! The relay's statements. Each reads a bounded number of rows, however many are blocked.

use bytes::Bytes;
use quipu_types::limits::BATCH_BYTES_MAX;
use tokio_postgres::types::Type;

use crate::database::{Connection, Database, Result};
use crate::row::Row;

/// The most rows that one scan reads, and that one topic has in flight.
pub(crate) const PAGE_ROWS: usize = 1_000;
/// The first half of the advisory lock's key. The second half is the table's OID.
const LOCK_CLASS: i32 = i32::from_be_bytes(*b"quip");
/// The table grows and shrinks faster than its statistics follow, so the planner must use the
/// indexes. A commit that is lost in a crash only repeats events, so it need not be awaited.
/// A row security policy must be an error, because it would hide rows or prevent their deletion.
const SETTINGS: &str = "SET enable_seqscan = off; SET enable_bitmapscan = off; \
    SET enable_sort = off; SET jit = off; SET synchronous_commit = off; SET row_security = off; \
    SET default_transaction_isolation = 'read committed'";
/// Whether the row `o` may be published. With `=` instead of `BETWEEN`, the planner could search the
/// primary key. The search runs backwards, because a key's deleted rows stay at its start in the
/// index until a vacuum.
const IS_HEAD: &str = "o.error IS NULL AND (
    SELECT n FROM quipu_outbox WHERE topic = o.topic AND key BETWEEN o.key AND o.key AND n < o.n
    ORDER BY key DESC, n DESC LIMIT 1) IS NULL";
/// The memory that a row needs. PostgreSQL knows a payload's length without reading the payload.
const SIZE: &str = "512 + coalesce(octet_length(key), 0) + octet_length(headers::text)
    + coalesce(octet_length(payload), 0)";

/// The first row of a key, or a row without a key, before its content is read.
pub(crate) struct Head {
    pub(crate) n: i64,
    pub(crate) topic: String,
    pub(crate) bytes: usize,
}

/// The result of a scan.
pub(crate) struct Page {
    pub(crate) heads: Vec<Head>,
    /// The number of the last row that was scanned.
    pub(crate) last: Option<i64>,
    pub(crate) is_full: bool,
}

/// A session on the table `quipu_outbox`.
pub(crate) struct Table(Connection);

impl Table {
    /// Connects, and checks columns and privileges: a relay that cannot delete would publish the
    /// same rows endlessly.
    pub(crate) async fn open(database: &Database) -> Result<Self> {
        let table = Self(database.connect(SETTINGS).await?);
        table.load("", &[]).await?;
        table.delete(&[]).await?;
        Ok(table)
    }

    /// Tries to become the active relay for the rest of the session.
    pub(crate) async fn try_lock(&self) -> Result<bool> {
        let sql = "SELECT WHERE pg_try_advisory_lock($1, 'quipu_outbox'::regclass::int)";
        Ok(!self.0.query(sql, &[(&LOCK_CLASS, Type::INT4)]).await?.is_empty())
    }

    /// Terminates the session that holds the lock if it has been silent for the timeout. Unlike
    /// `idle_session_timeout`, this also covers a relay that froze in the middle of a statement.
    pub(crate) async fn terminate_silent_holder(&self) -> Result<bool> {
        let sql = "SELECT pg_terminate_backend(pid) FROM pg_locks JOIN pg_stat_activity USING (pid)
            WHERE locktype = 'advisory' AND granted AND datname = current_database()
            AND (classid, objid, objsubid) = ($1::oid, 'quipu_outbox'::regclass::oid, 2)
            AND state_change < now() - make_interval(secs => $2)";
        let seconds = self.0.timeout.as_secs_f64();
        let ended =
            self.0.query(sql, &[(&LOCK_CLASS, Type::INT4), (&seconds, Type::FLOAT8)]).await?;
        Ok(!ended.is_empty())
    }

    /// Scans one page of the rows from `first` to `last`.
    pub(crate) async fn scan(&self, first: i64, last: i64) -> Result<Page> {
        let sql = format!(
            "SELECT n, topic, CASE WHEN {IS_HEAD} THEN {SIZE} END FROM quipu_outbox o
            WHERE n BETWEEN $1 AND $2 ORDER BY n LIMIT {PAGE_ROWS}"
        );
        let rows = self.0.query(&sql, &[(&first, Type::INT8), (&last, Type::INT8)]).await?;
        let last = rows.last().map(|row| row.try_get(0)).transpose()?;
        Ok(Page { heads: heads(&rows)?, last, is_full: rows.len() == PAGE_ROWS })
    }

    /// Reads those of the rows that are still heads of the topic. It skips a row that an open
    /// transaction has changed, because deleting that row would block the relay.
    pub(crate) async fn load(&self, topic: &str, numbers: &[i64]) -> Result<Vec<Row>> {
        let sql = format!(
            "SELECT n, id::text, key, headers::text, to_json(created_at) #>> '{{}}',
                coalesce(octet_length(payload), 0),
                CASE WHEN octet_length(payload) <= {BATCH_BYTES_MAX} THEN payload END
            FROM quipu_outbox o WHERE n = ANY($1) AND topic = $2 AND {IS_HEAD}
            ORDER BY n FOR UPDATE SKIP LOCKED"
        );
        let rows =
            self.0.query(&sql, &[(&numbers, Type::INT8_ARRAY), (&topic, Type::TEXT)]).await?;

        let read = |row: tokio_postgres::Row| {
            Ok(Row {
                n: row.try_get(0)?,
                id: row.try_get(1)?,
                key: row.try_get(2)?,
                headers: row.try_get(3)?,
                created_at: row.try_get(4)?,
                payload_bytes: length(row.try_get(5)?),
                payload: row.try_get::<_, Option<Vec<u8>>>(6)?.map(Bytes::from),
            })
        };
        rows.into_iter().map(read).collect()
    }

    /// Deletes rows, and returns the next row of each of their keys.
    pub(crate) async fn delete(&self, numbers: &[i64]) -> Result<Vec<Head>> {
        let sql = format!(
            "WITH o AS (DELETE FROM quipu_outbox WHERE n = ANY($1) RETURNING n, topic, key)
            SELECT successor.* FROM o, LATERAL (
                SELECT n, topic, {SIZE} FROM quipu_outbox
                WHERE topic = o.topic AND key BETWEEN o.key AND o.key AND n > o.n
                ORDER BY key, n LIMIT 1) successor"
        );
        heads(&self.0.query(&sql, &[(&numbers, Type::INT8_ARRAY)]).await?)
    }

    /// Sets the `error` of rows.
    pub(crate) async fn reject(&self, rows: &[(i64, String)]) -> Result<()> {
        // A reason may quote the payload, whose characters the database's encoding may not have.
        let plain = |reason: &str| reason.replace(|it| !matches!(it, ' '..='~'), "?");
        let (numbers, reasons): (Vec<i64>, Vec<String>) =
            rows.iter().map(|(n, reason)| (*n, plain(reason))).unzip();
        let sql = "UPDATE quipu_outbox SET error = $2[array_position($1, n)] WHERE n = ANY($1)";
        self.0
            .query(sql, &[(&numbers, Type::INT8_ARRAY), (&reasons, Type::TEXT_ARRAY)])
            .await
            .map(drop)
    }

    /// Describes the first row if it has waited for more than 30 s.
    pub(crate) async fn overdue(&self) -> Result<Option<String>> {
        let sql = "SELECT format('row %s for the topic %s has waited since %s%s',
                n, to_json(topic), created_at, ': ' || left(error, 1000))
            FROM (SELECT * FROM quipu_outbox ORDER BY n LIMIT 1) o
            WHERE created_at < now() - interval '30 s'";
        Ok(self.0.query(sql, &[]).await?.first().map(|row| row.try_get(0)).transpose()?)
    }
}

/// Reads the number, topic and size of each row that has a size.
fn heads(rows: &[tokio_postgres::Row]) -> Result<Vec<Head>> {
    let mut heads = Vec::new();
    for row in rows {
        if let Some(bytes) = row.try_get(2)? {
            let bytes = length(bytes).min(BATCH_BYTES_MAX);
            heads.push(Head { n: row.try_get(0)?, topic: row.try_get(1)?, bytes });
        }
    }
    Ok(heads)
}

fn length(bytes: i32) -> usize {
    bytes.unsigned_abs() as usize
}
