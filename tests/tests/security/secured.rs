//! A cluster whose certificates were issued with `quipu cert`.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quipu_client::{Client, Security, TokenSource};
use quipu_testkit::{Cluster, ClusterOptions, until};
use quipu_types::Secret;

use crate::cli::operator::{Ended, Operator};

/// The cluster's name in its certificates.
pub(crate) const NAME: &str = "test";
pub(crate) const WAIT: Duration = Duration::from_secs(120);

pub(crate) struct Secured {
    pub(crate) cluster: Cluster,
    /// Has no servers and no login. The CA is in `certs` in its home, where its commands run.
    pub(crate) operator: Operator,
}

impl Secured {
    /// Starts nodes that require TLS and a login, unless `settings` say otherwise.
    pub(crate) async fn start(nodes: u64, settings: &[&str]) -> Result<Self> {
        let mut secured = Self::prepare(nodes, settings).await?;
        for node in 1..=nodes {
            secured.configure_tls(node);
        }
        secured.cluster.start_all()?;
        secured.wait_healthy().await?;
        Ok(secured)
    }

    /// Issues the certificates. The nodes are not started, and do not use the certificates yet.
    pub(crate) async fn prepare(nodes: u64, settings: &[&str]) -> Result<Self> {
        let mut options = ClusterOptions { nodes, ..ClusterOptions::default() };
        options.settings.push(format!("cluster.name={NAME}"));
        options.settings.extend(settings.iter().map(ToString::to_string));
        let (cluster, operator) = (Cluster::prepare(options)?, Operator::new()?);
        operator.run(&["cert", "init", "--name", NAME]).await?.good()?;
        for node in (1..=nodes).map(|node| node.to_string()) {
            operator.run(&["cert", "node", &node, "--host", "127.0.0.1"]).await?.good()?;
        }
        Ok(Self { cluster, operator })
    }

    /// Makes a node use its certificate from its next start on.
    pub(crate) fn configure_tls(&mut self, node: u64) {
        for (key, file) in [("certificate", "tls.crt"), ("key", "tls.key"), ("ca", "ca.crt")] {
            let path = self.path(&format!("node-{node}/{file}"));
            self.cluster.node(node).set_flag(&format!("tls.{key}={}", path.display()));
        }
    }

    /// A path in the CA's directory, such as `user-admin/tls.crt`.
    pub(crate) fn path(&self, relative: &str) -> PathBuf {
        self.operator.home().join("certs").join(relative)
    }

    pub(crate) fn url(&self) -> String {
        self.cluster.url().replace("quipu://", "quipus://")
    }

    /// TLS without a login.
    pub(crate) fn anonymous(&self) -> Security {
        Security { ca: Some(self.path("ca.crt")), ..Security::default() }
    }

    /// The login with the certificate in a directory of the CA, such as `user-admin`.
    pub(crate) fn certificate(&self, bundle: &str) -> Security {
        Security {
            certificate: Some(self.path(bundle).join("tls.crt")),
            key: Some(self.path(bundle).join("tls.key")),
            ..self.anonymous()
        }
    }

    pub(crate) fn token(&self, token: &str) -> Security {
        let token = Some(TokenSource::Text(Secret::new(token)));
        Security { token, ..self.anonymous() }
    }

    pub(crate) async fn client(&self, security: Security) -> Result<Client> {
        Ok(Client::builder(&self.url()).service("test").security(security).connect().await?)
    }

    pub(crate) async fn admin_client(&self) -> Result<Client> {
        self.client(self.certificate("user-admin")).await
    }

    /// Runs `quipu` with the certificate of the user `admin`.
    pub(crate) async fn as_admin(&self, args: &[&str]) -> Result<Ended> {
        let certificate = ("QUIPU_TLS_CERT", "certs/user-admin/tls.crt");
        self.run(args, &[certificate, ("QUIPU_TLS_KEY", "certs/user-admin/tls.key")]).await
    }

    /// Runs `quipu` against this cluster, with the login that `variables` give it.
    pub(crate) async fn run(&self, args: &[&str], variables: &[(&str, &str)]) -> Result<Ended> {
        let url = self.url();
        let shared = [("QUIPU_SERVERS", url.as_str()), ("QUIPU_TLS_CA", "certs/ca.crt")];
        self.operator.run_with(args, &[&shared, variables].concat()).await
    }

    /// Waits until every running node reports the cluster as healthy.
    pub(crate) async fn wait_healthy(&self) -> Result<()> {
        for node in self.cluster.nodes().iter().filter(|node| node.pid().is_some()) {
            let healthy = until("a healthy cluster", WAIT, async || {
                let admin = self.admin_client().await?.admin();
                let found = admin.describe_cluster_at(quipu_types::NodeId::new(node.id())).await?;
                ensure!(found.is_healthy && found.shards.len() > 1, "{:?}", found.problems);
                Ok(())
            });
            healthy.await.with_context(|| self.cluster.tails())?;
        }
        Ok(())
    }
}

/// Runs a check that a delay in scheduling can fail, until it passes, but at most three times. The
/// check gets the number of its round.
#[allow(clippy::print_stdout, reason = "failed rounds are shown with --show-output")]
pub(crate) async fn best_of_three<T>(check: impl AsyncFn(u32) -> Result<T>) -> Result<T> {
    for round in 1..=2 {
        match Box::pin(check(round)).await {
            Ok(value) => return Ok(value),
            Err(error) => println!("round {round} failed: {error:#}"),
        }
    }
    Box::pin(check(3)).await.context("all three rounds failed")
}

/// Prints a response time, and checks it. Only tests in a module called `timed` may use this.
#[allow(clippy::print_stdout, reason = "the times are shown with --show-output")]
pub(crate) fn within_a_second(what: &str, took: Duration) -> Result<()> {
    println!("{what} after {took:?}");
    ensure!(took < Duration::from_secs(1), "{what} only after {took:?}");
    Ok(())
}
