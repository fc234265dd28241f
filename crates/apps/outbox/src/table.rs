//! The relay's statements. Each reads a bounded number of rows, however many are blocked.

use bytes::Bytes;
use quipu_types::limits::BATCH_BYTES_MAX;
use tokio_postgres::types::Type;

use crate::database::{Connection, Database, Result};
use crate::row::{Payload, Rejection, Row};

/// The most rows that one scan reads, and that one topic has in flight.
pub(crate) const PAGE_ROWS: usize = 1_000;
/// The first half of the advisory lock's key. The second half is the table's OID.
const LOCK_CLASS: i32 = i32::from_be_bytes(*b"quip");
/// The settings of a session:
///
/// - `enable_*`: the table grows and shrinks faster than its statistics follow, so the planner must
///   use the indexes.
/// - `jit`: compiling takes longer than these short statements run.
/// - `synchronous_commit`: a commit that is lost in a crash only repeats events.
/// - `row_security`: a policy must be an error, because it would hide rows or prevent their
///   deletion.
/// - `default_transaction_isolation`: at a stricter level, concurrent changes would fail
///   statements.
const SETTINGS: &str = "SET enable_seqscan = off; SET enable_bitmapscan = off; \
    SET enable_sort = off; SET jit = off; SET synchronous_commit = off; SET row_security = off; \
    SET default_transaction_isolation = 'read committed'";
/// Whether the row `o` may be published. It must have no error, and its key no earlier row.
///
/// With `key = o.key`, the planner would drop `key` from the order, and could then walk the primary
/// key through the rows of all keys. With `BETWEEN`, only the index by key provides the order. The
/// search runs backwards, because a key's deleted rows stay at its start in the index until a
/// vacuum.
const IS_HEAD: &str = "o.error IS NULL AND (
    SELECT n FROM quipu_outbox WHERE topic = o.topic AND key BETWEEN o.key AND o.key AND n < o.n
    ORDER BY key DESC, n DESC LIMIT 1) IS NULL";
/// The memory that a row needs: its key, headers and payload, and an estimated 512 bytes for the
/// rest. PostgreSQL knows a payload's length without reading the payload.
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
pub(crate) struct Table {
    connection: Connection,
}

impl Table {
    /// Connects, and checks columns and privileges: a relay that cannot delete would publish the
    /// same rows endlessly.
    pub(crate) async fn open(database: &Database) -> Result<Self> {
        let table = Self { connection: database.connect(SETTINGS).await? };
        table.check_access().await?;
        Ok(table)
    }

    /// Runs the main statements on no rows. PostgreSQL checks their columns and privileges anyway.
    async fn check_access(&self) -> Result<()> {
        let any_topic = "";
        self.load(any_topic, &[]).await?;
        self.delete(&[]).await?;
        Ok(())
    }

    /// Tries to become the active relay for the rest of the session. Returns whether it did.
    pub(crate) async fn try_lock(&self) -> Result<bool> {
        let sql = "SELECT WHERE pg_try_advisory_lock($1, 'quipu_outbox'::regclass::int)";
        Ok(!self.connection.query(sql, &[(&LOCK_CLASS, Type::INT4)]).await?.is_empty())
    }

    /// Terminates the session that holds the lock if it has been silent for the timeout. Unlike
    /// `idle_session_timeout`, this also covers a relay that froze in the middle of a statement.
    /// Returns whether there was such a session.
    pub(crate) async fn terminate_silent_holder(&self) -> Result<bool> {
        // An `objsubid` of 2 marks an advisory lock whose key is a pair of integers.
        let sql = "SELECT pg_terminate_backend(pid) FROM pg_locks JOIN pg_stat_activity USING (pid)
            WHERE locktype = 'advisory' AND granted AND datname = current_database()
            AND (classid, objid, objsubid) = ($1::oid, 'quipu_outbox'::regclass::oid, 2)
            AND state_change < now() - make_interval(secs => $2)";
        let seconds = self.connection.timeout.as_secs_f64();
        let sessions = self
            .connection
            .query(sql, &[(&LOCK_CLASS, Type::INT4), (&seconds, Type::FLOAT8)])
            .await?;
        Ok(!sessions.is_empty())
    }

    /// Scans one page of the rows from `first` to `last`.
    pub(crate) async fn scan(&self, first: i64, last: i64) -> Result<Page> {
        // Blocked rows are returned too, so that they count towards the page's limit. Their size is
        // not computed, and is null.
        let sql = format!(
            "SELECT n, topic, CASE WHEN {IS_HEAD} THEN {SIZE} END FROM quipu_outbox o
            WHERE n BETWEEN $1 AND $2 ORDER BY n LIMIT {PAGE_ROWS}"
        );
        let rows =
            self.connection.query(&sql, &[(&first, Type::INT8), (&last, Type::INT8)]).await?;
        let last = rows.last().map(|row| row.try_get(0)).transpose()?;
        Ok(Page { heads: parse_heads(&rows)?, last, is_full: rows.len() == PAGE_ROWS })
    }

    /// Reads the given rows that are still heads of the topic. It skips a row that an open
    /// transaction has changed, because deleting that row would block the relay.
    pub(crate) async fn load(&self, topic: &str, numbers: &[i64]) -> Result<Vec<Row>> {
        let sql = format!(
            "SELECT n, id::text, key, headers::text, to_json(created_at) #>> '{{}}',
                coalesce(octet_length(payload), 0),
                CASE WHEN octet_length(payload) <= {BATCH_BYTES_MAX} THEN payload END
            FROM quipu_outbox o WHERE n = ANY($1) AND topic = $2 AND {IS_HEAD}
            ORDER BY n FOR UPDATE SKIP LOCKED"
        );
        let rows = self
            .connection
            .query(&sql, &[(&numbers, Type::INT8_ARRAY), (&topic, Type::TEXT)])
            .await?;

        // Drop each raw row once it is copied, so that the payloads are not all in memory twice.
        rows.into_iter().map(|row| parse_row(&row)).collect()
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
        parse_heads(&self.connection.query(&sql, &[(&numbers, Type::INT8_ARRAY)]).await?)
    }

    /// Sets the `error` of rows.
    pub(crate) async fn reject(&self, rows: &[Rejection]) -> Result<()> {
        // A reason may quote the payload, whose characters the database's encoding may not have.
        let reasons: Vec<String> =
            rows.iter().map(|row| row.reason.replace(|it| !matches!(it, ' '..='~'), "?")).collect();
        let numbers: Vec<i64> = rows.iter().map(|row| row.n).collect();

        let sql = "UPDATE quipu_outbox SET error = $2[array_position($1, n)] WHERE n = ANY($1)";
        self.connection
            .query(sql, &[(&numbers, Type::INT8_ARRAY), (&reasons, Type::TEXT_ARRAY)])
            .await?;
        Ok(())
    }

    /// Describes the first row if it has waited for more than 30 s.
    pub(crate) async fn describe_overdue(&self) -> Result<Option<String>> {
        let sql = "SELECT format('row %s for the topic %s has waited since %s%s',
                n, to_json(topic), created_at, ': ' || left(error, 1000))
            FROM (SELECT * FROM quipu_outbox ORDER BY n LIMIT 1) o
            WHERE created_at < now() - interval '30 s'";
        let rows = self.connection.query(sql, &[]).await?;
        Ok(rows.first().map(|row| row.try_get(0)).transpose()?)
    }
}

/// Reads the columns that [`Table::load`] selects.
fn parse_row(row: &tokio_postgres::Row) -> Result<Row> {
    let payload_bytes = length(row.try_get(5)?);
    let payload = match row.try_get::<_, Option<Vec<u8>>>(6)? {
        Some(payload) => Payload::Loaded(Bytes::from(payload)),
        None if payload_bytes > BATCH_BYTES_MAX => Payload::TooLarge { bytes: payload_bytes },
        None => Payload::Null,
    };

    Ok(Row {
        n: row.try_get(0)?,
        id: row.try_get(1)?,
        key: row.try_get(2)?,
        headers: row.try_get(3)?,
        created_at: row.try_get(4)?,
        payload,
    })
}

/// Reads rows of number, topic and size. It skips a row with a null size, by which [`Table::scan`]
/// marks a row that is not a head.
fn parse_heads(rows: &[tokio_postgres::Row]) -> Result<Vec<Head>> {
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
