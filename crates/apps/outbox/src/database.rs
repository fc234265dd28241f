//! The URL of a database, and connections to it.

use std::error::Error as _;
use std::path::PathBuf;
use std::time::Duration;

use futures::future::join3;
use percent_encoding::percent_decode_str;
use quipu_tls::{ClientFiles, FileError, PostgresTls, Verification};
use tokio::task::JoinSet;
use tokio_postgres::config::{SslMode, TargetSessionAttrs};
use tokio_postgres::error::SqlState;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Config, Row};

use crate::tls::Connector;

pub(crate) type Result<T> = std::result::Result<T, DatabaseError>;

/// Starts each transaction:
///
/// - Isolation: at a stricter level, concurrent changes would fail statements.
/// - `enable_*`: the table grows and shrinks faster than its statistics follow, so the planner must
///   use the indexes.
/// - `jit`: compiling takes longer than these short statements run.
/// - `synchronous_commit`: a commit that is lost in a crash only repeats events.
/// - `row_security`: a policy must be an error, because it would hide rows or prevent their
///   deletion.
const BEGIN: &str = "BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL enable_seqscan = off; \
    SET LOCAL enable_bitmapscan = off; SET LOCAL enable_sort = off; SET LOCAL jit = off; \
    SET LOCAL synchronous_commit = off; SET LOCAL row_security = off";

/// Why the relay cannot use its database.
#[derive(Debug, thiserror::Error)]
pub enum DatabaseError {
    #[error("the PostgreSQL URL is invalid: {0}")]
    Url(String),
    #[error(transparent)]
    File(#[from] FileError),
    #[error(
        "the database lacks the table quipu_outbox, quipu_outbox_published or quipu_outbox_lease: \
         run the output of `quipu outbox schema` in it"
    )]
    NoTable,
    #[error(
        "the pooler is in statement mode, but the relay needs transactions: use a pool in \
         transaction or session mode, or connect to PostgreSQL directly"
    )]
    StatementPooling,
    #[error("the lease has expired, and another relay has taken over")]
    LeaseLost,
    #[error(
        "the outbox was published to another cluster, {former_id}, so this one may lack events: \
         run `quipu outbox republish --since TIME` with the time that the restore has printed, or \
         with 0s if no event is missing"
    )]
    ClusterChanged { former_id: String },
    #[error(
        "a relay is active: stop all relays, and wait for the --timeout of one that has not \
         stopped cleanly"
    )]
    RelayActive,
    #[error("PostgreSQL denies access: {0}")]
    Denied(String),
    #[error("the connection to PostgreSQL failed: {0}")]
    Connection(String),
    #[error("PostgreSQL reports: {0}")]
    Statement(String),
}

impl From<tokio_postgres::Error> for DatabaseError {
    fn from(error: tokio_postgres::Error) -> Self {
        let Some(error) = error.as_db_error() else { return Self::Connection(cause(&error)) };
        // The error's detail is omitted, because it may quote a row.
        let message = error.message().to_owned();
        match *error.code() {
            SqlState::UNDEFINED_TABLE => Self::NoTable,
            SqlState::INVALID_PASSWORD
            | SqlState::INVALID_AUTHORIZATION_SPECIFICATION
            | SqlState::INSUFFICIENT_PRIVILEGE => Self::Denied(message),
            // PgBouncer uses this code for all its errors.
            SqlState::PROTOCOL_VIOLATION if message.contains("statement pooling") => {
                Self::StatementPooling
            }
            _ => Self::Statement(message),
        }
    }
}

fn cause(error: &tokio_postgres::Error) -> String {
    error.source().unwrap_or(error).to_string()
}

/// How to connect to PostgreSQL.
#[derive(Debug)]
pub struct Database {
    config: Config,
    files: ClientFiles,
    verification: Verification,
    timeout: Duration,
}

/// A connection to PostgreSQL or to a pooler. Dropping it closes the socket, even if the server
/// does not respond.
pub(crate) struct Connection {
    client: Client,
    pub(crate) timeout: Duration,
    _driver: JoinSet<std::result::Result<(), tokio_postgres::Error>>,
}

impl Database {
    /// Parses a URL in libpq's format. `timeout` limits each connection attempt and statement.
    ///
    /// # Errors
    /// [`DatabaseError::Url`].
    pub fn new(url: &str, timeout: Duration) -> Result<Self> {
        let invalid = |reason: &str| DatabaseError::Url(reason.to_owned());
        let Some(("postgres" | "postgresql", rest)) = url.split_once("://") else {
            return Err(invalid("write postgres://USER@HOST:PORT/DATABASE"));
        };
        // With an unescaped separator in the password, the rest of the password would be parsed as
        // a host or database name, and would then appear in error messages.
        if rest.rsplit_once('@').is_some_and(|(login, _)| login.contains(['@', '/', '?'])) {
            return Err(invalid("write @, / and ? in a name or password as %40, %2F and %3F"));
        }

        let (base, query) = url.split_once('?').unwrap_or((url, ""));
        let mut parameters: Vec<&str> = query.split_terminator('&').collect();
        // Remove the TLS parameters and apply them here. `tokio-postgres` supports neither
        // certificate files nor the modes `verify-ca` and `verify-full`.
        let mode = take_parameter(&mut parameters, "sslmode");
        let ca = take_parameter(&mut parameters, "sslrootcert");
        let certificate = take_parameter(&mut parameters, "sslcert");
        let key = take_parameter(&mut parameters, "sslkey");

        let url = format!("{base}?{}", parameters.join("&"));
        let mut config: Config = url.parse().map_err(|error| invalid(&cause(&error)))?;
        let (mode, verification) = tls_mode(mode.as_deref(), ca.as_deref()).map_err(invalid)?;
        if certificate.is_some() != key.is_some() {
            return Err(invalid("set both sslcert and sslkey, or neither"));
        }

        config.ssl_mode(mode).target_session_attrs(TargetSessionAttrs::ReadWrite);
        if config.get_password().is_none()
            && let Some(password) = environment_variable("password")
        {
            config.password(password);
        }
        if config.get_application_name().is_none() {
            config.application_name(crate::SERVICE);
        }
        if config.get_connect_timeout().is_none() {
            // This timeout applies to each host. Use only a part of the total, so that there is
            // time to try the URL's other hosts.
            config.connect_timeout(timeout / 4);
        }

        let files = ClientFiles {
            ca: ca.filter(|ca| ca != "system").map(PathBuf::from),
            trusts_system: false,
            certificate: certificate.map(PathBuf::from).zip(key.map(PathBuf::from)),
        };
        Ok(Self { config, files, verification, timeout })
    }

    /// Connects with the current certificate files, and checks that transactions are allowed.
    pub(crate) async fn connect(&self) -> Result<Connection> {
        let tls = Connector(PostgresTls::load(&self.files, self.verification)?);
        let (client, socket) =
            with_timeout(self.timeout, Box::pin(self.config.connect(tls))).await?;
        let mut driver = JoinSet::new();
        driver.spawn(socket);

        // A pooler in statement mode rejects the first request that leaves a transaction open.
        with_timeout(self.timeout, client.batch_execute(&begin(self.timeout))).await?;
        with_timeout(self.timeout, client.batch_execute("COMMIT")).await?;
        Ok(Connection { client, timeout: self.timeout, _driver: driver })
    }
}

impl Connection {
    /// Executes a statement in its own transaction, in one round trip.
    pub(crate) async fn query(
        &self,
        sql: &str,
        values: &[(&(dyn ToSql + Sync), Type)],
    ) -> Result<Vec<Row>> {
        let begin = begin(self.timeout);
        let transaction = Box::pin(async {
            // Each request is sent when it is first polled, so in this order. After an error,
            // `COMMIT` rolls back. Unlike `query`, `query_typed` prepares no named statement.
            let (begun, rows, committed) = join3(
                self.client.batch_execute(&begin),
                self.client.query_typed(sql, values),
                self.client.batch_execute("COMMIT"),
            )
            .await;
            begun?;
            let rows = rows?;
            committed.map(|()| rows)
        });
        with_timeout(self.timeout, transaction).await
    }
}

/// Starts a transaction that PostgreSQL aborts if its statement or the relay stalls.
fn begin(timeout: Duration) -> String {
    let timeout_ms = timeout.as_millis();
    format!(
        "{BEGIN}; SET LOCAL statement_timeout = {timeout_ms}; \
         SET LOCAL idle_in_transaction_session_timeout = {timeout_ms}"
    )
}

/// Removes a parameter from a URL's query. Returns its last value, or else its environment
/// variable.
fn take_parameter(parameters: &mut Vec<&str>, name: &str) -> Option<String> {
    let prefix = format!("{name}=");
    let last = parameters.extract_if(.., |parameter| parameter.starts_with(&prefix)).last();
    let Some(parameter) = last else { return environment_variable(name) };
    Some(percent_decode_str(&parameter[prefix.len()..]).decode_utf8_lossy().into_owned())
}

/// The environment variable that libpq reads for a parameter.
fn environment_variable(parameter: &str) -> Option<String> {
    std::env::var(format!("PG{}", parameter.to_uppercase())).ok().filter(|it| !it.is_empty())
}

/// The meaning of `sslmode` and `sslrootcert`, as in libpq.
fn tls_mode(
    mode: Option<&str>,
    ca: Option<&str>,
) -> std::result::Result<(SslMode, Verification), &'static str> {
    let implied = if ca.is_some() { Verification::Ca } else { Verification::None };
    match (mode, ca) {
        (Some("verify-full"), _) | (None, Some("system")) => {
            Ok((SslMode::Require, Verification::Full))
        }
        // Trusting the system's CAs requires `verify-full`. A public CA issues certificates to any
        // applicant, so without a check of the host name any server would be accepted.
        (_, Some("system")) | (Some("verify-ca"), None) => {
            Err("set sslmode=verify-full, or sslrootcert to the file of a CA")
        }
        (Some("require" | "verify-ca"), _) => Ok((SslMode::Require, implied)),
        (None | Some("allow" | "prefer"), _) => Ok((SslMode::Prefer, implied)),
        (Some("disable"), _) => Ok((SslMode::Disable, Verification::None)),
        _ => Err("sslmode must be disable, allow, prefer, require, verify-ca or verify-full"),
    }
}

async fn with_timeout<T>(
    timeout: Duration,
    call: impl Future<Output = std::result::Result<T, tokio_postgres::Error>>,
) -> Result<T> {
    match tokio::time::timeout(timeout, call).await {
        Ok(result) => Ok(result?),
        Err(_) => Err(DatabaseError::Connection(format!("no response for {timeout:?}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalid_url_is_explained_without_its_password() {
        for (url, expected) in [
            ("host=db password=secret", "write postgres://"),
            ("postgres://ana:a@secret@db/shop", "%40"),
            ("postgres://ana:a?secret=@db/shop", "%3F"),
            ("postgres://ana:secret/shop", "port"),
            ("postgres://ana:secret@db?colour=red", "colour"),
            ("postgres://ana:secret@db?sslmode=yes", "sslmode must be"),
            ("postgres://ana:secret@db?sslmode=require&sslrootcert=system", "verify-full"),
            ("postgres://ana:secret@db?sslcert=ana.crt", "sslkey"),
        ] {
            let error = Database::new(url, Duration::from_secs(3)).unwrap_err().to_string();
            assert!(error.contains(expected) && !error.contains("secret"), "{url}: {error}");
        }
    }
}
