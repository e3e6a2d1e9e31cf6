//! Tests of the nemesis's own fault injection: cut links and simulated power loss. The nemesis itself runs as
//! an acceptance test.

use balsa_harness::binary;
use balsa_harness::cluster::{Cluster, Disks};
use balsa_harness::disk_faults::{FaultyDisk, environment};
use balsa_harness::failure::{Context, Outcome};
use balsa_harness::http::Request;
use balsa_harness::nemesis::link::{Cut, Link, LinkState, Route, forward};
use balsa_harness::nemesis::power::lose;
use balsa_harness::random::Random;
use balsa_wire::kv::Item;
use std::fs::File;
use std::io::Write as _;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

/// Returns the two ends of a connection that is forwarded over these links.
async fn connected(there: &Link, back: &Link) -> Outcome<(TcpStream, TcpStream)> {
    let proxy = TcpListener::bind("127.0.0.1:0").await.context("listen")?;
    let target = TcpListener::bind("127.0.0.1:0").await.context("listen")?;
    let address = proxy.local_addr().context("listen")?;
    let route = Route {
        there: there.clone(),
        back: back.clone(),
        target: target.local_addr().context("listen")?.to_string(),
    };
    let near = TcpStream::connect(address).await.context("connect")?;
    let (taken, _) = proxy.accept().await.context("accept")?;
    tokio::spawn(forward(taken, route));
    let (far, _) = target.accept().await.context("accept")?;
    Ok((near, far))
}

async fn next(from: &mut TcpStream) -> Outcome<String> {
    let mut buffer = [0; 64];
    let length = from.read(&mut buffer).await.context("read")?;
    Ok(String::from_utf8_lossy(&buffer[..length]).into_owned())
}

#[tokio::test]
async fn a_cut_link_buffers_one_direction_until_it_heals() -> Outcome<()> {
    let (there, back) = (Link::default(), Link::default());
    let (mut near, mut far) = connected(&there, &back).await?;
    near.write_all(b"one").await.context("write")?;
    assert_eq!(next(&mut far).await?, "one");

    there.cut();
    near.write_all(b"two").await.context("write")?;
    far.write_all(b"answer").await.context("write")?;
    assert_eq!(next(&mut near).await?, "answer");
    let mut buffer = [0; 64];
    let early = far.try_read(&mut buffer);
    assert!(early.is_err(), "data passed a cut link: {early:?}");

    there.set(LinkState { delay: Duration::from_millis(30), ..LinkState::default() });
    let healed = Instant::now();
    near.write_all(b", three").await.context("write")?;
    let mut all = String::new();
    while all != "two, three" {
        all += &next(&mut far).await?;
    }
    assert!(healed.elapsed() >= Duration::from_millis(30), "data arrived without the delay");
    drop(near);
    assert_eq!(next(&mut far).await?, "", "the end of the stream goes through, too");
    Ok(())
}

#[tokio::test]
async fn connections_over_a_broken_link_end() -> Outcome<()> {
    let (there, back) = (Link::default(), Link::default());
    let (mut near, mut far) = connected(&there, &back).await?;
    back.set(LinkState { cut: Cut::Broken, ..LinkState::default() });
    for end in [&mut near, &mut far] {
        let read = end.read(&mut [0; 8]).await;
        assert!(matches!(read, Ok(0) | Err(_)), "{read:?}");
    }
    Ok(())
}

/// The path of a file in the log directory.
const IN_LOG: &str = "log/1.log";
/// The environment variable that tells the child process which directory to write to before its simulated
/// power loss.
const WRITES_IN: &str = "BALSA_TEST_WRITES_IN";
const TEST: &str = "fault_injection::nemesis::power_loss_keeps_synced_data_and_drops_unsynced_data_at_random";

/// Writes three files: a synced file, an unsynced file, and a log file with one synced sector followed by an
/// unsynced one.
fn write_some(data: &Path) -> Outcome<()> {
    let log = File::options().write(true).open(data.join(IN_LOG)).context("open")?;
    log.write_all_at(b"synced", 0).context("write")?;
    log.sync_data().context("sync")?;
    log.write_all_at(b"unsynced", 512).context("write")?;
    for name in ["synced", "unsynced"] {
        let file = File::options().write(true).open(data.join(name)).context("open")?;
        (&file).write_all(name.as_bytes()).context("write")?;
        if name == "synced" {
            file.sync_data().context("sync")?;
        }
    }
    Ok(())
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "injects disk faults with LD_PRELOAD")]
fn power_loss_keeps_synced_data_and_drops_unsynced_data_at_random() -> Outcome<()> {
    if let Some(data) = std::env::var_os(WRITES_IN) {
        return write_some(Path::new(&data));
    }
    let folder = tempfile::tempdir_in(binary::scratch()?).context("create a directory")?;
    let data = folder.path().join("data");
    std::fs::create_dir(&data).context("create a directory")?;
    let disk = FaultyDisk::of(&data);
    disk.keep_before()?;
    std::fs::create_dir(data.join("log")).context("create a directory")?;
    let (mut gone, mut there, mut torn) = (0, 0, 0);
    for seed in 0..32 {
        // Ignore errors, because the file of recorded writes does not exist at first.
        let _ = std::fs::remove_file(disk.records());
        for name in ["synced", "unsynced"] {
            std::fs::write(data.join(name), "old").context("write")?;
        }
        std::fs::write(data.join(IN_LOG), [0; 4096]).context("write")?;
        let itself = std::env::current_exe().context("find this program")?;
        let mut writer = Command::new(itself);
        writer.args(["--exact", TEST]).env(WRITES_IN, &data).envs(environment(&data)?);
        let written = writer.output().context("start this program")?;
        assert!(written.status.success(), "{written:?}");

        let loss = lose(&data, &disk.records(), &mut Random::new(seed))?;
        assert_eq!((loss.unsynced, loss.lost + loss.kept), (2, 2), "{loss:?}");
        let is_whole = std::fs::read(data.join(IN_LOG)).context("read")?.starts_with(b"synced");
        assert_eq!(loss.torn, u64::from(!is_whole), "a torn block loses what was durable in it");
        torn += loss.torn;
        let read = |name: &str| std::fs::read_to_string(data.join(name)).context("read");
        assert_eq!(read("synced")?, "synced");
        match read("unsynced")?.as_str() {
            "old" => gone += 1,
            "unsynced" => there += 1,
            other => panic!("neither the old nor the new content: {other}"),
        }
    }
    assert!(gone > 0 && there > 0 && torn > 0, "{gone} gone, {there} there, {torn} torn");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(target_os = "linux"), ignore = "injects disk faults with LD_PRELOAD")]
async fn acknowledged_writes_survive_all_nodes_losing_power() -> Outcome<()> {
    let mut cluster = Cluster::start_on(Disks::Faulty, 3, &[]).await?;
    for node in 0..3 {
        cluster.disk(node).keep_before()?;
    }
    for number in 0..60 {
        let (key, body) = (format!("/key-{number}"), format!("{{\"value\":{number}}}"));
        cluster.request_ok(number % 3, Request::put(&key, &body)).await?;
    }
    cluster.kill_all()?;
    let mut random = Random::new(1);
    for node in 0..3 {
        let disk = cluster.disk(node);
        lose(&cluster.process(node).spec().data, &disk.records(), &mut random)?;
        disk.heal()?;
        cluster.restart(node)?;
    }
    cluster.wait_until_all_are_ready().await?;
    for number in 0..60 {
        let item: Item =
            cluster.request_ok(number % 3, Request::get(&format!("/key-{number}"))).await?.json()?;
        assert_eq!((item.json::<usize>().ok(), item.version), (Some(number), 1));
    }
    cluster.wait_until_digests_agree().await.map(|_| ())
}
