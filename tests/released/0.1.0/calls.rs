//! Every call of the client as a program can write it: it must compile, and is not run.

use balsa_client::failover::{self, Plan, Processes, Striker};
use balsa_client::recipes::{Election, Leadership, Lock, LockRequest, Session};
use balsa_client::wire::cluster::{AddMember, ClusterAnswer, Health, Member, MembershipKind, Phase, Role};
use balsa_client::wire::problem::{Code, Outcome, Problem};
use balsa_client::wire::txn::{KeyOp, Op, OpResult, PutOp, RangeOp, TxnRequest};
use balsa_client::wire::{address, base64, duration, header, percent};
use balsa_client::{
    AtomicFile, Backup, BuildError, Cause, Client, ExactlyOnce, Raw, ReadError, VerifyError, Watch,
    WatchError, WatchEvent, WriteError, verify_backup,
};
use std::error::Error;
use std::io::Write;
use std::path::Path;
use std::time::Duration;

const TIME: Duration = Duration::from_secs(10);

fn main() -> Result<(), Box<dyn Error>> {
    let built: Result<Client, BuildError> = Client::builder()
        .endpoints(["http://127.0.0.1:3000"])
        .timeout(TIME)
        .exactly_once(ExactlyOnce::IdempotencyKey)
        .build();
    let runtime = tokio::runtime::Runtime::new()?;
    runtime.block_on(async {
        let client = built?;
        keys(&client).await?;
        ranges(&client).await?;
        leases(&client).await?;
        watches(client.watch_prefix("app/").from(17).puts().prev()).await?;
        cluster(&client).await?;
        backups(&client, Path::new("balsa.backup")).await?;
        fails(&client).await
    })
}

async fn keys(client: &Client) -> Result<(), Box<dyn Error>> {
    let Some(item) = client.get("a").stale().at_revision(3).await? else { return Ok(()) };
    let value: Vec<u64> = item.json()?;
    println!("{} {value:?} {} {} {}", item.key, item.revision, item.create_revision, item.version);
    println!("{:?} {:?} {:?}", item.content_type, item.lease, item.ttl_ms);
    let raw: Option<Raw> = client.get("a").raw().await?;
    println!("{:?}", raw.map(|Raw { bytes, content_type, revision }| (bytes.len(), content_type, revision)));
    let done = client.put("a", "text").if_revision(item.revision).ttl(TIME).prev().await?;
    println!("{} {} {}", done.key, done.revision, done.prev.is_some());
    client.put("a", &value[..]).if_absent().await?;
    client.put_raw("a", "text/plain", "bytes").if_exists().lease(7).await?;
    let gone = client.delete("a").if_revision(4).prev().await?;
    println!("{} {} {}", gone.key, gone.deleted, gone.revision);
    client.delete("a").if_exists().await?;
    println!("{}", client.clear().await?.deleted);
    println!("{}", client.compact(9).await?.oldest_revision);
    Ok(())
}

async fn ranges(client: &Client) -> Result<(), Box<dyn Error>> {
    let mut pages = client.range().prefix("app/").descending().keys_only().limit(100).revision(3).stale();
    while let Some(page) = pages.page().await? {
        println!("{} {} {:?} {:?}", page.items.len(), page.revision, page.count, page.cursor);
    }
    println!("{}", client.range().start("a").end("b").count().await?);
    println!("{:?}", client.range().await?);
    println!("{}", client.delete_prefix("app/").await?.deleted);
    println!("{}", client.delete_range("a", "b").await?.revision);

    let conditions =
        client.txn().if_revision("a", 3).if_version("a", 1).if_exists("a").if_absent("b").if_value("a", &1);
    let all = conditions
        .if_lock("jobs", 7)
        .then()
        .put("a", &2)
        .get("b")
        .delete("c")
        .otherwise()
        .range("app/")
        .await?;
    for result in all.results {
        match result {
            OpResult::Get(item) => println!("{:?}", item.map(|item| item.key)),
            OpResult::Put(KeyOp { key }) => println!("{key}"),
            OpResult::Delete(gone) => println!("{} {}", gone.key, gone.deleted),
            OpResult::Range(found) => println!("{} {}", found.items.len(), found.more),
        }
    }
    let get = Op::Get(KeyOp { key: "a".into() });
    let put = Op::Put(PutOp { key: "a".into(), ..PutOp::default() });
    let range = Op::Range(RangeOp { prefix: Some("app/".into()), ..RangeOp::default() });
    let request =
        TxnRequest { then: vec![get, put, Op::Delete(KeyOp { key: "a".into() })], ..TxnRequest::default() };
    println!("{}", client.txn().request(request).op(range).await?.succeeded);
    Ok(())
}

async fn leases(client: &Client) -> Result<(), Box<dyn Error>> {
    let lease = client.grant_lease(TIME).await?.lease;
    println!("{}", client.keep_lease(lease).await?.ttl_ms);
    println!("{:?}", client.lease(lease).await?.map(|state| (state.remaining_ms, state.keys)));
    println!("{}", client.leases(Some(lease)).await?.leases.len());
    println!("{}", client.revoke_lease(lease).await?.deleted);

    let session: Session = client.session(TIME).await?;
    let request: LockRequest =
        client.lock("jobs").ttl(TIME).wait(TIME).session(&session).show("holder", "me");
    let lock: Lock = request.await?;
    println!("{} {} {} {}", lock.name(), lock.token(), lock.lease(), lock.is_lost());
    println!("{:?}", client.lock_state("jobs").await?.holder.map(|holder| holder.token));
    println!("{}", client.release_lock("jobs", lock.token()).await?.released);
    tokio::select! {
        () = lock.lost() => {}
        () = session.lost() => {}
    }
    lock.release().await?;
    println!("{} {}", session.lease(), session.is_lost());
    session.close().await?;

    let election: Election = client.election("leader").ttl(TIME);
    let leadership: Leadership = election.campaign("me", TIME).await?;
    println!("{:?} {} {}", election.leader::<String>().await?, leadership.token(), leadership.is_lost());
    leadership.lost().await;
    Ok(leadership.resign().await?)
}

async fn watches(mut watch: Watch) -> Result<(), WatchError> {
    loop {
        let event = watch.next().await?;
        println!("{}", event.revision());
        match event {
            WatchEvent::Put { item, prev } => println!("{} {}", item.key, prev.is_some()),
            WatchEvent::Delete { key, revision, prev } => println!("{key} {revision} {}", prev.is_some()),
            WatchEvent::Progress { revision } => println!("{revision}"),
        }
    }
}

async fn cluster(client: &Client) -> Result<(), Box<dyn Error>> {
    let ClusterAnswer { cluster, leader, term, role, phase, members, store, .. } = client.status().await?;
    println!("{cluster:?} {leader:?} {term} {} {}", role == Role::Leader, phase == Phase::Running);
    println!("{} {} {}", store.applied_index, store.revision, store.digest);
    for Member { id, slot, membership, health, lag, version, .. } in members {
        println!(
            "{id} {slot} {lag:?} {version:?} {}",
            membership == MembershipKind::Voter && health == Health::Healthy
        );
    }
    let new = AddMember {
        id: "7".into(),
        slot: None,
        peer_address: "a:3300".into(),
        client_address: "a:3000".into(),
    };
    client.add_member(&new).await?;
    client.promote_member("7").await?;
    client.transfer_leadership(Some("7")).await?;
    println!("{}", client.remove_member("7").await?.members.len());
    Ok(())
}

async fn backups(client: &Client, file: &Path) -> Result<(), Box<dyn Error>> {
    let mut backup: Backup = client.backup().await?;
    let mut whole = AtomicFile::create(file)?;
    while let Some(bytes) = backup.next().await? {
        whole.write_all(&bytes)?;
    }
    whole.finish()?;
    println!("{} {}", backup.header().revision, backup.arrived_bytes());
    match verify_backup(file) {
        Ok(answer) => println!("{} {}", answer.backup.keys, answer.bytes),
        Err(VerifyError::Unreadable(error)) => println!("{error}"),
        Err(VerifyError::Bad(error)) => println!("{error}"),
    }
    Ok(())
}

async fn fails(client: &Client) -> Result<(), Box<dyn Error>> {
    if let Err(ReadError { cause }) = client.get("a").await {
        println!("{:?} {}", cause.code(), cause.problem().map_or("", |problem: &Problem| &problem.detail));
    }
    if let Err(error) = client.put("a", &1).await {
        println!("{:?} {}", error.current_revision(), error.outcome() == Outcome::Unknown);
        match error {
            WriteError::NotApplied(Cause::Problem(problem)) if problem.code == Code::StorageFull => {}
            WriteError::NotApplied(cause) | WriteError::Applied(cause) | WriteError::Unknown(cause) => {
                println!("{cause}")
            }
        }
    }
    println!("{:?} {:?}", address::host_and_port("a:1"), address::of_endpoint("http://a:1"));
    println!("{:?} {} {}", duration::parse_ms("5s"), duration::format_ms(5_000), base64::encode(b"a"));
    println!("{} {} {:?}", header::IDEMPOTENCY_KEY, percent::encode_path("a b"), percent::decode("a%20b")?);

    let plan = Plan { strikes: 3, writes_per_second: 100, ..Plan::new(["http://127.0.0.1:3000"]) };
    let report = strike(&plan, Processes::start(Path::new("balsa-node"), Path::new("."))?).await?;
    println!("{report} {} {}", report.violations().len(), report.errors());
    let mut by_command = failover::Command::new("true").heal_by("true");
    failover::run(&plan, &mut by_command).await?;
    Ok(())
}

async fn strike(plan: &Plan, mut striker: impl Striker) -> Result<failover::Report, failover::Failure> {
    failover::run(plan, &mut striker).await
}
