//! Typical user services that run alongside the load. Each service has one `Behavior` and two
//! processes of `chaos-service`. With a private network, the second process runs on a separate
//! simulated machine. The processes are stopped and restarted one after another, as in a rolling
//! update.
//!
//! The services start before the cluster. Each process writes its events and log messages to a
//! file, from which they are copied into the history.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use parking_lot::Mutex;
use quipu_client::{Client, NewTopic};
use quipu_testkit::{signal, until};
use quipu_worker::DeadLetters;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::cluster::{Cluster, GUEST, Servers};
use crate::history::{Event, Note, Partition, Recorder, ServiceSeen, Session, Step};
use crate::patience::{Patience, Seconds};
use crate::queues::{self, QUEUE};
use crate::say::say;
use crate::{sagas, streams};

/// The topic that the services publish to and consume.
pub const TOPIC: &str = "orders";
/// Maximum number of attempts that a worker makes per event.
pub const ATTEMPTS: u32 = 2;
/// How long a member may go without a heartbeat before other members take over its partitions.
pub const SESSION_TIMEOUT: Seconds = Seconds { usual: 10, patient: 30 };
/// Size of the range of event numbers for one run of a process.
pub const EVENTS_MAX: u64 = 1_000_000;

const PARTITIONS: u32 = 2;
/// Minimum time between two starts of a process that exits on its own.
const RESTART: Duration = Duration::from_secs(1);
/// Interval for polling the services' output.
const PACE: Duration = Duration::from_millis(250);
/// How long the first process runs before it receives SIGTERM (`LIFE`), and how much longer each
/// further process runs (`LIFE_MORE`).
const LIFE: Duration = Duration::from_secs(25);
const LIFE_MORE: Duration = Duration::from_secs(1);
/// Replaces `LIFE` on a slow cluster, where joining a group alone can take that long.
const PATIENT_LIFE: Duration = Duration::from_secs(240);
/// How long any service may stall without a warning: a session timeout, and then a rebalance.
const SILENCE: Seconds = Seconds { usual: 15, patient: 90 };
/// Timeout for fetching committed offsets, after which the round is skipped.
const ASK_WAIT: Duration = Duration::from_secs(1);
/// How long a process may take to stop.
const STOP_WAIT: Duration = Duration::from_secs(60);
/// How long the last events may take to be handled.
const HANDLE_WAIT: Seconds = Seconds { usual: 60, patient: 120 };
/// Maximum number of starts of one process. It allows one start per [`RESTART`] for over two hours.
const LIVES_MAX: u64 = 10_000;

/// A usage pattern of a service.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Behavior {
    pub(crate) name: &'static str,
    /// Whether the service consumes events. Otherwise it publishes them.
    reads: bool,
    /// Maximum time for which an event may wait for the service while no fault is active.
    wait_max: Duration,
    /// Whether it uses a queue. Its processes then get SIGKILL, and sooner.
    uses_queue: bool,
}

/// The usage patterns of all services. A service that causes delays through its own behaviour is
/// allowed more time per event.
pub(crate) const BEHAVIORS: [Behavior; 5] = [
    Behavior::new("publishes", false, 8),
    Behavior::new("pipes", false, 60),
    Behavior::new("blocks", true, 8),
    Behavior::new("hangs", true, 30),
    Behavior::new("forgets", true, 40),
];

/// The publishers and the receivers of [`queues`].
pub(crate) const QUEUE_BEHAVIORS: [Behavior; 2] = [
    Behavior { uses_queue: true, ..Behavior::new("enqueues", false, 0) },
    Behavior { uses_queue: true, ..Behavior::new(QUEUE, true, 0) },
];

/// The writers of [`streams`]. They do not handle SIGTERM, so it ends them in the middle of a call.
pub(crate) const STREAM_BEHAVIOR: Behavior = Behavior::new(streams::SERVICE, false, 0);

/// The starters and the workers of [`sagas`].
pub(crate) const SAGA_BEHAVIORS: [Behavior; 2] = [
    Behavior { uses_queue: true, ..Behavior::new(sagas::STARTER, false, 0) },
    Behavior { uses_queue: true, ..Behavior::new(sagas::WORKER, true, 0) },
];

impl Behavior {
    const fn new(name: &'static str, reads: bool, seconds: u64) -> Self {
        Self { name, reads, wait_max: Duration::from_secs(seconds), uses_queue: false }
    }

    const fn has_group(self) -> bool {
        self.reads && !self.uses_queue
    }

    /// How long the first process runs before it is stopped.
    fn life(self, patience: Patience) -> Duration {
        match patience {
            Patience::Usual if self.uses_queue => LIFE / 2,
            Patience::Usual => LIFE,
            // `quipu pub` reports its progress only when it exits.
            Patience::Patient if self.name == "pipes" => LIFE / 2,
            Patience::Patient => PATIENT_LIFE,
        }
    }

    fn started(self, patience: Patience) -> Note {
        let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        Note::Started {
            attempts: if self.has_group() { ATTEMPTS.into() } else { 0 },
            wait_max_ms: ms(self.wait_max),
            silence_ms: ms(self.wait_max.max(SILENCE.with(patience))),
        }
    }
}

/// The running services. Dropping this value kills them.
#[derive(Debug)]
pub(crate) struct Services {
    behaviors: Vec<Behavior>,
    recorder: Recorder,
    processes: Arc<Mutex<Vec<Process>>>,
    patience: Patience,
    /// The monitoring task, which is aborted when this value is dropped.
    _watching: JoinSet<()>,
}

impl Services {
    /// Starts the services. The cluster does not need to be running yet.
    pub(crate) fn start(
        behaviors: Vec<Behavior>,
        recorder: &Recorder,
        cluster: &Cluster,
        dir: &Path,
    ) -> Result<Self> {
        let (program, servers) = (program()?, cluster.operator());
        let mut processes = Vec::new();
        for (place, &behavior) in (0..).zip(&behaviors) {
            for second in [0, 1] {
                let lab = cluster.lab().filter(|_| second > 0);
                let mut command_line = lab.map(|lab| lab.at(GUEST)).unwrap_or_default();
                command_line.extend([&*program, behavior.name, &servers.url].map(str::to_owned));
                let log = dir.join(format!("service-{}-{}.log", behavior.name, second + 1));
                let lives = (2 * place + second) * LIVES_MAX;
                processes.push(Process::new(
                    behavior,
                    command_line,
                    servers.clone(),
                    log,
                    recorder,
                    lives,
                )?);
            }
        }
        let processes = Arc::new(Mutex::new(processes));
        let mut watching = JoinSet::new();
        watching.spawn(watch(behaviors.clone(), processes.clone(), recorder.clone(), servers));
        Ok(Self {
            behaviors,
            recorder: recorder.clone(),
            processes,
            patience: cluster.patience(),
            _watching: watching,
        })
    }

    /// Pauses or resumes the second process of each service.
    pub(crate) fn set_paused(&self, is_paused: bool) -> Result<()> {
        for process in self.processes.lock().iter_mut().skip(1).step_by(2) {
            process.is_paused = is_paused;
            if let Some(child) = &process.child {
                let change = if is_paused { signal::pause } else { signal::resume };
                change(child.id())?;
            }
        }
        Ok(())
    }

    /// Stops the services, publishers first. By then every event must be processed or be an open
    /// dead letter.
    pub(crate) async fn drain(&self, client: &Client, is_soak: bool) -> Result<()> {
        self.end(|behavior| !behavior.reads).await?;
        if let Err(late) = self.wait_handled(client, is_soak).await {
            // The checker decides whether this is an anomaly.
            say(&format!("{late:#}"));
        }
        self.end(|_| true).await?;
        Ok(())
    }

    /// A soak run repeats the wait while the backlog of the queue shrinks. The tasks of one key run
    /// one at a time, so such a run can leave minutes of work.
    async fn wait_handled(&self, client: &Client, is_soak: bool) -> Result<()> {
        let wait = HANDLE_WAIT.with(self.patience);
        let mut before = if is_soak { self.unsettled_tasks(client).await } else { None };
        loop {
            let handled =
                until("all events to be handled", wait, || self.check_handled(client)).await;
            if handled.is_ok() || !is_soak {
                return handled;
            }
            match self.unsettled_tasks(client).await {
                Some(left) if before.is_none_or(|before| left < before) => before = Some(left),
                Some(_) | None => return handled,
            }
        }
    }

    async fn check_handled(&self, client: &Client) -> Result<()> {
        if self.has(sagas::WORKER) {
            Box::pin(sagas::check_finished(client)).await?;
        }
        if self.has(QUEUE) {
            for queue in client.queues().describe(Some(queues::TOPIC), Some(QUEUE)).await? {
                ensure!(queue.unavailable.is_empty() && queue.unsettled() == 0, "{queue:?}");
            }
        }
        for behavior in self.behaviors.iter().filter(|behavior| behavior.has_group()) {
            let group = client.admin().describe_group(behavior.name).await?;
            let lag: Option<u64> = group.partitions.iter().map(|it| it.lag).sum();
            ensure!(lag == Some(0), "{}: {:?}", behavior.name, group.partitions);
        }
        Ok(())
    }

    /// Returns `None` if there is no queue, or if a partition of it does not respond.
    async fn unsettled_tasks(&self, client: &Client) -> Option<u64> {
        let found = client.queues().describe(Some(queues::TOPIC), Some(QUEUE)).await.ok()?;
        let queue = found.first()?;
        queue.unavailable.is_empty().then(|| queue.unsettled())
    }

    /// Records what the drained services have stored.
    pub(crate) async fn finish(self, client: &Client) -> Result<()> {
        if self.has(sagas::WORKER) {
            for note in Box::pin(sagas::listed(client)).await? {
                self.recorder.observe(None, seen(sagas::WORKER, note));
            }
        }
        if self.has(streams::SERVICE) {
            for note in streams::stored(client).await? {
                self.recorder.observe(None, seen(streams::SERVICE, note));
            }
        }
        self.letters(client, TOPIC).await?;
        self.letters(client, queues::TOPIC).await
    }

    fn has(&self, name: &str) -> bool {
        self.behaviors.iter().any(|behavior| behavior.name == name)
    }

    async fn end(&self, is_selected: impl Fn(Behavior) -> bool) -> Result<()> {
        for process in self.processes.lock().iter_mut().filter(|it| is_selected(it.behavior)) {
            process.is_wanted = false;
            process.terminate()?;
        }
        until("services to stop", STOP_WAIT, async || {
            let processes = self.processes.lock();
            let late = processes.iter().find(|it| !it.is_wanted && it.child.is_some());
            ensure!(late.is_none(), "{:?}", late.map(|it| it.behavior.name));
            Ok(())
        })
        .await
    }

    async fn letters(&self, client: &Client, topic: &str) -> Result<()> {
        let mut letters = match DeadLetters::new(client).open(&format!("{topic}.dlq")).await {
            Err(error) if error.is_not_found() => return Ok(()),
            letters => letters?,
        };
        while let Some(letter) = letters.next().await {
            let letter = letter?;
            let place = (letter.group.as_deref(), letter.partition, letter.offset);
            let (Some(group), Some(index), Some(offset)) = place else { continue };
            let note = match group {
                QUEUE => Note::Queue { record: (index, offset), step: Step::Dead },
                _ => Note::GivenUp { partition: partition(index), offset },
            };
            self.recorder.observe(None, seen(group, note));
        }
        Ok(())
    }
}

/// Returns the path of `chaos-service`, which is built with the suite.
pub(crate) fn program() -> Result<String> {
    let program = std::env::current_exe()?.with_file_name("chaos-service");
    Ok(program.to_str().context("the path is not valid UTF-8")?.to_owned())
}

/// Creates the topic.
pub(crate) async fn create_topic(client: &Client) -> Result<()> {
    client.admin().create_topic(NewTopic::new(TOPIC).partitions(PARTITIONS)).await?;
    Ok(())
}

fn partition(index: u32) -> Partition {
    format!("{TOPIC}/{index}").parse().expect("the name has the form TOPIC/INDEX")
}

fn seen(name: &str, note: Note) -> Event {
    Event::Service(ServiceSeen { name: name.to_owned(), note })
}

/// Records the services' output, and stops one process after another.
async fn watch(
    behaviors: Vec<Behavior>,
    processes: Arc<Mutex<Vec<Process>>>,
    recorder: Recorder,
    servers: Servers,
) {
    let mut client = None;
    loop {
        tokio::time::sleep(PACE).await;
        // Fetch the offsets before reading the output, so that the events that led to an offset are
        // recorded before it.
        let asked =
            tokio::time::timeout(ASK_WAIT, positions(&behaviors, &mut client, &servers)).await;
        let mut processes = processes.lock();
        for (place, process) in (0..).zip(processes.iter_mut()) {
            let life = process.behavior.life(servers.patience);
            let is_old = process.started.elapsed() > life + place * LIFE_MORE;
            let asked = if is_old { process.terminate() } else { Ok(()) };
            if let Err(error) = asked.and_then(|()| process.poll_output()) {
                say(&format!("{}: {error:#}", process.behavior.name));
            }
        }
        for (group, note) in asked.into_iter().flatten() {
            recorder.observe(None, seen(group, note));
        }
    }
}

/// Fetches the committed offsets of all groups. The result is empty while the cluster does not
/// respond.
async fn positions(
    behaviors: &[Behavior],
    client: &mut Option<Client>,
    servers: &Servers,
) -> Vec<(&'static str, Note)> {
    if client.is_none() {
        *client = servers.connect().await.ok();
    }
    let mut found = Vec::new();
    let Some(client) = client else { return found };
    for behavior in behaviors.iter().filter(|behavior| behavior.has_group()) {
        let stored = client.admin().fetch_offsets(behavior.name).await.unwrap_or_default();
        let notes = stored.into_iter().map(|(name, stored)| {
            let note =
                Note::Position { partition: partition(name.partition), offset: stored.offset };
            (behavior.name, note)
        });
        found.extend(notes);
    }
    found
}

/// One process of a service, which is restarted repeatedly.
#[derive(Debug)]
struct Process {
    behavior: Behavior,
    /// The program and all its arguments except the last.
    command_line: Vec<String>,
    /// The source of its credentials and timeouts.
    servers: Servers,
    path: PathBuf,
    log: BufReader<File>,
    /// The part of the current line that has been read so far.
    line: Vec<u8>,
    recorder: Recorder,
    session: Session,
    /// Counts the starts of the process.
    life: u64,
    started: Instant,
    child: Option<Child>,
    is_wanted: bool,
    is_paused: bool,
}

impl Process {
    fn new(
        behavior: Behavior,
        command_line: Vec<String>,
        servers: Servers,
        path: PathBuf,
        recorder: &Recorder,
        life: u64,
    ) -> Result<Self> {
        File::create_new(&path)?;
        let mut process = Self {
            behavior,
            command_line,
            servers,
            log: BufReader::new(File::open(&path)?),
            path,
            line: Vec::new(),
            recorder: recorder.clone(),
            session: recorder.session(None),
            life,
            started: Instant::now(),
            child: None,
            is_wanted: true,
            is_paused: false,
        };
        process.start()?;
        Ok(process)
    }

    fn start(&mut self) -> Result<()> {
        self.session = self.recorder.session(None);
        let patience = self.servers.patience;
        self.session.observe(seen(self.behavior.name, self.behavior.started(patience)));
        let log = File::options().append(true).open(&self.path)?;
        let (program, command_line) =
            self.command_line.split_first().context("the command line is empty")?;
        let mut command = Command::new(program);
        command.args(command_line).arg((self.life * EVENTS_MAX).to_string());
        command.envs(self.servers.variables()).envs(patience.variable());
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        self.child = Some(command.spawn().with_context(|| program.clone())?);
        self.life += 1;
        self.started = Instant::now();
        Ok(())
    }

    fn terminate(&mut self) -> Result<()> {
        let Some(child) = self.child.as_mut().filter(|_| !self.is_paused) else { return Ok(()) };
        if self.behavior.uses_queue { Ok(child.kill()?) } else { signal::terminate(child.id()) }
    }

    /// Records the process's new output, and restarts the process if it has exited.
    fn poll_output(&mut self) -> Result<()> {
        let has_ended = match &mut self.child {
            Some(child) => child.try_wait()?.is_some(),
            None => true,
        };
        while self.log.read_until(b'\n', &mut self.line)? > 0 && self.line.ends_with(b"\n") {
            let line = String::from_utf8_lossy(&self.line);
            let said = || Note::Said { text: line.trim_end().to_owned() };
            let note = serde_json::from_str(&line).unwrap_or_else(|_| said());
            self.session.observe(seen(self.behavior.name, note));
            self.line.clear();
        }
        if has_ended {
            self.child = None;
            if self.is_wanted && self.started.elapsed() >= RESTART {
                self.start()?;
            }
        }
        Ok(())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if let Some(child) = &mut self.child {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}
