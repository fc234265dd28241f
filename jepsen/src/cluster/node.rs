//! One `quipu serve` process, on loopback or in its own network namespace.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use quipu_testkit::{FakeClock, NodeProcess, SlowDisk, signal, until};

use super::JOURNAL_FILE_BYTES;
use super::command::{run, text};
use super::disk::Disk;

/// Timeout for a process to pause after a signal. A thread that is in `fsync` stops only when the
/// call returns, which takes long on a busy machine.
const SIGNAL_WAIT: Duration = Duration::from_secs(60);

/// Maximum number of warnings and errors to report from a log.
const COMPLAINTS: usize = 3;

/// A node. Its settings persist while its process is stopped and restarted.
#[derive(Debug)]
pub(crate) struct Node {
    pub(super) id: u64,
    /// The file that receives the output of the process.
    pub(super) log: PathBuf,
    /// Present while the node runs. Declared before `disk`, so that it is killed before the disk is
    /// unmounted.
    pub(super) process: Option<NodeProcess>,
    pub(super) disk: Disk,
    pub(super) ports: Ports,
    /// The node's bootstrap list, which includes the node itself.
    pub(super) peers: BTreeMap<u64, SocketAddr>,
    /// The command prefix that enters the node's network namespace.
    pub(super) before: Vec<String>,
    pub(super) program: PathBuf,
    pub(super) settings: Vec<&'static str>,
    /// The environment variables that configure the archive's bucket.
    pub(super) variables: Vec<(&'static str, String)>,
    /// The settings for TLS, or the setting that allows the node to run without it.
    pub(super) security: Vec<String>,
    /// Whether the Kafka port is open, which halves the connections of the client port.
    pub(super) has_kafka: bool,
    /// The session timeout of Kafka members, which cannot choose their own.
    pub(super) kafka_session: Duration,
    /// Present if the node's wall clock can be skewed.
    pub(super) clock: Option<FakeClock>,
    /// Present if the node's flushes can be delayed.
    pub(super) flushes: Option<SlowDisk>,
    /// The limit of open files for the next process. `None` inherits the suite's limit.
    pub(crate) files_max: Option<u64>,
    /// The exit status of the last process, if it exited on its own.
    pub(crate) ended: Option<ExitStatus>,
    /// Whether the memory of the last process was ever limited.
    pub(super) had_memory_limit: bool,
}

/// Where a node listens.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ports {
    pub(crate) client: SocketAddr,
    pub(crate) peer: SocketAddr,
    pub(crate) metrics: SocketAddr,
    pub(super) kafka: SocketAddr,
    /// The peer address to use after the next address change.
    pub(super) other_peer: SocketAddr,
}

impl Ports {
    pub(super) const fn of([client, peer, metrics, kafka, other_peer]: [SocketAddr; 5]) -> Self {
        Self { client, peer, metrics, kafka, other_peer }
    }
}

impl Node {
    pub(crate) const fn id(&self) -> u64 {
        self.id
    }

    pub(crate) const fn ports(&self) -> Ports {
        self.ports
    }

    pub(crate) const fn disk(&self) -> &Disk {
        &self.disk
    }

    /// The node's fake wall clock.
    pub(crate) fn clock(&self) -> Result<&FakeClock> {
        self.clock.as_ref().context("the node has no fake clock")
    }

    /// Controls the delay of the node's flushes.
    pub(crate) fn flushes(&self) -> Result<&SlowDisk> {
        self.flushes.as_ref().context("the node's flushes cannot be delayed")
    }

    /// The node's data directory.
    pub(crate) fn data(&self) -> PathBuf {
        self.disk.dir().join("data")
    }

    pub(crate) fn pid(&self) -> Option<u32> {
        self.process.as_ref()?.pid()
    }

    fn running_pid(&self) -> Result<u32> {
        self.pid().with_context(|| format!("node {} is not running", self.id))
    }

    fn take_process(&mut self) -> Result<NodeProcess> {
        self.process.take().with_context(|| format!("node {} is not running", self.id))
    }

    pub(crate) const fn runs(&self) -> bool {
        self.process.is_some()
    }

    /// Starts the process on the node's data directory. The output is appended to the node's log.
    pub(crate) fn start(&mut self) -> Result<()> {
        self.start_on(&self.data())
    }

    /// Starts the process on the given data directory.
    pub(crate) fn start_on(&mut self, data: &Path) -> Result<()> {
        ensure!(!self.runs(), "node {} is already running", self.id);

        let Ports { client, metrics, .. } = self.ports;
        let mut process =
            NodeProcess::new(self.id, self.disk.dir().into(), client, metrics, self.flags());
        process.set_binary(self.program.clone());
        process.add_prefix(&self.before);
        if let Some(limit) = self.files_max {
            process.limit_files(limit.try_into()?);
        }
        for (name, value) in &self.variables {
            process.set_variable(name, value);
        }
        let of_clock = self.clock.iter().flat_map(FakeClock::variables);
        let of_flushes = self.flushes.iter().flat_map(SlowDisk::variables);
        for (name, path) in of_clock.chain(of_flushes) {
            process.set_variable(name, text(path)?);
        }

        process.start_on(data, &self.log)?;
        self.process = Some(process);
        self.ended = None;
        self.had_memory_limit = false;
        Ok(())
    }

    /// All settings of the next process, except for its data directory.
    fn flags(&self) -> Vec<String> {
        let peers: Vec<String> = self.peers.iter().map(|(id, at)| format!("{id}@{at}")).collect();
        let mut flags = vec![
            format!("node.id={}", self.id),
            format!("cluster.bootstrap={}", peers.join(",")),
            format!("listeners.client={}", self.ports.client),
            format!("listeners.peer={}", self.ports.peer),
            format!("listeners.metrics={}", self.ports.metrics),
            "log.format=text".to_owned(),
        ];

        flags.extend_from_slice(&self.security);
        flags.extend(self.settings.iter().map(|&setting| setting.to_owned()));
        if self.has_kafka {
            flags.push(format!("listeners.kafka={}", self.ports.kafka));
            flags.push(format!("kafka.group-session-timeout={}s", self.kafka_session.as_secs()));
        }
        flags
    }

    /// The number of files that the process has open, including sockets.
    pub(crate) fn open_files(&self) -> Result<u64> {
        let pid = self.running_pid()?;
        Ok(u64::try_from(std::fs::read_dir(format!("/proc/{pid}/fd"))?.count())?)
    }

    /// The number of open descriptors, without those of existing files in `partitions/`. A cache
    /// limits those, and an abandoned backup raises their number for minutes.
    pub(crate) fn open_files_but_segments(&self) -> Result<u64> {
        let is_segment = |it: &String| it.contains("/partitions/") && !it.ends_with(" (deleted)");
        Ok(u64::try_from(self.descriptors()?.filter(|it| !is_segment(it)).count())?)
    }

    /// The number of sockets that the process has open. Other open files are not counted, because
    /// their number grows with the load.
    pub(crate) fn open_sockets(&self) -> Result<u64> {
        Ok(u64::try_from(self.descriptors()?.filter(|it| it.starts_with("socket:")).count())?)
    }

    /// What each open descriptor of the process refers to.
    fn descriptors(&self) -> Result<impl Iterator<Item = String>> {
        let pid = self.running_pid()?;
        let files = std::fs::read_dir(format!("/proc/{pid}/fd"))?;
        let targets = files.flatten().filter_map(|file| std::fs::read_link(file.path()).ok());
        Ok(targets.map(|target| target.to_string_lossy().into_owned()))
    }

    /// The peak memory use of the process, in bytes.
    pub(crate) fn memory_peak(&self) -> Result<u64> {
        self.status_bytes("VmHWM:")
    }

    /// The current memory use of the process, in bytes.
    pub(crate) fn resident_memory(&self) -> Result<u64> {
        self.status_bytes("VmRSS:")
    }

    /// A size from the kernel's description of the process.
    fn status_bytes(&self, field: &str) -> Result<u64> {
        let pid = self.running_pid()?;
        let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
        let size = status.lines().find_map(|line| line.strip_prefix(field));
        let size = size
            .and_then(|size| size.split_whitespace().next())
            .with_context(|| format!("the process status has no field {field}"))?;
        Ok(size.parse::<u64>()? << 10)
    }

    /// The number of established TCP connections to this node from an IPv4 address.
    pub(crate) fn connections_from(&self, address: IpAddr) -> Result<usize> {
        const ESTABLISHED: &str = "01";
        let pid = self.running_pid()?;
        let IpAddr::V4(address) = address else { bail!("{address} is not an IPv4 address") };
        let remote = format!("{:08X}:", u32::from_ne_bytes(address.octets()));
        let table = std::fs::read_to_string(format!("/proc/{pid}/net/tcp"))?;
        // The columns are: number, local address, remote address, state, and more.
        let rows = table.lines().map(|row| row.split_whitespace().collect::<Vec<_>>());
        Ok(rows
            .filter(
                |row| matches!(row[..], [_, _, peer, ESTABLISHED, ..] if peer.starts_with(&remote)),
            )
            .count())
    }

    /// The size of one journal file.
    pub(crate) fn journal_file_bytes(&self) -> u64 {
        let is_set = self.settings.iter().any(|it| it.starts_with("journal.file-bytes="));
        if is_set { JOURNAL_FILE_BYTES.0 } else { JOURNAL_FILE_BYTES.1 }
    }

    /// Kills the process and waits for it.
    pub(crate) fn kill(&mut self) -> Result<()> {
        self.take_process()?.kill()
    }

    /// Sends SIGTERM to the process, and kills the process if it has not exited after `wait`.
    pub(crate) async fn terminate(&mut self, wait: Duration) -> Result<()> {
        signal::terminate(self.running_pid()?)?;
        let mut process = self.take_process()?;
        if process.wait_exit(wait).await.is_err() {
            process.kill()?;
        }
        Ok(())
    }

    /// Pauses the process (SIGSTOP) and resolves once it has stopped.
    pub(crate) async fn pause(&self) -> Result<()> {
        let pid = self.running_pid()?;
        signal::pause(pid)?;
        until("the process to pause", SIGNAL_WAIT, || async {
            ensure!(is_stopped(pid), "the process is still running");
            Ok(())
        })
        .await
    }

    /// Resumes a paused process. Does nothing if the process has been killed in the meantime.
    pub(crate) fn resume(&self) -> Result<()> {
        self.pid().map_or(Ok(()), signal::resume)
    }

    /// Whether the process has exited on its own. If so, it counts as not running from then on.
    pub(crate) fn has_died(&mut self) -> bool {
        let Some(mut process) = self.process.take_if(NodeProcess::has_died) else { return false };
        self.ended = process.exit_status();
        true
    }

    /// Waits until the process exits on its own. Returns false if it is still running after `wait`.
    pub(crate) async fn ends_within(&mut self, wait: Duration) -> bool {
        let Some(process) = &mut self.process else { return true };
        let Ok(status) = process.wait_exit(wait).await else { return false };

        self.process = None;
        self.ended = Some(status);
        true
    }

    /// Whether the last process died of a signal that the suite did not send. An abort under a
    /// memory limit does not count, because that is how a failed allocation ends a Rust program.
    pub(crate) fn has_crashed(&self) -> bool {
        !self.had_memory_limit && self.ended.is_some_and(|status| status.signal().is_some())
    }

    /// Describes the last exit: the exit status and the last log line.
    pub(crate) fn end(&self) -> String {
        let status =
            self.ended.map_or_else(|| "stopped by the test suite".to_owned(), |it| it.to_string());
        let said = self.log_tail();
        format!("{status}: {}", said.lines().next_back().unwrap_or_default())
    }

    /// Sets the process's limit of open files, either to the number of currently open files plus a
    /// margin or to an exact value. Returns the previous limit.
    pub(crate) fn limit_files(&self, limit: FileLimit) -> Result<u64> {
        let pid = self.running_pid()?.to_string();
        let shown = ["--pid", &pid, "--nofile", "--output", "SOFT", "--noheadings", "--raw"];
        let before = run("prlimit", &shown)?.trim().parse()?;
        let to = match limit {
            FileLimit::Spare(spare) => spare + self.open_files()?,
            FileLimit::Exactly(limit) => limit,
        };
        run("prlimit", &["--pid", &pid, &format!("--nofile={to}:")])?;
        Ok(before)
    }

    /// Limits the process's address space to its current size plus `spare`, or removes the limit if
    /// `spare` is `None`. Returns whether the change took effect.
    pub(crate) fn limit_memory(&mut self, spare: Option<u64>) -> Result<bool> {
        let pid = self.running_pid()?;
        self.had_memory_limit |= spare.is_some();
        let limit = match spare {
            Some(spare) => (spare + memory(pid)?).to_string(),
            None => "unlimited".to_owned(),
        };
        let pid = pid.to_string();
        run("prlimit", &["--pid", &pid, &format!("--as={limit}:")])?;
        let shown = ["--pid", &pid, "--as", "--output", "SOFT", "--noheadings", "--raw"];
        Ok(run("prlimit", &shown)?.trim() == limit)
    }

    /// The length of the node's log in bytes.
    pub(crate) fn log_length(&self) -> usize {
        std::fs::read(&self.log).map_or(0, |log| log.len())
    }

    /// The first warnings and errors in the node's log after the byte offset `from`.
    pub(crate) fn complaints(&self, from: usize) -> Vec<String> {
        let log = std::fs::read(&self.log).unwrap_or_default();
        let log = String::from_utf8_lossy(log.get(from..).unwrap_or_default()).into_owned();
        let is_one = |line: &&str| line.contains("WARN") || line.contains("ERROR");
        log.lines().filter(is_one).take(COMPLAINTS).map(str::to_owned).collect()
    }

    /// The last lines of the node's log.
    pub(crate) fn log_tail(&self) -> String {
        let log = std::fs::read_to_string(&self.log).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(5)..].join("\n")
    }
}

/// How many files a process may have open.
#[derive(Clone, Copy, Debug)]
pub(crate) enum FileLimit {
    /// This many more files than the process currently has open.
    Spare(u64),
    /// Exactly this many.
    Exactly(u64),
}

/// The size of a process's address space, in bytes.
fn memory(pid: u32) -> Result<u64> {
    let pages = std::fs::read_to_string(format!("/proc/{pid}/statm"))?;
    let pages: u64 = pages.split_whitespace().next().context("statm has no size field")?.parse()?;
    Ok(pages * u64::try_from(rustix::param::page_size())?)
}

fn is_stopped(pid: u32) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    status.lines().any(|line| line.starts_with("State:\tT"))
}
