//! A hiqlite node with its clients. hiqlite is a library, so the clients run in the node's process,
//! as they do for its users.

use crate::Outcome;
use crate::work::{
    BATCH, FILL, INSERT, LoadSpec, Random, SELECT, SliceResult, TABLES, UPDATE, Workload,
};
use hiqlite::{Client, LogSync, Node, NodeConfig, Param};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// The shared secret of a temporary cluster on this machine.
const SECRET: &str = "only for benchmark clusters";

pub struct Member(Client);

impl Member {
    /// Starts a node and waits until the cluster is healthy. Each node has two addresses: one for
    /// Raft and one for clients.
    pub async fn start(directory: &str, id: u64, addresses: &[&str]) -> Outcome<Self> {
        let node = |(id, pair): (u64, &[&str])| Node {
            id,
            addr_raft: pair[0].to_owned(),
            addr_api: pair[1].to_owned(),
        };
        let config = NodeConfig {
            node_id: id,
            nodes: (1..).zip(addresses.chunks_exact(2)).map(node).collect(),
            listen_addr_api: "127.0.0.1".into(),
            listen_addr_raft: "127.0.0.1".into(),
            data_dir: directory.to_owned().into(),
            // By default hiqlite syncs five times per second, so a power loss can lose acknowledged
            // writes.
            wal_sync: LogSync::Immediate,
            secret_raft: SECRET.to_owned(),
            secret_api: SECRET.to_owned(),
            health_check_delay: Duration::ZERO,
            ..NodeConfig::default()
        };
        let client = hiqlite::start_node(config).await?;
        client.wait_until_healthy_db().await;
        Ok(Self(client))
    }

    pub async fn stop(self) -> Outcome<()> {
        Ok(self.0.shutdown().await?)
    }

    pub async fn slice(&self, spec: LoadSpec) -> Outcome<SliceResult> {
        match spec.work {
            Workload::Leads => {
                let operations = u64::from(self.0.is_leader_db().await);
                Ok(SliceResult {
                    operations,
                    ..SliceResult::default()
                })
            }
            Workload::Prepare => {
                for sql in TABLES.into_iter().chain([FILL]) {
                    self.0.execute(sql, Vec::new()).await?;
                }
                Ok(SliceResult::default())
            }
            _ => self.load(spec).await,
        }
    }

    async fn load(&self, spec: LoadSpec) -> Outcome<SliceResult> {
        let began = Instant::now();
        let mut clients = JoinSet::new();
        for number in 0..spec.clients {
            let client = self.0.clone();
            clients.spawn(async move {
                let (mut operations, mut rejected) = (0, 0);
                let mut random = Random(number << 32);
                while began.elapsed() < spec.duration {
                    match one(&client, spec.work, &mut random).await {
                        Ok(()) => operations += 1,
                        Err(problem) => {
                            if rejected == 0 {
                                eprintln!("hiqlite: {problem}");
                            }
                            rejected += 1;
                        }
                    }
                }
                (operations, rejected)
            });
        }
        let mut done = SliceResult::default();
        for (operations, rejected) in clients.join_all().await {
            done.operations += operations;
            done.rejected += rejected;
        }
        done.seconds = began.elapsed().as_secs_f64();
        Ok(done)
    }
}

async fn one(client: &Client, work: Workload, random: &mut Random) -> Outcome<()> {
    match work {
        Workload::Insert => drop(
            client
                .execute(INSERT, vec![Param::from(random.text())])
                .await?,
        ),
        Workload::Update => {
            let values = vec![Param::from(random.text()), Param::from(random.id())];
            client.execute(UPDATE, values).await?;
        }
        Workload::Transaction => {
            let row = |_| (INSERT, vec![Param::from(random.text())]);
            let rows: Vec<_> = (0..BATCH).map(row).collect();
            for changed in client.txn(rows).await? {
                changed?;
            }
        }
        Workload::Select => {
            let rows = client
                .query_raw(SELECT, vec![Param::from(random.id())])
                .await?;
            if rows.len() != 1 {
                return Err("a row is missing".into());
            }
        }
        Workload::Prepare | Workload::Leads => return Err("this command is not a workload".into()),
    }
    Ok(())
}
