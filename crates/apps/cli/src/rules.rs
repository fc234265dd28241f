//! `quipu rules`.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;
use std::time::Duration;

use quipu_client::{Client, Start, framework};
use quipu_events::{Bus, BusError, ServiceError, StartProblem};
use quipu_workflow::rules::{FILE_BYTES_MAX, InvalidRules, Orchestrator, Rules, register_metrics};
use tokio::time::sleep;

use crate::args::{Global, RulesRunArgs, RulesVerb};
use crate::component::Component;
use crate::exit::Failure;
use crate::{output, start_point};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The text of the file, or why it cannot be read.
type Content = Result<String, String>;

/// Runs `quipu rules`.
pub fn run(global: &Global, verb: RulesVerb) -> anyhow::Result<()> {
    match verb {
        RulesVerb::Check { file, topics } => check(&file, &topics),
        RulesVerb::Rights { file, topics, group, wait } => {
            print_rights(&file, &topics, &group, wait)
        }
        RulesVerb::Run(args) => serve(global, &args),
    }
}

fn check(file: &Path, topics: &[String]) -> anyhow::Result<()> {
    let rules = parse(file, &read(file)).map_err(Failure::usage)?;
    if !topics.is_empty() {
        rules.check_topics(topics).map_err(|error| Failure::usage(in_file(file, &error)))?;
    }
    output::lines(rules.to_string().trim_end())
}

fn print_rights(file: &Path, topics: &[String], group: &str, waits: bool) -> anyhow::Result<()> {
    let rules = parse(file, &read(file)).map_err(Failure::usage)?;
    rules.check_topics(topics).map_err(|error| Failure::usage(in_file(file, &error)))?;

    let mut rights = rules.rights(group, topics);
    if !waits {
        rights.extend(rules.targets().into_iter().map(|topic| format!("create:{topic}")));
    }
    rights.iter().try_for_each(|right| output::line(right))
}

fn serve(global: &Global, args: &RulesRunArgs) -> anyhow::Result<()> {
    let invalid = |error: InvalidRules| Failure::usage(in_file(&args.file, &error));
    let content = read(&args.file);
    let rules = parse(&args.file, &content).map_err(Failure::usage)?;
    rules.check_topics(&args.topics).map_err(invalid)?;

    let start = start_point::start(&args.from)?;
    let component = Component::new("rules", &args.group, &args.component)?;
    register_metrics(&args.group, &rules);
    component.run(global, async |client: Client| {
        // A file may have changed during a wait, but a pipe can be read only once.
        let content = if args.file.is_file() { read(&args.file) } else { content.clone() };
        Box::pin(orchestrate(&component, client, args, content, start)).await
    })
}

async fn orchestrate(
    component: &Component<'_>,
    client: Client,
    args: &RulesRunArgs,
    content: Content,
    start: Start,
) -> anyhow::Result<()> {
    let bus = Bus::new(client);
    let rules = parse(&args.file, &content).map_err(Failure::usage)?;
    let orchestrator = Orchestrator::new(&bus, &args.group, &args.topics, rules.clone())
        .map_err(|error| Failure::usage(in_file(&args.file, &error)))?;
    let observed = orchestrator.clone();
    component.observe(move || observed.state());

    if args.component.wait {
        // The service would create a missing topic, without the settings that it is about to get.
        let sources = args.topics.iter().map(String::as_str).filter(|topic| !topic.contains('*'));
        for topic in sources.chain(rules.targets()) {
            Box::pin(framework::topic(bus.client(), topic)).await?;
        }
    }
    orchestrator.prepare().await;

    let service = orchestrator.service(start);
    let running = Box::pin(orchestrator.run_until(service, component.stop_requested()));
    tokio::select! {
        result = running => result.map_err(with_exit_code),
        never = follow(&args.file, content, &orchestrator), if args.file.is_file() => match never {},
    }
}

fn read(path: &Path) -> Content {
    let mut text = String::new();
    File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX as u64 + 1).read_to_string(&mut text))
        .map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    Ok(text)
}

fn parse(path: &Path, content: &Content) -> Result<Rules, String> {
    Rules::parse(content.as_ref()?).map_err(|error| in_file(path, &error))
}

fn in_file(path: &Path, error: &InvalidRules) -> String {
    format!("{}: {error}", path.display())
}

/// Applies each change of the file.
async fn follow(path: &Path, first: Content, orchestrator: &Orchestrator) -> ! {
    let mut content = wait_for_change(path, &first).await;
    loop {
        let apply = async {
            let replace = |rules| orchestrator.replace(rules).map_err(|it| in_file(path, &it));
            match parse(path, &content).and_then(replace) {
                Ok(()) => {
                    output::note(&format!("applied the changed rules of {}", path.display()));
                    orchestrator.prepare().await;
                }
                Err(reason) => orchestrator.reject_edit(&reason),
            }
            std::future::pending().await
        };

        // Keep watching the file while a change is applied. Applying can wait for an unavailable
        // cluster, and must not delay the next change.
        content = tokio::select! {
            next = wait_for_change(path, &content) => next,
            never = apply => never,
        };
    }
}

/// Waits until two reads in a row have the same new content, because a partly written file may be
/// valid.
async fn wait_for_change(path: &Path, known: &Content) -> Content {
    let mut previous = known.clone();
    loop {
        sleep(POLL_INTERVAL).await;
        let content = read(path);
        if content == previous && content != *known {
            return content;
        }
        previous = content;
    }
}

/// Names flags instead of the methods of a service, and keeps the exit code of a client's error.
fn with_exit_code(error: ServiceError) -> anyhow::Error {
    if let ServiceError::Client(error) = error {
        return error.into();
    }
    let ServiceError::Start(problems) = &error else { return error.into() };
    match problems.first() {
        Some(StartProblem::Setting { setting, reason }) => Failure::usage(match *setting {
            "group" => format!("--group: {reason}"),
            _ => format!("--topic: {reason}"),
        }),
        Some(StartProblem::Topic { error: BusError::Client(error), .. }) => error.clone().into(),
        _ => error.into(),
    }
}
