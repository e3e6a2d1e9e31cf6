//! Runs every command against a wrong cluster, over a slow link, with cut and dropped responses, and with
//! empty arguments.

use super::link::{Fault, Link};
use super::values::Store;
use Kind::{Local, Read, Receipt, Rejected, Write};
use balsa_harness::failure::{Context, Outcome};
use balsa_harness::keys::KeyFiles;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    /// Its result does not depend on the cluster of its context.
    Local,
    Read,
    Write,
    /// A write that needs no response.
    Receipt,
    /// It cannot succeed on a single node, or through this proxy.
    Rejected,
}

/// The commands with their arguments. Each run has its own prefix `$p` with the key `$k`, which `$revision`
/// has written, and its own `$lease`, which holds the lock `$k`. `$n` is the name of a role, of its member,
/// and of a token.
const COMMANDS: &[(&str, &str, Kind)] = &[
    ("apply", r#""$p" file"#, Write),
    ("backup", r#""$n""#, Read),
    ("bench", "--duration 10ms --warmup 10ms --keys 1 --connections 1", Rejected),
    ("check", "", Local),
    ("completion", "", Local),
    ("context accept", "", Local),
    ("context add", "", Local),
    ("context list", "", Local),
    ("context remove", "", Local),
    ("context use", "", Local),
    ("delete", r#""$k""#, Receipt),
    ("delete", r#""$k" --prev"#, Write),
    ("delete", r#""$k" "$k"2"#, Write),
    ("delete-prefix", r#""$p""#, Write),
    ("diff", r#""$p" --at "$revision""#, Read),
    ("du", r#""$p""#, Read),
    ("edit", r#""$k""#, Write),
    ("elect", r#""$n" --value me --ttl 1m -- true"#, Write),
    ("exec", r#""$p" -- true"#, Read),
    ("export", r#""$p""#, Read),
    ("failover-test", "--kill-command false --operation-timeout 1s", Rejected),
    ("feature-level", "6", Receipt),
    ("get", r#""$k""#, Read),
    ("history", r#""$k""#, Read),
    ("history", r#"--prefix "$p""#, Read),
    ("import", r#""$p" file --prune"#, Write),
    ("increment", r#""$k""#, Write),
    ("lease get", r#""$lease""#, Read),
    ("lease grant", "1m", Write),
    ("lease keepalive", r#""$lease""#, Receipt),
    ("lease list", "", Read),
    ("lease revoke", r#""$lease""#, Receipt),
    ("load", "--duration 100ms --operation-timeout 1s", Rejected),
    ("lock", r#""$n" --ttl 1m -- true"#, Write),
    ("locks", r#""$p""#, Read),
    ("login", "", Local),
    ("logout", "", Local),
    ("ls", r#""$p""#, Read),
    ("man", "", Local),
    ("members add", r#""$n" --peer-address localhost:1 --client-address localhost:2"#, Rejected),
    ("members list", "", Read),
    ("members promote", r#""$lease""#, Rejected),
    ("members remove", r#""$lease""#, Rejected),
    ("members remove", r#""$lease" --dry-run"#, Rejected),
    ("prefix delete", r#""$p""#, Write),
    ("prefix list", "", Read),
    ("prefix put", r#""$p" --max-keys 1000"#, Write),
    ("principals", "", Read),
    ("put", r#""$k" 2"#, Receipt),
    ("put", r#""$k" 2 --prev"#, Write),
    ("put", r#""$k" 2 -o json"#, Write),
    ("range", r#""$p""#, Read),
    ("register", "", Local),
    ("restore", "", Local),
    ("role add-member", r#""$n" other"#, Write),
    ("role delete", r#""$n""#, Write),
    ("role list", "", Read),
    ("role put", r#"role"$n" --allow "$p=write""#, Write),
    ("role remove-member", r#""$n" "$n""#, Write),
    ("rollout", r#""rollouts/$p""#, Read),
    ("status", "--check", Read),
    ("sync", r#""$p" synced"$n" --once"#, Read),
    ("token delete", r#"--name "$n""#, Write),
    ("token list", "", Read),
    ("token new", r#""$n""#, Write),
    ("token print", "", Local),
    ("top", "", Read),
    ("transfer", r#""$lease""#, Rejected),
    ("txn", r#"'{"then": [{"delete": {"key": "'"$k"'"}}]}'"#, Write),
    ("undo", r#""$k""#, Write),
    ("undo", r#"--prefix "$p" --revision "${revision:-1}""#, Write),
    ("unlock", r#""$k""#, Receipt),
    ("wait", r#""$k""#, Read),
    ("watch", r#"--prefix "$p" --from "${revision:-1}" --count 1"#, Read),
    ("whoami", "", Read),
    // These affect the others, so they run afterwards.
    ("clear", "--yes", Write),
    ("compact", r#""$revision""#, Receipt),
];
const EXCLUSIVE: usize = 2;

/// The result of a row.
struct Ran {
    kind: Kind,
    code: i32,
    stdout: String,
    /// The command line, its exit code and its messages.
    said: String,
    /// Whether the keys with its prefix have changed.
    has_written: bool,
}

async fn start(keys: &KeyFiles) -> Outcome<Arc<Store>> {
    let store = Store::with_key(keys).await?;
    store.save(r#"{"k": 2}"#)?;
    Ok(Arc::new(store))
}

/// Runs the rows that `is_wanted` accepts. `setup` is shell code that runs before each command.
async fn run_all(store: &Arc<Store>, setup: &str, is_wanted: fn(&str, Kind) -> bool) -> Outcome<Vec<Ran>> {
    let (mut scripts, mut all) = (Vec::new(), Vec::new());
    for (at, &(command, arguments, kind)) in COMMANDS.iter().enumerate() {
        if kind != Local && is_wanted(arguments, kind) {
            let script = format!(
                "{}; {setup}; timeout 100 $balsa $flags {command} {arguments}",
                prepare(store, at).await?
            );
            scripts.push((at, script));
        }
    }
    let turn = |at: usize| (at + EXCLUSIVE + 1).saturating_sub(COMMANDS.len());
    for wave in 0..=EXCLUSIVE {
        let mut running = JoinSet::new();
        for (at, script) in scripts.iter().filter(|(at, _)| turn(*at) == wave) {
            running.spawn(run(store.clone(), *at, script.clone()));
        }
        for ran in running.join_all().await {
            all.push(ran?);
        }
    }
    Ok(all)
}

/// Creates the objects of a row, and returns the assignments of its variables.
async fn prepare(store: &Store, at: usize) -> Outcome<String> {
    let (client, name, key) = (&store.client, format!("n{at}"), format!("p{at}/k"));
    let revision = client.put(&key, &1).await.context("put")?.revision;
    let lease = client.grant_lease(Duration::from_secs(600)).await.context("grant")?.lease;
    let setup = match COMMANDS[at].0 {
        "locks" | "unlock" => {
            format!(r#"curl -sf "$BALSA_ENDPOINTS/v1/locks/{key}" -d '{{"lease": {lease}}}'"#)
        }
        "rollout" => format!("$balsa put rollouts/p{at}/state '{{\"prefixes\": [\"p{at}/\"]}}'"),
        "token delete" => format!("$balsa token new {name}"),
        command if command.starts_with("role") => format!("$balsa role put {name} --member {name}"),
        _ => String::new(),
    };
    if !setup.is_empty() {
        store.sh(&setup, "").await?;
    }
    Ok(format!("p=p{at}/ k={key} n={name} revision={revision} lease={lease}"))
}

async fn run(store: Arc<Store>, at: usize, script: String) -> Outcome<Ran> {
    let keys = async || -> Outcome<Vec<u64>> {
        let items = store.client.range().prefix(format!("p{at}/")).await.context("read the keys")?;
        Ok(items.iter().map(|item| item.revision).collect())
    };
    let before = keys().await?;
    let output = store.try_sh(&script, "").await?;
    let (code, text) = (output.status.code().unwrap_or(-1), String::from_utf8_lossy);
    let said = format!("`{script}` exits with {code}: {}", text(&output.stderr));
    Ok(Ran {
        kind: COMMANDS[at].2,
        code,
        stdout: text(&output.stdout).into_owned(),
        said,
        has_written: keys().await? != before,
    })
}

fn assert_all(all: &[Ran], holds: impl Fn(&Ran) -> bool) {
    let wrong: Vec<&str> = all.iter().filter(|ran| !holds(ran)).map(|ran| ran.said.as_str()).collect();
    assert!(wrong.is_empty() && !all.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn every_command_has_a_row() {
    let reference = include_str!("../../../docs/reference/cli.md");
    let names: Vec<&str> =
        reference.lines().filter_map(|line| Some(line.split_once("## balsa ")?.1)).collect();
    assert!(names.len() > 50);
    for name in &names {
        let has_subcommands = names.iter().any(|other| other.starts_with(&format!("{name} ")));
        assert!(has_subcommands || COMMANDS.iter().any(|row| row.0 == *name), "`balsa {name}` has no row");
    }
}

#[tokio::test]
async fn no_command_uses_a_wrong_cluster() -> Outcome<()> {
    for fault in [Fault::None, Fault::Slow] {
        let keys = KeyFiles::new()?;
        let store = start(&keys).await?;
        let link = Link::start(&[&store.address()], fault, false).await?;
        // The first check gets a third of the timeout, while all commands start at once.
        let setup = format!(
            "export BALSA_ENDPOINTS={} BALSA_EXPECTED_CLUSTER=0123456789abcdef; flags='--timeout 60s'",
            link.url
        );
        let all = run_all(&store, &setup, |_, _| true).await?;
        assert_all(&all, |ran| {
            ran.code != 0
                && ran.said.contains("is meant for cluster")
                && ran.stdout.is_empty()
                && !ran.has_written
        });
    }
    Ok(())
}

#[tokio::test]
async fn every_command_works_over_a_slow_link() -> Outcome<()> {
    let keys = KeyFiles::new()?;
    let store = start(&keys).await?;
    let link = Link::start(&[&store.address()], Fault::Slow, false).await?;
    let cluster = store.client.status().await.context("status")?.cluster.unwrap();
    let setup = format!(
        "export BALSA_ENDPOINTS={} BALSA_EXPECTED_CLUSTER={cluster}; flags='--timeout 60s'",
        link.url
    );
    let all = run_all(&store, &setup, |_, kind| kind != Rejected).await?;
    let names_cluster =
        |said: &str| !said.contains("run: balsa undo") || said.contains(&format!("--cluster {cluster}"));
    assert_all(&all, |ran| ran.code == 0 && names_cluster(&ran.said));
    Ok(())
}

#[tokio::test]
async fn success_needs_evidence() -> Outcome<()> {
    for (fault, spares_reads) in
        [(Fault::Cut, true), (Fault::Cut, false), (Fault::Dropped, true), (Fault::Dropped, false)]
    {
        let keys = KeyFiles::new()?;
        let store = start(&keys).await?;
        let link = Link::start(&[&store.address()], fault, spares_reads).await?;
        let setup = format!("export BALSA_ENDPOINTS={}; flags='--timeout 2s'", link.url);
        let is_wanted: fn(&str, Kind) -> bool = if spares_reads {
            |_, kind| matches!(kind, Write | Receipt)
        } else {
            // A watch resumes for ever.
            |arguments, kind| kind != Rejected && !arguments.contains("--from")
        };
        assert_all(&run_all(&store, &setup, is_wanted).await?, |ran| match ran.code {
            0 => ran.kind == Receipt && fault == Fault::Cut,
            1 => !ran.has_written,
            code => code == 3,
        });
    }
    Ok(())
}

#[tokio::test]
async fn every_command_notices_empty_arguments() -> Outcome<()> {
    let keys = KeyFiles::new()?;
    let all =
        run_all(&start(&keys).await?, "p= k= n= revision= lease=", |arguments, _| arguments.contains('$'))
            .await?;
    assert_all(&all, |ran| matches!(ran.code, 1 | 2));
    Ok(())
}
