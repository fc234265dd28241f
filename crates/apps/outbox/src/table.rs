//! The relay's statements. Each reads a bounded number of rows, however many are blocked.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use quipu_types::limits::BATCH_BYTES_MAX;
use tokio_postgres::types::Type;

use crate::database::{Connection, Database, Result};
use crate::row::{Payload, Rejection, Row};

/// The most rows that one scan reads, and that one topic has in flight.
pub(crate) const PAGE_ROWS: usize = 1_000;
/// The columns that a row keeps when it moves to `quipu_outbox_published` and back.
pub(crate) const COLUMNS: &str = "n, id, topic, key, headers, payload, created_at";
/// The most rows that one statement prunes. It exceeds the rows that the relay can publish between
/// two such statements, so that pruning keeps up.
const PRUNED_ROWS_MAX: usize = 5_000;
/// The stored size of the rows at which a statement prunes no further row.
const PRUNED_BYTES_MAX: usize = 64 << 20;
/// The most rows that are counted for the metrics.
const COUNTED_ROWS_MAX: usize = 100_000;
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

/// The first [`COUNTED_ROWS_MAX`] rows.
pub(crate) struct Backlog {
    pub(crate) rows: i32,
    pub(crate) rejected_rows: i32,
    pub(crate) oldest_age_seconds: f64,
}

/// A connection to the tables `quipu_outbox` and `quipu_outbox_published`.
pub(crate) struct Table {
    pub(crate) connection: Connection,
}

impl Table {
    /// Connects, and checks columns and privileges: a relay that cannot delete would publish the
    /// same rows endlessly.
    pub(crate) async fn open(database: &Database) -> Result<Self> {
        let table = Self { connection: database.connect().await? };
        table.check_access().await?;
        Ok(table)
    }

    /// Runs the main statements on no rows. PostgreSQL checks their columns and privileges anyway.
    async fn check_access(&self) -> Result<()> {
        let any_topic = "";
        self.load(any_topic, &[]).await?;
        self.mark_published(&[]).await?;
        self.prune(SystemTime::UNIX_EPOCH, Duration::MAX).await?;
        Ok(())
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

    /// Selects the given rows that are still heads. It skips a row that an open transaction has
    /// changed, because deleting that row would block the relay.
    async fn unlocked_heads(&self, numbers: &[i64]) -> Result<Vec<i64>> {
        let sql = format!(
            "SELECT ARRAY(SELECT n FROM quipu_outbox o WHERE n = ANY($1) AND {IS_HEAD}
                FOR UPDATE SKIP LOCKED)"
        );
        let rows = self.connection.query(&sql, &[(&numbers, Type::INT8_ARRAY)]).await?;
        Ok(rows[0].try_get(0)?)
    }

    /// Reads the given rows that are still unlocked heads of the topic.
    pub(crate) async fn load(&self, topic: &str, numbers: &[i64]) -> Result<Vec<Row>> {
        // The content is read without row locks. A relay that freezes while it receives a large
        // response would keep them, because `statement_timeout` does not interrupt a blocked send.
        let numbers = self.unlocked_heads(numbers).await?;
        let sql = format!(
            "SELECT n, id::text, key, headers::text, to_json(created_at) #>> '{{}}',
                coalesce(octet_length(payload), 0),
                CASE WHEN octet_length(payload) <= {BATCH_BYTES_MAX} THEN payload END
            FROM quipu_outbox o WHERE n = ANY($1) AND topic = $2 ORDER BY n"
        );
        let rows = self
            .connection
            .query(&sql, &[(&numbers, Type::INT8_ARRAY), (&topic, Type::TEXT)])
            .await?;

        // Drop each raw row once it is copied, so that the payloads are not all in memory twice.
        rows.into_iter().map(|row| parse_row(&row)).collect()
    }

    /// Moves rows to `quipu_outbox_published`, and returns the next row of each of their keys.
    pub(crate) async fn mark_published(&self, numbers: &[i64]) -> Result<Vec<Head>> {
        let sql = format!(
            "WITH o AS (DELETE FROM quipu_outbox WHERE n = ANY($1) RETURNING {COLUMNS}),
            kept AS (INSERT INTO quipu_outbox_published ({COLUMNS}) SELECT {COLUMNS} FROM o)
            SELECT successor.* FROM o, LATERAL (
                SELECT n, topic, {SIZE} FROM quipu_outbox
                WHERE topic = o.topic AND key BETWEEN o.key AND o.key AND n > o.n
                ORDER BY key, n LIMIT 1) successor"
        );
        parse_heads(&self.connection.query(&sql, &[(&numbers, Type::INT8_ARRAY)]).await?)
    }

    /// Deletes one page of the rows that were published at or after `start`, and more than `keep`
    /// ago. Returns the start of the next page, unless this was the last.
    pub(crate) async fn prune(
        &self,
        start: SystemTime,
        keep: Duration,
    ) -> Result<Option<SystemTime>> {
        // Locked rows are skipped, because an open transaction would otherwise block the relay.
        let sql = format!(
            "WITH page AS (
                SELECT ctid AS place, published_at,
                    pg_column_size(headers) + coalesce(pg_column_size(payload), 0) AS bytes
                FROM quipu_outbox_published WHERE published_at >= $1
                    AND published_at < to_timestamp(greatest(date_part('epoch', now()) - $2, 0))
                ORDER BY published_at LIMIT {PRUNED_ROWS_MAX} FOR UPDATE SKIP LOCKED),
            summed AS (SELECT *, sum(bytes) OVER (ROWS UNBOUNDED PRECEDING) AS total FROM page),
            chosen AS (SELECT * FROM summed WHERE total - bytes < {PRUNED_BYTES_MAX}),
            deleted AS (
                DELETE FROM quipu_outbox_published
                WHERE ctid = ANY(ARRAY(SELECT place FROM chosen))),
            recorded AS (
                UPDATE quipu_outbox_lease
                SET pruned_until = greatest(pruned_until, (SELECT max(published_at) FROM chosen))
                WHERE outbox = 'quipu_outbox'::regclass::oid AND EXISTS (SELECT FROM chosen))
            SELECT max(published_at) FROM chosen
            HAVING count(*) = {PRUNED_ROWS_MAX} OR max(total) >= {PRUNED_BYTES_MAX}"
        );
        let seconds = keep.as_secs_f64();
        let rows = self
            .connection
            .query(&sql, &[(&start, Type::TIMESTAMPTZ), (&seconds, Type::FLOAT8)])
            .await?;
        Ok(rows.first().map(|row| row.try_get(0)).transpose()?)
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

    pub(crate) async fn backlog(&self) -> Result<Backlog> {
        // Subtracting the timestamps themselves would fail for an infinite one.
        let sql = format!(
            "SELECT count(*)::int, count(error)::int,
                greatest(date_part('epoch', now()) - date_part('epoch', min(created_at)), 0)
            FROM (SELECT error, created_at FROM quipu_outbox ORDER BY n LIMIT {COUNTED_ROWS_MAX}) o"
        );
        let rows = self.connection.query(&sql, &[]).await?;
        Ok(Backlog {
            rows: rows[0].try_get(0)?,
            rejected_rows: rows[0].try_get(1)?,
            oldest_age_seconds: rows[0].try_get(2)?,
        })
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
