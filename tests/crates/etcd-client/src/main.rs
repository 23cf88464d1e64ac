//! Tests a server through the `etcd-client` crate. The argument is the address of an etcd or
//! Callboard server. Prints the name of each test and stops at the first failure.

use std::{error::Error, process::ExitCode, time::Duration};

mod auth;
mod cluster;
mod kv;
mod lease;
mod locks;
mod watch;

use etcd_client::Client;

type Outcome = Result<(), Box<dyn Error>>;

/// Like `assert_eq!`, but returns an error with the source location and both values.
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

/// Formats the status code and message of a failed request.
fn error_text<T>(result: Result<T, etcd_client::Error>) -> String {
    match result {
        Ok(_) => "no error".to_owned(),
        Err(etcd_client::Error::GRpcStatus(status)) => {
            format!("{:?}: {}", status.code(), status.message())
        }
        Err(other) => other.to_string(),
    }
}

/// The timeout for one response, generous enough for a busy machine.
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
            eprintln!("the tests timed out");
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
