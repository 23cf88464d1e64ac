//! The driver of the `etcd-client` crate in the client suite. `tests/suites/real_clients/README.md` describes
//! what a driver does, and its environment variables.

use std::time::{Duration, SystemTime};

use etcd_client::{Client, ConnectOptions, LockOptions, WatchOptions};
use tokio::time::sleep;

type Outcome = Result<(), Box<dyn std::error::Error>>;

fn variable(name: &str) -> String {
    std::env::var(name).unwrap_or_else(|_| panic!("{name} is not set"))
}

fn key(name: &str) -> String {
    format!("{}/{name}", variable("PREFIX"))
}

async fn repeat(mut step: impl AsyncFnMut() -> Outcome) {
    let interval = Duration::from_secs(variable("INTERVAL").parse().expect("it is a number"));
    loop {
        report(step()).await;
        sleep(interval).await;
    }
}

async fn report(activity: impl Future<Output = Outcome>) {
    if let Err(error) = activity.await {
        eprintln!("{error}");
    }
}

async fn watch(mut client: Client) -> Outcome {
    let mut stream = client.watch(key("members/"), Some(WatchOptions::new().with_prefix())).await?;
    while let Some(response) = stream.message().await? {
        for kv in response.events().iter().filter_map(|event| event.kv()) {
            println!("{}", kv.value_str()?);
        }
    }
    Err("the watch has ended".into())
}

async fn write(mut client: Client) -> Outcome {
    client.put(key("history"), format!("{:?}", SystemTime::now()), None).await?;
    Ok(())
}

/// Renews the lease until the stream fails. The crate leaves this loop to the application.
async fn keep_alive(mut client: Client, lease: i64) -> Outcome {
    let (mut requests, mut responses) = client.lease_keep_alive(lease).await?;
    loop {
        sleep(Duration::from_secs(variable("INTERVAL").parse()?)).await;
        requests.keep_alive().await?;
        responses.message().await?.ok_or("the keep-alive stream has ended")?;
    }
}

async fn lock(mut client: Client, lease: i64) -> Outcome {
    for name in ["held/leader", "leader"] {
        client.lock(key(name), Some(LockOptions::new().with_lease(lease))).await?;
    }
    println!("acquired");
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Outcome {
    let options = ConnectOptions::new().with_auto_token_refresh(true);
    let options = match variable("PASSWORD").as_str() {
        "" => options,
        password => options.with_user("app", password),
    };
    let mut client = Client::connect([variable("GRPC_PROXY_URL")], Some(options)).await?;
    let lease = client.lease_grant(variable("TTL").parse()?, None).await?.id();
    tokio::join!(
        report(watch(client.clone())),
        report(lock(client.clone(), lease)),
        repeat(async || write(client.clone()).await),
        repeat(async || keep_alive(client.clone(), lease).await),
    );
    Ok(())
}
