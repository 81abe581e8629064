//! Embeds a member in an application, and writes to it in-process, without a socket. The arguments
//! are etcd's flags. Other clients can connect until Ctrl-C stops the member.
//!
//! ```text
//! cargo run -p etcdd-examples --example embed -- --data-dir=/tmp/embedded
//! ```

use std::error::Error;

use client::{Client, Put};
use server::{Assembly, Config};
use tokio::signal::unix::{SignalKind, signal};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let flags: Vec<String> = std::env::args().skip(1).collect();
    let config = Config::from_flags(flags.iter().map(String::as_str))?;
    let member = Assembly::usual().start(config).await?;

    Client::over(member.services()).put(Put::new("example/embedded", "yes")).await?;
    println!("the member serves clients");

    interrupt.recv().await;
    Ok(member.stop().await?)
}
