//! A complete single-node server inside another program.
//!
//! ```sh
//! cargo run -p sqlrep-server --example embedded_server -- data 127.0.0.1:4001
//! ```
#![expect(clippy::print_stdout, reason = "the example reports its address")]

use sqlrep_server::{Mode, ServerOptions};
use sqlrep_sql::Request;
use std::error::Error;
use std::time::Duration;

pub fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1);
    let (Some(directory), Some(address)) = (arguments.next(), arguments.next()) else {
        return Err("usage: embedded_server DIRECTORY HOST:PORT".into());
    };
    // There is no other reason to stop, so the server runs until Ctrl-C or SIGTERM.
    serve(&directory, &address, std::future::pending::<()>())
}

fn serve(directory: &str, address: &str, stop: impl Future) -> Result<(), Box<dyn Error>> {
    let mut options = ServerOptions::new(directory);
    options.node.mode = Some(Mode::Page);
    options.http_address = address.to_owned();
    options.stop_on_signal = true;

    sqlrep_server::run(options, async |server| {
        server.node().ready(Duration::from_secs(60)).await?;
        let schema = Request::execute("CREATE TABLE IF NOT EXISTS notes (text TEXT)");
        server.node().execute(schema).await?;
        println!("listening on http://{}", server.http_address());
        stop.await;
        Ok(())
    })
}

#[test]
fn the_example_starts_and_stops() {
    let directory = tempfile::tempdir().unwrap();
    serve(directory.path().to_str().unwrap(), "127.0.0.1:0", async {}).unwrap();
}
