//! Starts the clients of one process, for each database.

use crate::client::journal::JournalClient;
use crate::client::leases::Shared;
use crate::client::{Client, pages};
use crate::machine::Machine;
use crate::world::World;
use sqlrep_core::DatabaseId;
use sqlrep_http_api::InProcess;
use sqlrep_node::{Mode, NamedMounts, Node, PageService, PageServiceOptions};
use sqlrep_service::catalog::{DatabaseError, NamedDatabase};
use sqlrep_service::{Admin, ChangeFeed, Database};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::sleep;

/// Number of clients of the default database on each machine. A named database has one.
const CLIENTS: u64 = 2;

const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// What the clients of one database in one process have in common.
#[derive(Clone)]
struct Workload {
    world: World,
    machine: Machine,
    boot: u64,
    admin: Arc<dyn Admin>,
    api: Arc<InProcess>,
    database: Arc<dyn Database>,
}

pub(crate) fn spawn(
    tasks: &mut JoinSet<()>,
    (world, machine, boot): (&World, &Machine, u64),
    node: &Node,
    api: &Arc<InProcess>,
) {
    let shape = &machine.shape;
    let default = Workload {
        world: world.clone(),
        machine: machine.clone(),
        boot,
        admin: node.admin(),
        api: api.clone(),
        database: node.database(),
    };
    let has_pages = !shape.file_loads && shape.mode == Mode::Page;
    default.spawn_writers(tasks, CLIENTS);
    if !shape.file_loads {
        tasks.spawn(default.client(CLIENTS + 8).probe_failovers());
    }
    if has_pages {
        let (options, shared) = default.page_options();
        let service = node.page_service(options).expect("the mode is page mode");
        if shape.has_steady_writer(world.seed) {
            let client = default.client(CLIENTS + 9);
            tasks.spawn(client.attract_leadership(service.clone()));
        }
        default.spawn_mounted(tasks, service, shared);
    }
    let feed = node.admin().change_feed();
    default.spawn_others(
        tasks,
        DatabaseId::DEFAULT,
        feed.expect("every node has a change feed"),
    );
    for world in world.databases(shape.databases).skip(1) {
        let mounts = has_pages.then(|| node.named_mounts().expect("the mode is page mode"));
        tasks.spawn(
            Workload {
                world,
                ..default.clone()
            }
            .run_named(mounts),
        );
    }
}

impl Workload {
    fn client(&self, number: u64) -> Client {
        Client::new(
            &self.world,
            &self.machine,
            self.database.clone(),
            self.boot,
            number,
        )
    }

    fn spawn_writers(&self, tasks: &mut JoinSet<()>, clients: u64) {
        for number in (0..clients).filter(|_| !self.machine.shape.file_loads) {
            tasks.spawn(self.client(number).run());
        }
    }

    fn page_options(&self) -> (PageServiceOptions, Option<Shared>) {
        let mut options = PageServiceOptions::default();
        options.writer_timeout = pages::WRITER_TIMEOUT;
        options.chains = self.machine.shape.chains;
        let shared = (self.machine.shape.leases).then(|| Shared::attach(&mut options));
        (options, shared)
    }

    fn spawn_mounted(&self, tasks: &mut JoinSet<()>, service: PageService, shared: Option<Shared>) {
        if let Some(shared) = shared {
            tasks.spawn((self.client(CLIENTS + 3)).read_under_leases(service.clone(), shared));
        }
        if self.machine.shape.has_singletons(self.world.seed) {
            tasks.spawn(self.client(CLIENTS + 5).supervise(service.clone()));
        }
        for number in (CLIENTS + 6..CLIENTS + 8).filter(|_| self.machine.shape.chains) {
            tasks.spawn(self.client(number).run_on_pages(service.clone()));
        }
        tasks.spawn(self.client(CLIENTS).run_on_pages(service));
    }

    fn spawn_others(&self, tasks: &mut JoinSet<()>, id: DatabaseId, feed: Arc<dyn ChangeFeed>) {
        let shape = &self.machine.shape;
        if let Some(config) = shape.feed {
            tasks.spawn((self.client(CLIENTS + 1)).consume(self.admin.clone(), (id, feed), config));
            if !shape.file_loads {
                tasks.spawn(self.client(CLIENTS + 2).run_transactions());
            }
        }
        let (database, api) = (self.database.clone(), self.api.clone());
        tasks.spawn(JournalClient::new(&self.world, &self.machine, database, api, self.boot).run());
    }

    /// Opens a named database, which the nodes race to create.
    async fn open(&self) -> Result<(Arc<dyn NamedDatabase>, Arc<dyn ChangeFeed>), DatabaseError> {
        let catalog = self.admin.catalog().expect("every node has a catalog");
        if catalog.describe(self.world.name()).await == Err(DatabaseError::NotFound) {
            catalog.create(self.world.name()).await?;
        }
        let database = catalog.open(self.world.name()).await?;
        Ok((database.clone(), database.change_feed().await?))
    }

    async fn run_named(mut self, mounts: Option<NamedMounts>) {
        let (database, feed) = loop {
            match self.open().await {
                Ok(opened) => break opened,
                Err(error) => self
                    .world
                    .note(format_args!("failed to open a database: {error}")),
            }
            sleep(RETRY_INTERVAL).await;
        };
        let (id, mut tasks) = (database.binding().id, JoinSet::new());
        self.database = database;
        self.spawn_writers(&mut tasks, 1);
        self.spawn_others(&mut tasks, id, feed);
        if !self.machine.shape.file_loads {
            tasks.spawn(self.client(CLIENTS + 4).run_forks(self.admin.clone()));
        }
        // A snapshot ends the service of a named database.
        while let Some(mounts) = &mounts {
            let found = mounts.find(self.world.name()).await.ok();
            // Each new client begins with a write.
            let found = found.filter(|_| self.world.steady_writer().is_none());
            let (options, shared) = self.page_options();
            if let Some(service) = found.and_then(|found| found.serve(options).ok()) {
                let mut mounted = JoinSet::new();
                self.spawn_mounted(&mut mounted, service, shared);
                mounted.join_all().await;
            }
            sleep(RETRY_INTERVAL).await;
        }
        tasks.join_all().await;
    }
}
