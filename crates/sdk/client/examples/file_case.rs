//! The producer side of the court example: a court publishes that a case was filed. `cargo run -p
//! quipu-client --example file_case -- A-100`

#![allow(clippy::print_stdout, reason = "the example prints its results")]

use quipu_client::{Client, NewRecord, NewTopic};

#[tokio::main]
async fn main() -> quipu_client::Result<()> {
    let client = Client::builder("quipu://127.0.0.1:9192").service("court").connect().await?;
    // The topic may already exist.
    let _ = client.admin().create_topic(NewTopic::new("court.case.filed")).await;
    for case in std::env::args().skip(1) {
        let record = NewRecord::new("court.case.filed", case.clone()).key(case);
        let receipt = client.publish(record).await?;
        println!("filed as {}/{}@{:?}", receipt.topic, receipt.partition, receipt.offset);
    }
    Ok(())
}
