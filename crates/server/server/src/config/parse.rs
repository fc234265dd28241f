//! Parses text into typed values and checks their bounds.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::num::{NonZeroU16, NonZeroU32};
use std::time::Duration;

use quipu_connections::{Hosts, Limits};
use quipu_metadata::bootstrap::FormPermit;
use quipu_types::NodeId;

use super::layers::{ConfigError, Layers};
use super::reader::{Reader, parse_duration_ms};
use super::{
    ArchiveConfig, CanaryConfig, ClusterConfig, Config, HttpConfig, HttpListener, JournalConfig,
    KafkaConfig, KafkaListener, LimitsConfig, ListenersConfig, LogConfig, LogFormat, NodeConfig,
    Quarantine, RaftConfig, SecurityConfig, StorageConfig, TracingConfig,
};

impl Config {
    /// Parses and checks all layers together.
    ///
    /// # Errors
    /// Reports the first invalid value with its origin, or else a contradiction between values.
    pub fn from_layers(layers: &Layers) -> Result<Self, ConfigError> {
        let reader = Reader { layers };
        let node = NodeConfig {
            id: match reader.text("node.id")?.as_str() {
                "auto" => None,
                _ => Some(NodeId::new(reader.number("node.id")?)),
            },
            data_dir: reader.non_empty("node.data-dir")?.into(),
            rack: reader.text("node.rack")?,
            rack_file: reader.path("node.rack-file")?,
            worker_threads: reader.count("node.worker-threads")?,
            stops_on_hangup: false,
        };
        let cluster = ClusterConfig {
            bootstrap: reader.peers("cluster.bootstrap")?,
            join: reader
                .parse("cluster.join", |list| items(list).map(parse_reachable).collect())?,
            rejoins: reader.boolean("cluster.rejoin")?,
            shards_per_node: u32::try_from(reader.number("cluster.shards-per-node")?)
                .expect("the setting's bounds were checked"),
            rebalance_after: reader.duration("cluster.rebalance-after")?,
            dns_cache_time: reader.duration("cluster.dns-cache-time")?,
            form_after: reader.duration("cluster.form-after")?,
            form_permit: FormPermit {
                file: reader.path("cluster.form-permit")?,
                command: reader.text("cluster.form-permit-command")?,
            },
        };

        let http = HttpConfig::parse(&reader)?;
        let listeners = reader.listeners(&node, &cluster, &http)?;
        reader.check_ports(&listeners)?;

        let config = Self {
            node,
            cluster,
            listeners,
            security: SecurityConfig::parse(&reader)?,
            kafka: KafkaConfig {
                creates_topics: reader.boolean("kafka.create-topics")?,
                default_partitions: u32::try_from(reader.number("kafka.default-partitions")?)
                    .expect("the setting's bounds were checked"),
                group_initial_delay: reader.duration("kafka.group-initial-delay")?,
                group_session_timeout_ms: u32::try_from(
                    reader.duration("kafka.group-session-timeout")?.as_millis(),
                )
                .expect("the setting's bounds were checked"),
            },
            http,
            journal: JournalConfig {
                file_bytes: reader.bytes("journal.file-bytes")?,
                tail_bytes: reader.bytes("journal.tail-bytes")?,
                flush_interval: reader.flush("journal.flush")?,
            },
            storage: StorageConfig {
                checkpoint_bytes: reader.bytes("storage.checkpoint-bytes")?,
                checkpoint_interval: reader.duration("storage.checkpoint-interval")?,
                min_free: reader.bytes("storage.min-free")?,
                retention_interval: reader.duration("storage.retention-interval")?,
                scrub_interval: reader.duration("storage.scrub-interval")?,
                quarantine: reader.quarantine("storage.quarantine")?,
                journal_entries_kept: reader.number("storage.journal-entries-kept")?,
                group_retention: reader.duration_unless_zero("storage.group-retention")?,
                journal_bytes_kept: reader.bytes("storage.journal-bytes-kept")?,
                journal_time_kept: reader.duration("storage.journal-time-kept")?,
            },
            archive: ArchiveConfig::parse(&reader)?,
            raft: RaftConfig {
                heartbeat: reader.duration("raft.heartbeat")?,
                election_min: reader.duration("raft.election-min")?,
                election_max: reader.duration("raft.election-max")?,
                skipped_entries: BTreeSet::new(),
            },
            limits: LimitsConfig {
                connections: Limits {
                    connections: reader.count("limits.connections")?,
                    per_address: reader.count("limits.connections-per-address")?,
                },
                request_memory_bytes: reader.bytes("limits.request-memory")?,
                catch_up_rate: reader.bytes("limits.catch-up-rate")?,
            },
            log: LogConfig {
                format: reader.log_format("log.format")?,
                filter: reader.log_filter("log.filter")?,
            },
            tracing: TracingConfig {
                endpoint: reader.collector("tracing.endpoint")?,
                one_in: reader.number("tracing.one-in")?,
            },
            canary: CanaryConfig { interval: reader.duration("canary.interval")? },
        };

        config.check()?;
        Ok(config)
    }

    fn check(&self) -> Result<(), ConfigError> {
        let contradiction = |reason: String| Err(ConfigError::Contradiction { reason });
        let raft = &self.raft;
        if raft.election_min < raft.heartbeat * 3 {
            return contradiction(format!(
                "raft.election-min ({:?}) must be at least three times raft.heartbeat ({:?})",
                raft.election_min, raft.heartbeat
            ));
        }
        if raft.election_max < raft.election_min.mul_f64(1.5) {
            return contradiction(format!(
                "raft.election-max ({:?}) must be at least 1.5 times raft.election-min ({:?})",
                raft.election_max, raft.election_min
            ));
        }

        let ClusterConfig { bootstrap, join, rejoins, .. } = &self.cluster;
        let Some(node) = self.node.id else { return Ok(()) };
        if !bootstrap.is_empty() && !bootstrap.iter().any(|(id, _)| *id == node) {
            return contradiction(format!(
                "node.id {node} is not in cluster.bootstrap: list the existing nodes and this one"
            ));
        }
        if !join.is_empty() || *rejoins {
            return contradiction(format!(
                "cluster.join and cluster.rejoin let the cluster assign the id, but node.id is \
                 {node}: remove node.id; a data directory keeps the id that it has"
            ));
        }
        Ok(())
    }
}

impl Reader<'_> {
    fn duration_unless_zero(&self, key: &'static str) -> Result<Option<Duration>, ConfigError> {
        let duration = self.duration(key)?;
        Ok(if duration.is_zero() { None } else { Some(duration) })
    }

    fn log_filter(&self, key: &'static str) -> Result<String, ConfigError> {
        self.parse(key, |text| crate::log_filter::parse(text).map(|_| text.to_owned()))
    }

    fn collector(&self, key: &'static str) -> Result<Option<String>, ConfigError> {
        self.parse(key, |text| {
            if text.is_empty() {
                return Ok(None);
            }
            let address = text.strip_prefix("http://").ok_or_else(|| {
                "not http://host:port; TLS is left to a collector on this machine".to_owned()
            })?;
            check_host_port(address.trim_end_matches('/'))?;

            if !cfg!(feature = "otel") {
                return Err(
                    "this binary exports no spans: build it with --features otel".to_owned()
                );
            }
            Ok(Some(text.to_owned()))
        })
    }

    fn non_empty(&self, key: &'static str) -> Result<String, ConfigError> {
        self.parse(key, |text| {
            if text.is_empty() { Err("must not be empty".to_owned()) } else { Ok(text.to_owned()) }
        })
    }

    fn address(&self, key: &'static str) -> Result<SocketAddr, ConfigError> {
        self.parse(key, |text| {
            text.parse().map_err(|_| "not ip:port, for example 0.0.0.0:9192".to_owned())
        })
    }

    /// The address to advertise: the setting, or else `fallback`, or else the listener's address.
    fn advertise(
        &self,
        key: &'static str,
        fallback: Option<&String>,
        listener: SocketAddr,
    ) -> Result<String, ConfigError> {
        self.parse(key, |text| match (text, fallback) {
            ("", Some(fallback)) => Ok(fallback.clone()),
            ("", None) if listener.ip().is_unspecified() => Err(wildcard_message(listener)),
            ("", None) => Ok(listener.to_string()),
            (text, _) => parse_reachable(text),
        })
    }

    fn listeners(
        &self,
        node: &NodeConfig,
        cluster: &ClusterConfig,
        http: &HttpConfig,
    ) -> Result<ListenersConfig, ConfigError> {
        let client = self.address("listeners.client")?;
        self.parse("listeners.client", |_| match client.port() {
            0 => Err("clients cannot find port 0; choose a port, for example 9192".to_owned()),
            _ => Ok(()),
        })?;

        let peer = self.address("listeners.peer")?;
        let bootstrap_address = cluster
            .bootstrap
            .iter()
            .find(|(id, _)| Some(*id) == node.id)
            .map(|(_, address)| address);
        let peer_advertise = self.advertise("listeners.peer-advertise", bootstrap_address, peer)?;

        // A node without a configured id is identified by its peer address. The default address
        // cannot serve for that, because it is the same on every machine.
        let has_peers = !cluster.bootstrap.is_empty() || !cluster.join.is_empty();
        let is_listed = cluster.bootstrap.iter().any(|(_, address)| *address == peer_advertise);
        let has_default_address = self.layers.is_default("listeners.peer")
            && self.layers.is_default("listeners.peer-advertise");
        if node.id.is_none() && has_peers && !is_listed && has_default_address {
            let reason = format!(
                "other nodes cannot identify this node by the default address {peer}: set \
                 listeners.peer and listeners.peer-advertise"
            );
            return Err(ConfigError::Contradiction { reason });
        }

        let client_advertise = self.advertise("listeners.client-advertise", None, client)?;
        let hosts = self.parse("http.hosts", |list| Hosts::new(list, &client_advertise))?;
        Ok(ListenersConfig {
            client,
            http_hosts: hosts.with(http.host()),
            client_advertise,
            peer,
            peer_advertise,
            metrics: self.address("listeners.metrics")?,
            kafka: self.kafka_listeners()?,
            schema_registry: self.http_listener("listeners.schema-registry")?,
            http: self.http_listener("listeners.http")?,
        })
    }

    /// Checks that no two listeners need the same port.
    fn check_ports(&self, listeners: &ListenersConfig) -> Result<(), ConfigError> {
        let mut ports = vec![
            ("client", listeners.client),
            ("peer", listeners.peer),
            ("metrics", listeners.metrics),
        ];
        for (name, address) in listeners.optional_ports() {
            // An optional port that is open by default belongs to `quipu dev`. It cannot collide,
            // because it moves to a free port if its own is in use.
            if !self.layers.is_default(&format!("listeners.{name}")) {
                ports.push((name, address));
            }
        }

        for (index, (name, address)) in ports.iter().enumerate() {
            let collision = ports[..index].iter().find(|(_, earlier)| collide(*earlier, *address));
            if let Some((other, _)) = collision {
                let port = address.port();
                let reason = format!(
                    "listeners.{other} and listeners.{name} both use port {port}: change one of them"
                );
                return Err(ConfigError::Contradiction { reason });
            }
        }
        Ok(())
    }

    fn http_listener(&self, key: &'static str) -> Result<Option<HttpListener>, ConfigError> {
        if self.text(key)?.is_empty() {
            return Ok(None);
        }
        let name = key.trim_start_matches("listeners.");
        Ok(Some(HttpListener { name, address: self.address(key)?, may_change_port: false }))
    }

    fn kafka_listeners(&self) -> Result<Vec<KafkaListener>, ConfigError> {
        let mut listeners = Vec::new();
        for (key, advertise_key) in [
            ("listeners.kafka", "listeners.kafka-advertise"),
            ("listeners.kafka-external", "listeners.kafka-external-advertise"),
        ] {
            if self.text(key)?.is_empty() {
                continue;
            }

            let address = self.address(key)?;
            let advertise = self.parse(advertise_key, |text| match text {
                "" if address.ip().is_unspecified() => Err(wildcard_message(address)),
                "" => Ok(None),
                text => {
                    let advertised = text.parse().map_err(|error| format!("{error}"))?;
                    check_reachable(text)?;
                    Ok(Some(advertised))
                }
            })?;
            let name = key.trim_start_matches("listeners.");
            listeners.push(KafkaListener { name, address, advertise, may_change_port: false });
        }
        Ok(listeners)
    }

    pub(super) fn peers(&self, key: &'static str) -> Result<Vec<(NodeId, String)>, ConfigError> {
        self.parse(key, parse_peers)
    }

    fn flush(&self, key: &'static str) -> Result<Option<Duration>, ConfigError> {
        self.parse(key, |text| match text {
            "always" => Ok(None),
            text => match parse_duration_ms(text) {
                Ok(ms @ 1..=60_000) => Ok(Some(Duration::from_millis(ms))),
                _ => Err("expected \"always\" or a duration of 1ms to 60s".to_owned()),
            },
        })
    }

    fn log_format(&self, key: &'static str) -> Result<LogFormat, ConfigError> {
        self.parse(key, |text| match text {
            "auto" => Ok(LogFormat::Auto),
            "text" => Ok(LogFormat::Text),
            "json" => Ok(LogFormat::Json),
            _ => Err("expected auto, text or json".to_owned()),
        })
    }

    fn quarantine(&self, key: &'static str) -> Result<Quarantine, ConfigError> {
        self.parse(key, |text| match text {
            "auto" => Ok(Quarantine::Auto),
            "refuse" => Ok(Quarantine::Refuse),
            _ => Err("expected auto or refuse".to_owned()),
        })
    }
}

/// Parses a list of `id@host:port`, or a list of `host:port` whose positions are the ids.
fn parse_peers(list: &str) -> Result<Vec<(NodeId, String)>, String> {
    let mut peers: Vec<(NodeId, String)> = Vec::new();
    for (position, item) in (1..).zip(items(list)) {
        let (id, address) = match item.split_once('@') {
            Some((id, address)) => {
                let Ok(number) = id.parse::<NonZeroU32>() else {
                    return Err(format!("{id:?} in {item:?} is not a node id"));
                };
                (NodeId::new(number.get().into()), address)
            }
            None if list.contains('@') => {
                return Err(format!("{item:?} is not id@host:port like the other entries"));
            }
            None => (NodeId::new(position), item),
        };

        check_reachable(address)?;
        if peers.iter().any(|(other, _)| *other == id) {
            return Err(format!("node {id} is listed twice"));
        }
        let same_address = peers.iter().find(|(_, known)| known.eq_ignore_ascii_case(address));
        if let Some((other, _)) = same_address {
            return Err(format!("nodes {other} and {id} have the same address {address}"));
        }
        peers.push((id, address.to_owned()));
    }
    peers.sort();
    Ok(peers)
}

fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|item| !item.is_empty())
}

fn wildcard_message(listener: SocketAddr) -> String {
    format!(
        "cannot advertise the wildcard address {listener}: set the host:port that others should \
         connect to"
    )
}

fn collide(one: SocketAddr, other: SocketAddr) -> bool {
    // The wildcard of IPv6 also includes the addresses of IPv4.
    let includes = |wide: SocketAddr, narrow: SocketAddr| {
        wide.ip() == narrow.ip()
            || wide.ip().is_unspecified() && (wide.is_ipv6() || narrow.is_ipv4())
    };
    one.port() != 0 && one.port() == other.port() && (includes(one, other) || includes(other, one))
}

fn parse_reachable(text: &str) -> Result<String, String> {
    check_reachable(text)?;
    Ok(text.to_owned())
}

/// Checks an address that other machines connect to.
pub(super) fn check_reachable(text: &str) -> Result<(), String> {
    check_host_port(text)?;
    if let Ok(address) = text.parse::<SocketAddr>()
        && address.ip().is_unspecified()
    {
        return Err(wildcard_message(address));
    }
    Ok(())
}

fn check_host_port(text: &str) -> Result<(), String> {
    if let Some((host, port)) = text.rsplit_once(':')
        && !host.is_empty()
        && !host.contains(['@', ' ', '/'])
        && port.parse::<NonZeroU16>().is_ok()
    {
        return Ok(());
    }
    Err(format!("{text:?} is not host:port"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(flags: &[&str]) -> Result<Config, ConfigError> {
        let base = ["node.id=1", "node.data-dir=/tmp/quipu"];
        Layers::defaults()
            .flags(base.into_iter().chain(flags.iter().copied()))
            .and_then(|layers| Config::from_layers(&layers))
    }

    #[test]
    fn defaults_are_a_valid_single_node() {
        let config = config(&[]).unwrap();
        assert_eq!(config.listeners.client_advertise, "127.0.0.1:9192");
        assert_eq!(
            config.journal.flush_interval, None,
            "by default, data is flushed before it is acknowledged"
        );
        assert_eq!(config.raft.heartbeat, Duration::from_millis(300));
    }

    #[test]
    fn each_bad_value_is_refused_with_its_reason() {
        let cases: &[(&str, &str)] = &[
            ("node.id=0", "out of bounds; expected a number 1 to 1000000"),
            ("node.id=one", "not a whole number"),
            ("node.id=-1", "not a whole number"),
            ("node.data-dir=", "must not be empty"),
            ("node.worker-threads=0", "out of bounds; expected a number 1 to 256"),
            ("journal.file-bytes=1KiB", "out of bounds; expected a size 4MiB to 4GiB"),
            ("journal.file-bytes=huge", "\"huge\" is not a size"),
            ("journal.flush=never", "expected \"always\" or a duration"),
            ("journal.flush=0s", "expected \"always\" or a duration of 1ms to 60s"),
            ("raft.heartbeat=1ms", "out of bounds; expected a duration 20ms to 10s"),
            ("raft.heartbeat=1d", "out of bounds; expected a duration 20ms to 10s"),
            ("raft.heartbeat=soon", "not a duration"),
            ("listeners.client=localhost", "not ip:port"),
            ("listeners.client=127.0.0.1:0", "clients cannot find port 0"),
            ("listeners.client=0.0.0.0:9192", "cannot advertise the wildcard address 0.0.0.0:9192"),
            ("listeners.client-advertise=host", "\"host\" is not host:port"),
            ("listeners.kafka=9092", "not ip:port"),
            ("listeners.schema-registry=8081", "not ip:port"),
            ("listeners.kafka=0.0.0.0:9092", "cannot advertise the wildcard address 0.0.0.0:9092"),
            ("listeners.http=127.0.0.1:9644", "metrics and listeners.http both use port 9644"),
            ("http.url=quipu.example.org", "not http(s)://HOST[:PORT][/PATH]"),
            ("http.origins=https://a,https://b/app", "\"https://b/app\" is not http(s)://HOST"),
            ("http.origins=https://*.example.org", "without a path or a wildcard"),
            ("http.node-addresses=h:1", "is not host:port=host:port"),
            ("console.oidc-issuer=http://id", "not https://HOST"),
            ("console.oidc-issuer=https://id", "console.oidc-client-id: set both"),
            ("console.oidc-ca=ca.crt", "needs console.oidc-issuer"),
            ("console.oidc-client-secret=s3cret", "write file:PATH or env:NAME"),
            ("console.name=a\tb", "at most 128 printable characters"),
            ("console.color=pink", "expected one of none, red"),
            ("console.oidc-scopes=email", "add the scope openid"),
            ("kafka.create-topics=yes", "expected true or false"),
            ("cluster.bootstrap=1", "\"1\" is not host:port"),
            ("cluster.bootstrap=1@h:1,i:1", "\"i:1\" is not id@host:port"),
            ("cluster.join=1@h:1", "\"1@h:1\" is not host:port"),
            ("cluster.join=h:1", "remove node.id"),
            ("cluster.rejoin=true", "remove node.id"),
            ("cluster.bootstrap=x@h:1", "\"x\" in \"x@h:1\" is not a node id"),
            ("cluster.bootstrap=1@h:1,1@i:1", "node 1 is listed twice"),
            ("cluster.bootstrap=1@h:0", "\"h:0\" is not host:port"),
            ("cluster.bootstrap=2@h:1", "node.id 1 is not in cluster.bootstrap"),
            ("listeners.client-advertise=0.0.0.0:9192", "cannot advertise the wildcard address"),
            ("listeners.peer-advertise=[::]:9292", "cannot advertise the wildcard address"),
            ("cluster.bootstrap=1@0.0.0.0:9292", "cannot advertise the wildcard address"),
            ("cluster.bootstrap=1@h:1,2@H:1", "nodes 1 and 2 have the same address"),
            ("listeners.metrics=0.0.0.0:9192", "client and listeners.metrics both use port 9192"),
            ("listeners.kafka=127.0.0.1:9292", "peer and listeners.kafka both use port 9292"),
            ("log.filter=degub", "\"degub\" is not a level"),
            ("log.format=xml", "expected auto, text or json"),
            ("tracing.endpoint=https://collector:4317", "TLS is left to a collector"),
            ("tracing.endpoint=http://collector", "port"),
            ("tracing.one-in=-1", "not a whole number"),
            ("raft.election-min=200ms", "must be at least three times raft.heartbeat"),
            ("raft.election-max=800ms", "must be at least 1.5 times raft.election-min"),
        ];
        for (flag, expected) in cases {
            let refused = config(&[flag]).expect_err(flag).to_string();
            assert!(refused.contains(expected), "{flag}: {refused}");
        }
    }

    #[test]
    fn one_public_port_makes_a_node_reachable_from_other_machines() {
        assert!(config(&[]).unwrap().listeners.is_loopback_only());
        let public = config(&["listeners.http=0.0.0.0:8080", "listeners.insecure=true"]).unwrap();
        assert!(!public.listeners.is_loopback_only());
    }

    #[test]
    fn the_kafka_ports_are_closed_by_default() {
        assert_eq!(config(&[]).unwrap().listeners.kafka, []);
        let external = "listeners.kafka-external=127.0.0.1:9094";
        assert_eq!(config(&[external]).unwrap().listeners.kafka[0].name, "kafka-external");
    }

    #[test]
    fn the_login_with_a_provider_needs_the_public_url() {
        let flags =
            ["http.url=https://q", "console.oidc-issuer=https://id/", "console.oidc-client-id=q"];
        assert_eq!(config(&flags).unwrap().http.oidc.unwrap().issuer, "https://id/");
        assert!(config(&flags[1..]).unwrap_err().to_string().contains("needs http.url"));
    }

    #[test]
    fn the_console_has_its_own_name_or_else_a_chosen_cluster_name() {
        let name = |flags: &[&'static str]| config(flags).unwrap().http.name;
        assert_eq!(name(&[]), None);
        assert_eq!(name(&["cluster.name=quipu"]), None);
        assert_eq!(name(&["cluster.name=prod"]).unwrap(), "prod");
        assert_eq!(name(&["cluster.name=prod", "console.name=Lima 1"]).unwrap(), "Lima 1");
    }

    #[test]
    fn the_host_of_the_public_url_is_accepted() {
        let hosts = config(&["http.url=https://q.example:8443/a"]).unwrap().listeners.http_hosts;
        let accepts =
            |host: &str| hosts.check(Some(host.as_bytes()), [127, 0, 0, 1].into()).is_ok();
        assert!(accepts("q.example") && !accepts("r.example"));
    }

    #[test]
    fn the_bootstrap_list_gives_the_peer_address() {
        let config = config(&["cluster.bootstrap=2@b:9292, 1@a:9292"]).unwrap();
        assert_eq!(config.listeners.peer_advertise, "a:9292");
        assert_eq!(config.cluster.bootstrap[0], (NodeId::new(1), "a:9292".to_owned()));
    }
}
