//! Writes, reads and watches a key on an etcdd or etcd cluster. The arguments are the endpoints.
//!
//! ```text
//! cargo run -p etcdd-examples --example client -- 127.0.0.1:2379
//! ```

use client::{Client, Compare, Error, Get, Options, Put, Relation, Txn, Watch};

#[tokio::main]
async fn main() -> Result<(), Error> {
    let client = Client::new(Options::new(std::env::args().skip(1)))?;
    let written = client.put(Put::new("example/color", "red")).await?;
    let revision = written.header.unwrap_or_default().revision;
    for pair in client.get(Get::new("example/color")).await?.kvs {
        println!("read {}", String::from_utf8_lossy(&pair.value));
    }

    // The transaction writes only if no other client has changed the key since the put.
    let is_unchanged = Compare::mod_revision("example/color", Relation::Equal, revision);
    let txn = Txn::new().when([is_unchanged]).then([Put::new("example/color", "green").into()]);
    println!("replaced: {}", client.txn(txn).await?.succeeded);

    // A watch can start at a past revision, so it misses no change.
    let mut watcher =
        client.watch(Watch::new("example/color").start_revision(revision + 1)).await?;
    if let Some(response) = watcher.next().await {
        for pair in response?.events.into_iter().filter_map(|event| event.kv) {
            println!("saw {}", String::from_utf8_lossy(&pair.value));
        }
    }
    Ok(())
}
