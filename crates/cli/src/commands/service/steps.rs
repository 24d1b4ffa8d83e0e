//! `sqlrep companion`, which is every command of sqlrep's own units for a service.

use super::arguments::{CompanionArguments, Step};
use super::{environment, installed, turn};
use crate::commands::library::replace_file;
use crate::output::logging::{self, LEVEL_QUIET, LogFormat};
use crate::services::Runtime;
use crate::supervisor::companion;
use sqlrep_env::Env;
use std::error::Error;
use tokio::runtime::Builder;

pub(super) fn run(arguments: &CompanionArguments) -> Result<(), Box<dyn Error>> {
    let level = std::env::var("SQLREP_LOG_LEVEL");
    logging::start(LogFormat::Text, level.as_deref().unwrap_or(LEVEL_QUIET))?;
    let (service, layout) = installed::find(&arguments.service)?;
    match arguments.step {
        Step::Want => {
            environment::write(&service, &layout)?;
            let start = Env::real().entropy.next().to_string();
            let names = Runtime::of(&service.application);
            replace_file(&names.intent(), start.as_bytes())?;
            let runtime = Builder::new_current_thread().enable_all().build()?;
            if let Err(why) = runtime.block_on(turn::wait_for_condition(&names)) {
                tracing::debug!(why, "the service doesn't start here yet");
            }
            Ok(())
        }
        Step::Run => {
            // After an upgrade of sqlrep, this gives the service the new library too.
            environment::write(&service, &layout)?;
            companion::run(service, layout)
        }
        Step::Fence => companion::fence(&service),
    }
}
