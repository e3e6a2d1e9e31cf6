//! `balsa rollout`: shows how far the instances of `balsa exec --rollout` have come, and waits for the result.

use crate::args::RolloutArgs;
use crate::error::CliError;
use crate::output::Output;
use crate::process::service::StateLog;
use crate::requests::rollout::Rollout;
use balsa_client::Client;
use serde::Serialize;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long a wait gives a lost instance to return. All instances are lost for a moment if the only node was frozen.
const RETURN_WAIT: Duration = Duration::from_secs(10);

#[derive(Serialize)]
struct Progress {
    #[serde(flatten)]
    status: Status,
    /// The number of instances that have the latest settings.
    updated: usize,
    instances: usize,
}

#[derive(Serialize)]
#[serde(tag = "status", rename_all = "snake_case")]
enum Status {
    Complete,
    InProgress {
        restarting: Option<String>,
    },
    Stopped {
        instance: String,
        why: String,
        #[serde(skip)]
        may_resume: bool,
    },
}

impl Progress {
    fn text(&self) -> String {
        let count = format!("{} of {} instances have the latest settings", self.updated, self.instances);
        match &self.status {
            Status::Complete => format!("complete: {count}"),
            Status::InProgress { restarting: None } => format!("in progress: {count}"),
            Status::InProgress { restarting: Some(name) } => {
                format!("in progress: {count}; restarting {name}")
            }
            Status::Stopped { instance, why, .. } => format!("stopped: {count}; {instance}: {why}"),
        }
    }
}

pub(super) async fn run(client: &Client, output: &Output, args: &RolloutArgs) -> Result<(), CliError> {
    let rollout = Rollout { client, folder: &args.prefix };
    let progress = match args.wait {
        Some(time) => wait(&rollout, output, time).await?,
        None => read(&rollout).await?,
    };

    output.print_response(&progress, || output.escaped(&progress.text()).into_owned());
    match progress.status {
        Status::Stopped { .. } => Err(CliError::Failed(
            "the rollout has stopped; undo or correct the change, or put a key again to retry it".to_owned(),
        )),
        Status::InProgress { .. } if args.wait.is_some() => {
            let why = "the rollout has not ended within --wait".to_owned();
            Err(CliError::Indeterminate(Box::new(CliError::Failed(why))))
        }
        _ => Ok(()),
    }
}

/// Returns the progress once the rollout has ended, or the time is over.
async fn wait(rollout: &Rollout<'_>, output: &Output, time: Duration) -> Result<Progress, CliError> {
    let (started, mut log) = (Instant::now(), StateLog::default());
    let mut lost_since = None;
    loop {
        let result = read(rollout).await;
        let is_over = match &result {
            Ok(Progress { status: Status::Stopped { may_resume: true, .. }, .. }) => {
                lost_since.get_or_insert_with(Instant::now).elapsed() >= RETURN_WAIT
            }
            Ok(progress @ Progress { status: Status::InProgress { .. }, .. }) => {
                log.state(output, &progress.text());
                lost_since = None;
                false
            }
            Err(error) if error.suggests_outage() => {
                log.failure(output, "cannot read the rollout, and will retry", error);
                false
            }
            _ => true,
        };

        if is_over || started.elapsed() >= time {
            return result;
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn read(rollout: &Rollout<'_>) -> Result<Progress, CliError> {
    let observation = rollout.observe().await?;
    let (state, instances) = (&observation.state, observation.instances.len());
    if state.prefixes.is_empty() {
        let folder = rollout.folder;
        return Err(CliError::Failed(format!(
            "there is no rollout in `{folder}`; name the folder of `balsa exec --rollout`"
        )));
    }

    let latest = rollout.latest(&observation).await?;
    let updated = observation.instances.values().filter(|version| **version == Some(latest)).count();
    let status = match (state.stop_of(latest), &state.turn) {
        (Some(stop), _) => Status::Stopped {
            instance: stop.instance.clone(),
            why: stop.why().to_owned(),
            may_resume: stop.may_end(),
        },
        // Without instances, nothing has tried the settings.
        (None, None) if updated == instances && instances > 0 => Status::Complete,
        (None, turn) => Status::InProgress { restarting: turn.as_ref().map(|turn| turn.instance.clone()) },
    };
    Ok(Progress { status, updated, instances })
}
