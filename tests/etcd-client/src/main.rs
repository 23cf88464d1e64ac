//! Tests a server with the client crate `etcd-client`. The argument is the address of the server, an
//! etcd or a Callboard. The program prints the name of each test, and stops at the first that fails.

use std::{error::Error, process::ExitCode, time::Duration};

mod auth;
mod cluster;
mod kv;
mod lease;
mod locks;
mod watch;

use etcd_client::Client;

type Outcome = Result<(), Box<dyn Error>>;

/// Returns an error with the line and both values unless they are equal.
#[macro_export]
macro_rules! check_eq {
    ($found:expr, $expected:expr) => {
        match (&$found, &$expected) {
            (found, expected) => {
                if *found != *expected {
                    let (file, line) = (file!(), line!());
                    let text = format!("{file}:{line}: found {found:?}, expected {expected:?}");
                    return Err(text.into());
                }
            }
        }
    };
}

/// The code and text of an error.
fn error_text<T>(result: Result<T, etcd_client::Error>) -> String {
    match result {
        Ok(_) => "no error".to_owned(),
        Err(etcd_client::Error::GRpcStatus(status)) => {
            format!("{:?}: {}", status.code(), status.message())
        }
        Err(other) => other.to_string(),
    }
}

/// Longer than any response should take, even on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(20);

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let Some(endpoint) = std::env::args().nth(1) else {
        eprintln!("usage: etcd-client-calls HOST:PORT");
        return ExitCode::from(2);
    };
    match tokio::time::timeout(6 * TIMEOUT, run_all(&endpoint)).await {
        Ok(Ok(())) => ExitCode::SUCCESS,
        Ok(Err(error)) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
        Err(_) => {
            eprintln!("the tests took too long");
            ExitCode::FAILURE
        }
    }
}

async fn run_all(endpoint: &str) -> Outcome {
    let mut client = Client::connect([endpoint], None).await?;
    macro_rules! run {
        ($($test:path),*) => {$(
            println!(stringify!($test));
            $test(&mut client).await.map_err(|error| format!("{}: {error}", stringify!($test)))?;
        )*};
    }
    run!(
        kv::put_and_get,
        kv::ranges,
        kv::deletes,
        kv::transactions,
        kv::nested_transactions,
        kv::compaction,
        watch::past_and_new_events,
        watch::several_on_one_stream,
        watch::compacted_revision,
        lease::grant_and_revoke,
        lease::keep_alive,
        lease::expiration,
        locks::lock,
        locks::election,
        cluster::members,
        cluster::maintenance,
        cluster::snapshot
    );
    println!("auth::users_and_roles");
    auth::users_and_roles(&mut client, endpoint).await
}
