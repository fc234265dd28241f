//! The files in `examples/complaints`, with the Rust programs around them.

use anyhow::Result;
use quipu_testkit::Cluster;

use crate::events;
use crate::program::Program;

/// The file, the publisher with `#` for the id, and the commands that follow.
const SCENARIOS: [(&str, &str, &str); 4] = [
    ("rules", "complaint # overtime", "SendAcknowledgment AssignInvestigator"),
    (
        "admissions",
        "announce cases.v1 ApplicationSubmitted #",
        "RunEligibilityCheck ScheduleInterview",
    ),
    ("licensing", "announce cases.v1 CasinoAuditCompleted #", "GenerateReport NotifyTribeCouncil"),
    ("legislation", "announce cases.v1 BillSigned #", "UpdateStatutes AlertAgencies ArchivePDF"),
];

#[tokio::test]
async fn each_command_is_stored_once_although_all_programs_and_a_node_are_killed() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let (url, commands) = (cluster.url(), SCENARIOS.map(|it| it.2).join(" "));
    let mut orchestrators = Vec::new();
    for name in SCENARIOS.map(|it| it.0).into_iter().chain(["routed"]) {
        let options = format!("--group {name} --topics complaints.v1,cases.v1");
        let rules =
            Program::start(&url, &format!("quipu rules run ../complaints/{name}.yml {options}"))?;
        rules.prints("joined").await?;
        orchestrators.push(rules);
    }
    let mut department = Program::start(&url, &format!("department {commands}"))?;
    let mut notify = Program::start(&url, "notify")?;
    for id in ["C-1", "C-2"] {
        for (_, publisher, _) in SCENARIOS {
            Program::run(&url, &publisher.replace('#', id), "").await?;
        }
        for program in orchestrators.iter_mut().chain([&mut department, &mut notify]) {
            program.kill().await?;
            program.start_again()?;
        }
        if id == "C-1" {
            cluster.node(1).kill()?;
        }
        notify.prints(&format!("Received complaint {id}")).await?;
        for command in commands.split(' ') {
            department.prints(&format!("{command} for {id}")).await?;
        }
    }
    let client = cluster.client().await?;
    for topic in commands.split(' ').chain(["notify.v1"]) {
        assert_eq!(events(&client, topic).await?.len(), 2, "{topic}");
    }
    Ok(())
}
