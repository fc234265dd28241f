//! TLS, logins, access control, the audit log and quotas.

/// Runs cases one after another on one cluster, and reports all failures together.
macro_rules! cases {
    ($site:expr; $($case:ident)+) => {{
        let mut failures = Vec::new();
        $(if let Err(error) = Box::pin($case(&$site)).await {
            failures.push(format!("{}: {error:#}", stringify!($case)));
        })+
        anyhow::ensure!(failures.is_empty(), "{}", failures.join("\n"));
    }};
}

pub(crate) use cases;

mod access;
mod audit;
mod connection;
pub(crate) mod issuer;
mod jwt;
mod plain_build;
mod queues;
mod quotas;
mod requests;
pub(crate) mod secured;
mod stores;
pub(crate) mod tls;

use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use quipu_client::{AccessChange, Client, NewRecord, NewToken, NewTopic, Role, Security, User};

pub(crate) use self::access::commands::quipu;
pub(crate) use self::access::kafka::log_in as log_in_to_kafka;
pub(crate) use self::audit::recording::recorded;
use self::connection::Connection;
use self::secured::Secured;

/// The value of the first event of every topic.
const EVENT: &str = "a confidential event";
/// The limit for what takes less than a second on an idle machine. It is far below the 30 s of a
/// long poll, so a poll that only ran out does not pass.
const PROMPT: Duration = Duration::from_secs(15);

/// A running cluster with a client of its administrator.
pub(crate) struct Site {
    pub(crate) secured: Secured,
    pub(crate) client: Client,
}

impl Site {
    async fn start(nodes: u64, settings: &[&str]) -> Result<Self> {
        Self::of(Box::pin(Secured::start(nodes, settings)).await?).await
    }

    /// Starts a cluster that was prepared. Only node 1 gets its certificate here.
    pub(crate) async fn start_prepared(mut secured: Secured) -> Result<Self> {
        secured.configure_tls(1);
        secured.cluster.start_all()?;
        Box::pin(secured.wait_healthy()).await?;
        Self::of(secured).await
    }

    async fn of(secured: Secured) -> Result<Self> {
        Ok(Self { client: Box::pin(secured.admin_client()).await?, secured })
    }

    /// Stops the nodes without printing their logs.
    pub(crate) fn end(self) {
        self.secured.cluster.end();
    }

    async fn change(&self, change: AccessChange) -> Result<()> {
        Ok(self.client.admin().change_access(vec![change]).await?)
    }

    /// Creates or replaces a user, and its only role, which has the same name.
    pub(crate) async fn set_rules(&self, name: &str, allow: &[&str], deny: &[&str]) -> Result<()> {
        let changes = vec![role(name, allow, deny), user(name, &[name])];
        Ok(self.client.admin().change_access(changes).await?)
    }

    /// Creates a token that has no scopes and does not expire.
    pub(crate) async fn token(&self, user: &str) -> Result<String> {
        let new = NewToken { user: Some(user.to_owned()), ..NewToken::default() };
        Ok(self.client.admin().create_token(new).await?.1.expose().to_owned())
    }

    pub(crate) async fn revoke(&self, token: &str) -> Result<()> {
        Ok(self.client.admin().revoke_token(token_id(token)?).await?)
    }

    /// Creates a user with these rules, and connects it to node 1 with a new token.
    async fn user(&self, name: &str, allow: &[&str], deny: &[&str]) -> Result<Connection> {
        self.set_rules(name, allow, deny).await?;
        self.with_token(1, &self.token(name).await?).await
    }

    /// Creates a topic with one partition that holds [`EVENT`], and returns the topic's id.
    async fn topic(&self, name: &str) -> Result<Bytes> {
        self.client.admin().create_topic(NewTopic::new(name).partitions(1)).await?;
        self.publish(name, EVENT).await?;
        let mut found = self.as_admin(1).await?.call(requests::metadata(name)).await?;
        Ok(found.topics.pop().context("no topic")?.topic_id)
    }

    async fn publish(&self, topic: &str, value: &str) -> Result<()> {
        self.client.publish(NewRecord::new(topic, value.to_owned())).await?;
        Ok(())
    }

    /// Connects with TLS and the certificate of `security`, if it has one.
    async fn connect(&self, node: usize, security: Security) -> Result<Connection> {
        let address = self.secured.cluster.nodes()[node - 1].client_address();
        Box::pin(Connection::with_tls(address, security)).await
    }

    async fn with_token(&self, node: usize, token: &str) -> Result<Connection> {
        Ok(self.connect(node, self.secured.anonymous()).await?.with_token(token))
    }

    async fn as_admin(&self, node: usize) -> Result<Connection> {
        self.connect(node, self.secured.certificate("user-admin")).await
    }

    /// Issues the certificate of a user, and connects with it to node 1.
    async fn with_certificate(&self, user: &str) -> Result<Connection> {
        self.secured.operator.run(&["cert", "user", user]).await?.good()?;
        self.connect(1, self.secured.certificate(&format!("user-{user}"))).await
    }
}

fn texts(words: &[&str]) -> Vec<String> {
    words.iter().map(ToString::to_string).collect()
}

fn role(name: &str, allow: &[&str], deny: &[&str]) -> AccessChange {
    let (allow, deny) = (texts(allow), texts(deny));
    AccessChange::SetRole(Role { name: name.to_owned(), allow, deny, is_built_in: false })
}

fn user(name: &str, roles: &[&str]) -> AccessChange {
    AccessChange::SetUser(User { name: name.to_owned(), roles: texts(roles), is_disabled: false })
}

fn token_id(token: &str) -> Result<&str> {
    token.split('_').nth(1).context("a token has the form qt_ID_SECRET_CRC")
}

fn now_ms() -> i64 {
    quipu_runtime::Clock::system().wall_ms()
}
