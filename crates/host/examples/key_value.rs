//! A durable key-value store on three nodes, which counts its runs.
//!
//! Run it with `cargo run --example key_value`.
#![allow(clippy::print_stdout, reason = "the example prints its result")]

use sqlrep_host::{Builder, HostError, SimpleMachine};
use std::{collections::BTreeMap, io, path::Path};

#[derive(Default)]
struct Store(BTreeMap<String, String>);

impl SimpleMachine for Store {
    fn apply(&mut self, command: &[u8]) -> Vec<u8> {
        let command = str::from_utf8(command).unwrap_or_default();
        match Vec::from_iter(command.splitn(3, ' '))[..] {
            ["set", key, value] => drop(self.0.insert(key.into(), value.into())),
            ["append", key, value] => self.0.entry(key.into()).or_default().push_str(value),
            // A restart applies old commands again, so "delete" must keep its reply and its effect.
            ["delete", key] => drop(self.0.remove(key)),
            // A change gets a new name, which is sent only after all nodes have been upgraded.
            ["delete-v2", key] if !self.0.contains_key(key) => return "not found".into(),
            ["delete-v2", key] => drop(self.0.remove(key)),
            _ => return "invalid command".into(),
        }
        "ok".into()
    }

    fn snapshot(&self) -> io::Result<Vec<u8>> {
        Ok(serde_json::to_vec(&self.0)?)
    }

    fn restore(&mut self, snapshot: &[u8]) -> io::Result<()> {
        self.0 = serde_json::from_slice(snapshot)?;
        Ok(())
    }
}

async fn run(data: &Path, addresses: &[&str]) -> Result<String, HostError> {
    // In production, each machine starts one of these nodes.
    let mut nodes = Vec::new();
    for (number, address) in addresses.iter().enumerate() {
        let node = Builder::new(data.join(number.to_string()), *address);
        nodes.push(node.cluster(addresses).start(Store::default()).await?);
    }

    // A command with an idempotency key is applied once, however often it is sent.
    for node in &nodes {
        node.write_once("set-up", "set greeting hello").await?;
    }
    nodes.remove(0).stop().await?; // The other two nodes continue.
    assert_eq!(nodes[0].write("append greeting !").await?, b"ok");
    let greeting = nodes[1].read(|store| store.0["greeting"].clone()).await?;
    for node in nodes {
        node.stop().await?;
    }
    Ok(greeting)
}

#[tokio::main]
async fn main() -> Result<(), HostError> {
    let addresses = ["127.0.0.1:7001", "127.0.0.1:7002", "127.0.0.1:7003"];
    println!("{}", run(Path::new("store-data"), &addresses).await?);
    Ok(())
}

#[tokio::test]
async fn the_values_and_the_idempotency_key_survive_a_restart() {
    let data = tempfile::tempdir().unwrap();
    let addresses = sqlrep_launcher::free_addresses(3).unwrap();
    let addresses = Vec::from_iter(addresses.iter().map(String::as_str));
    for greeting in ["hello!", "hello!!"] {
        assert_eq!(run(data.path(), &addresses).await.unwrap(), greeting);
    }
}
