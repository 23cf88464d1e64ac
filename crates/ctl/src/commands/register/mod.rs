//! `callboard register`: keeps a service instance registered while it is healthy.

mod health_check;
mod registration;

use std::{
    ffi::OsString,
    future::pending,
    path::PathBuf,
    pin::pin,
    process::{Command, ExitStatus},
    time::Duration,
};

use callboard_client::{
    context::Context,
    error::CommandError,
    input::arguments::parse_seconds,
    settings::parse_duration,
    system::{
        signals::{StopSignal, StopSignals},
        subprocess::{exit_with, start_failed},
        supervisor::{self, Program},
    },
};
use callboard_common::services::{self, DEFAULT_PREFIX, DEFAULT_WEIGHT, Instance};
use tokio::{sync::watch, time::timeout};

use self::{health_check::HealthCheck, registration::Registration};
use super::{
    check_target::CheckTarget,
    services::{check_name, parse_prefix},
};

/// Register a service instance for as long as it is healthy
///
/// Stores the key /services/NAME/ID with a lease, and keeps it there while the health check passes
/// and the program runs. If the key or its lease is lost or modified, the instance is registered
/// again. On SIGTERM or SIGINT, the instance is deregistered before the program is stopped.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  callboard register web 10.0.0.5:8080
  callboard register db 10.0.0.7:5432 --tag primary --check tcp://127.0.0.1:5432
  callboard register web 10.0.0.5:8080 --check http://127.0.0.1:8080/health --shutdown-delay 5s -- ./server")]
pub struct RegisterArgs {
    /// The service name
    name: String,
    /// The address that clients connect to. A URL also sets the scheme
    #[arg(value_name = "HOST:PORT")]
    address: String,
    /// The instance ID [default: the address, as HOST-PORT]
    #[arg(long)]
    id: Option<String>,
    /// Add a tag. Can be repeated
    #[arg(long = "tag", value_name = "TAG", value_delimiter = ',')]
    tags: Vec<String>,
    /// Add a metadata entry. Can be repeated
    #[arg(long, value_name = "NAME=VALUE")]
    meta: Vec<String>,
    /// The instance's share of the traffic, relative to the other instances
    #[arg(long, default_value_t = DEFAULT_WEIGHT)]
    weight: u16,
    /// How long the instance stays registered after this command is killed or disconnected
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parse_seconds)]
    ttl: i64,
    /// The health check: an http or https URL that must respond with 2xx or 3xx, a grpc or grpcs URL
    /// whose service must be SERVING, or a tcp URL that must accept connections
    #[arg(long, value_name = "URL", group = "health")]
    check: Option<String>,
    /// The health check: a shell command that must exit with status 0
    #[arg(long, value_name = "COMMAND", group = "health")]
    check_command: Option<String>,
    /// The interval and timeout of the health check [default: a third of the TTL]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, requires = "health")]
    check_interval: Option<Duration>,
    /// Deregister after this many consecutive failed checks
    #[arg(long, value_name = "COUNT", default_value_t = 1, requires = "health")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    check_failures: u32,
    /// Register after this many consecutive passed checks
    #[arg(long, value_name = "COUNT", default_value_t = 1, requires = "health")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    check_passes: u32,
    /// The CA certificates for an https or grpcs health check (PEM) [default: the system's]
    #[arg(long, value_name = "FILE", requires = "check", conflicts_with = "check_command")]
    check_cacert: Option<PathBuf>,
    /// How long the program keeps running after it is deregistered, so that load balancers notice
    /// first. A second signal ends the delay, and an instance that is not registered skips it
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = parse_duration)]
    shutdown_delay: Duration,
    /// How long to wait between SIGTERM and SIGKILL when stopping the program
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parse_duration)]
    stop_timeout: Duration,
    /// The prefix of all services, as configured on the members
    #[arg(long, value_name = "PREFIX", default_value = DEFAULT_PREFIX)]
    #[arg(env = "CALLBOARD_SERVICES_PREFIX", value_parser = parse_prefix)]
    services_prefix: String,
    /// The program that provides the service, with its arguments
    #[arg(last = true, value_name = "PROGRAM")]
    program: Vec<OsString>,
}

impl RegisterArgs {
    fn key_value(&self) -> Result<(String, String), CommandError> {
        check_name(&self.name)?;
        let invalid =
            |error| CommandError::input(format!("cannot register {}: {error}", self.name));
        let mut instance = Instance::parse(self.address.as_bytes()).map_err(invalid)?;
        instance.weight = self.weight;
        instance.tags.extend(self.tags.iter().cloned());
        for entry in &self.meta {
            let Some((name, value)) = entry.split_once('=').filter(|(name, _)| !name.is_empty())
            else {
                let message = format!("invalid --meta {entry:?}: expected NAME=VALUE");
                return Err(CommandError::input(message));
            };
            instance.meta.insert(name.to_owned(), value.to_owned());
        }
        // Reading the value back normalizes the tags and enforces the size limit.
        let instance = Instance::parse(instance.to_value().as_bytes()).map_err(invalid)?;
        let id = self.id.clone().unwrap_or_else(|| format!("{}-{}", instance.host, instance.port));
        if id.is_empty() {
            return Err(CommandError::input("--id must not be empty"));
        }
        Ok((services::instance_key(&self.services_prefix, &self.name, &id), instance.to_value()))
    }

    fn health_check(&self) -> Result<Option<HealthCheck>, CommandError> {
        let (url, command) = (self.check.as_deref(), self.check_command.as_deref());
        let target = CheckTarget::from_options("check", url, command, self.check_cacert.clone())?;
        let Some(target) = target else { return Ok(None) };
        let interval = self.check_interval.unwrap_or(Duration::from_secs(self.ttl as u64) / 3);
        if interval.is_zero() {
            return Err(CommandError::input("--check-interval must be greater than zero"));
        }
        let (failures, passes) = (self.check_failures, self.check_passes);
        Ok(Some(HealthCheck { target, interval, failures, passes }))
    }
}

/// The event that ends the registration.
enum End {
    Signal(StopSignal),
    ProgramExited(ExitStatus),
    Rejected(CommandError),
}

pub async fn run(context: &Context, args: RegisterArgs) -> Result<(), CommandError> {
    if args.ttl < 1 {
        return Err(CommandError::input("--ttl must be at least 1s"));
    }
    let (key, value) = args.key_value()?;
    let check = args.health_check()?;
    if !services::is_dns_label(&args.name) {
        context
            .note(format_args!("{:?} is not a DNS label; DNS queries will not find it", args.name));
    }
    // This may prompt for a password, so it must precede the program.
    let client = context.client().await?;
    let registration = Registration::new(context, client, key, value, args.ttl);
    let mut signals = supervisor::start()?;
    let program = args.program.split_first().map(|(name, arguments)| {
        Program::start(Command::new(name).args(arguments))
            .map_err(|error| start_failed(name, &error))
    });
    let program = program.transpose()?;

    let (health, is_healthy) = watch::channel(check.is_none());
    let checks = async {
        match &check {
            Some(check) => check.repeat(context, &health).await,
            None => pending().await,
        }
    };
    let end = tokio::select! {
        end = wait_for_end(&mut signals, program.as_ref()) => end,
        error = registration.maintain(is_healthy) => End::Rejected(error),
        never = checks => match never {},
    };
    let was_registered = registration.is_registered();
    let mut deregistered = registration.remove().await;
    if let (Err(error), Some(_)) = (&deregistered, &program) {
        context.note_error(error);
        deregistered = Ok(()); // the command exits with the program's status
    }
    let delay = args.shutdown_delay;
    if matches!(end, End::Signal(_)) && !delay.is_zero() && was_registered {
        context.note(format_args!("stopping in {delay:?}"));
        _ = timeout(delay, wait_for_end(&mut signals, program.as_ref())).await;
    }
    let Some(program) = program else {
        return if let End::Rejected(error) = end { Err(error) } else { deregistered };
    };
    if let End::Signal(signal) = end {
        supervisor::forward(signal);
    }
    stop(context, &program, &mut signals, &end, args.stop_timeout).await;
    match end {
        End::Rejected(error) => Err(error),
        End::ProgramExited(status) => exit_with(status),
        End::Signal(_) => exit_with(program.wait().await),
    }
}

/// Waits for the program to exit, or for a signal that ends the command.
async fn wait_for_end(signals: &mut StopSignals, program: Option<&Program>) -> End {
    let Some(program) = program else { return End::Signal(signals.next().await) };
    loop {
        tokio::select! {
            status = program.wait() => return End::ProgramExited(status),
            signal = signals.next() => {
                if signal.is_exit_request() {
                    return End::Signal(signal);
                }
                supervisor::forward(signal);
            }
        }
    }
}

/// Stops what remains of the program's process tree within `limit`.
async fn stop(
    context: &Context,
    program: &Program,
    signals: &mut StopSignals,
    end: &End,
    limit: Duration,
) {
    let mut stopped = pin!(async {
        let started = tokio::time::Instant::now();
        // The program has received the signal, and SIGTERM could cut its shutdown short.
        if matches!(end, End::Signal(_)) {
            _ = timeout(limit, program.wait()).await;
        }
        supervisor::stop_all(limit.saturating_sub(started.elapsed())).await
    });
    let has_killed = loop {
        tokio::select! {
            has_killed = &mut stopped => break has_killed,
            signal = signals.next() => supervisor::forward(signal),
        }
    };
    if has_killed {
        context.note(format_args!("sent SIGKILL after {limit:?}"));
    }
}
