//! `balsa exec` and `balsa register`. `tests/run config-flow` runs both behind nginx, through outages.

use super::supervisor::scenario;
use super::values::Store;
use balsa_harness::failure::Outcome;
use balsa_harness::keys::KeyFiles;
use std::time::Duration;

#[tokio::test]
async fn exec_becomes_the_command_with_the_keys_of_all_prefixes() -> Outcome<()> {
    let script = r#"put() { $balsa put "$@" >/dev/null; }
        put a/db/host one; put a/max-size 5; put a/user root; put b/db.host 'two $(words)'; put b/user null
        DB_HOST=inherited OTHER=kept USER=me $balsa exec a/ b/ -- sh -c 'echo $$ >pid; echo "$DB_HOST,$MAX_SIZE,$OTHER,${USER-unset}"; exit 7' &
        wait $! || echo $?; [ $(cat pid) = $! ]
        $balsa exec a/ c/ --allow-empty --keep-case -- printenv db_host
        $balsa exec a/ --dotnet -- printenv db__host
        put a/path /x; $balsa exec a/ --allow-variable PATH -- /bin/sh -c 'echo $PATH'"#;
    assert_eq!(
        scenario(script).await?,
        ("two $(words),5,kept,unset\n7\none\none\n/x\n".to_owned(), String::new())
    );
    Ok(())
}

#[tokio::test]
async fn exec_starts_nothing_without_a_usable_environment() -> Outcome<()> {
    let store = Store::start(&[]).await?;
    for (prepare, arguments, cause) in [
        ("true", "a/ b/", "no key starts with `a/` or `b/`"),
        ("$balsa put a/path 1", "a/", "--allow-variable"),
        ("$balsa put b/x-y 1; $balsa put b/x/y 2", "b/", "`b/x-y`, `b/x/y`"),
        (r#"$balsa put c/x '"\u0000"'"#, "c/", "NUL"),
        ("printf x%0140000d 0 | $balsa put d/x -", "d/", "`X`: a variable cannot exceed"),
        ("for n in $(seq 8); do printf x%0100000d 0 | $balsa put e/x$n -; done", "e/", "together"),
        ("$balsa put f/x 1", "f", "slash"),
        ("true", "f/ ''", "empty"),
        ("true", "f/ typo/", "`typo/`: no key"),
        ("$balsa put f/1st 1; $balsa put f/2nd 1", "f/", "`f/1st`, `f/2nd`"),
    ] {
        let script = format!("{prepare}; ! $balsa exec {arguments} -- touch started && [ ! -e started ]");
        let (_, error) = store.sh(&script, "").await?;
        assert!(error.contains(cause), "{arguments}: {error}");
    }
    Ok(())
}

#[tokio::test]
async fn exec_reads_its_prefixes_at_one_revision() -> Outcome<()> {
    let store = Store::start(&[]).await?;
    let write = async |number: u64| store.client.txn().put("a/x", &number).put("b/y", &number).await.unwrap();
    write(0).await;
    let writer = async {
        for number in 1..u64::MAX {
            write(number).await;
        }
    };
    let script =
        "for _ in $(seq 20); do $balsa exec a/ c/ d/ e/ b/ --allow-empty -- sh -c '[ $X = $Y ]'; done";
    tokio::select! {
        () = writer => unreachable!(),
        outcome = store.sh(script, "") => outcome.map(drop),
    }
}

#[tokio::test]
async fn the_cache_serves_only_its_own_keys_and_only_during_an_outage() -> Outcome<()> {
    let mut store = Store::start(&[]).await?;
    let script = "$balsa put a/x old; $balsa exec a/ --cache cache -- true; chmod 644 cache
        $balsa put a/x new; $balsa exec a/ --cache cache -- true; ls -l cache | grep -- -rw-------
        echo mine >file; $balsa exec a/ --cache file -- true; grep mine file
        if BALSA_EXPECTED_CLUSTER=0123456789abcdef $balsa exec a/ --cache cache -- true; then exit 1; fi
        $balsa delete a/x; ! $balsa exec a/ --cache cache -- true";
    store.sh(script, "").await?;

    store.cluster.kill(0)?;
    let exec = |arguments: &str| format!("$balsa --timeout 100ms exec {arguments} -- printenv X");
    let (printed, note) = store.sh(&exec("a/ --cache cache"), "").await?;
    assert!(printed == "new\n" && note.contains("from the cache"), "{printed}{note}");

    store.sh("cp cache shared; chmod 666 shared", "").await?;
    let elsewhere = format!("a/ --cache cache --endpoints {}", balsa_harness::cluster::free_address()?);
    for (arguments, cause) in [
        ("a/ b/ --cache cache", "other prefixes"),
        (&elsewhere, "other endpoints"),
        ("a/ --cache file", "not a cache"),
        ("a/ --cache shared", "another user"),
    ] {
        let (_, error) = store.sh(&format!("! {}", exec(arguments)), "").await?;
        assert!(error.contains(cause), "{arguments}: {error}");
    }
    Ok(())
}

#[tokio::test]
async fn a_service_gets_credentials_only_on_request() -> Outcome<()> {
    let keys = KeyFiles::new()?;
    let store = Store::with_key(&keys).await?;
    let script = "echo $1 >token; export BALSA_TOKEN=$1 BALSA_TOKEN_FILE=token; $balsa put a/x 1 >&2
        for command in 'exec a/' 'exec a/ --restart' 'register k v'; do
          for flag in '' --pass-credentials; do $balsa $command $flag -- env | grep -c ^BALSA_TOKEN || true; done
        done";
    assert_eq!(store.sh(script, &keys.admin_token()?).await?.0, "0\n2\n".repeat(3));
    Ok(())
}

#[tokio::test]
async fn only_a_usable_change_restarts_the_whole_group() -> Outcome<()> {
    let script = r#"exec 3>&1 >&2; $balsa put a/x 1; $balsa put base/x 0
        $balsa exec base/ a/ --restart --splay 0s -- bash -c "echo \$X >&3; bash -c '$idle' & wait" 2>notes & supervisor=$!
        await '[ -s pid ]'; first=$(cat pid)
        $balsa delete a/x; await 'grep keeps notes'
        $balsa put a/x 1; await 'grep again notes'
        $balsa put a/x 2; await '[ $(cat pid) != $first ]'
        [ "$(ps -o stat= -p $first | grep -cv Z)" = 0 ]
        kill -9 $supervisor; await gone"#;
    assert_eq!(scenario(script).await?.0, "1\n2\n");
    Ok(())
}

#[tokio::test]
async fn a_stop_during_a_restart_starts_nothing_more() -> Outcome<()> {
    let script = r#"$balsa put a/x 1 >&2
        $balsa exec a/ --restart --splay 0s -- bash -c "echo \$X; trap 'touch stopping' TERM; trap 'exit 5' QUIT; $idle" &
        await '[ -s pid ]'; $balsa put a/x 2 >&2; await '[ -e stopping ]'
        kill -QUIT $!; wait $! || echo $?"#;
    assert_eq!(scenario(script).await?.0, "1\n5\n");
    Ok(())
}

#[tokio::test]
async fn a_registration_follows_the_check_and_ends_before_the_command() -> Outcome<()> {
    let script = r#"has() { $balsa get k >/dev/null; }
        $balsa register k v --ttl 10m --drain 10m --check 'sh check' --check-interval 1s -- bash -c "$idle" 2>notes &
        await '[ -s pid ] && grep -q absent notes'; has || echo absent
        for failure in false 'sleep 100'; do echo true >check; await has; echo $failure >check; await '! has'; done
        echo true >check; await has
        kill $!; await '! has'; gone || echo draining
        kill $!; wait $! || echo $?"#;
    assert_eq!(scenario(script).await?.0, "absent\ndraining\n143\n");
    Ok(())
}

#[tokio::test]
async fn a_lost_key_returns_but_a_successor_keeps_its_own() -> Outcome<()> {
    let script = r#"is() { [ "$($balsa get -r k)" = $1 ]; }
        $balsa register k old --ttl 1s --drain 0s -- sleep 100 2>notes & old=$!
        await 'is old'; $balsa delete k >&2; await 'is old'
        kill -STOP $old; await '! is old'; kill -CONT $old; await 'is old'
        $balsa register k new --ttl 10m -- bash -c "$idle" & new=$!
        await '[ -s pid ] && grep -q "somebody else" notes'; kill $old; wait $old || $balsa get -r k
        kill -9 $(cat pid); wait $new || echo $?; ! is new"#;
    assert_eq!(scenario(script).await?.0, "new\n137\n");
    Ok(())
}

#[tokio::test]
async fn a_lease_that_has_lost_its_key_is_neither_reused_nor_revoked() -> Outcome<()> {
    let script = r#"lease() { $balsa -o json get k | grep -Eo '"lease": *[0-9]+' | tr -dc 0-9; }
        $balsa register k v --ttl 10m --drain 0s -- sleep 100 2>notes &
        await 'grep -q registered notes'; first=$(lease)
        { $balsa put other kept --lease $first; $balsa delete k; } >&2
        await '[ "$(lease)" ]'; kill $!; wait $! || $balsa get -r other"#;
    assert_eq!(scenario(script).await?.0, "kept\n");
    Ok(())
}

#[tokio::test]
async fn a_registration_replaces_neither_an_ordinary_key_nor_a_later_instance() -> Outcome<()> {
    let script = r#"$balsa put k ordinary >&2; $balsa register k v -- sleep 100 2>notes &
        await 'grep -q "somebody else" notes'; kill $!; wait $! || $balsa get -r k

        $balsa register k v -- sleep 100 2>later &
        await 'grep -q "somebody else" later'; $balsa put k later --ttl 3s >&2
        await '[ $($balsa get -r k) = v ]'; $balsa -o json get k | grep -c '"version": *1'; kill $!; wait"#;
    assert_eq!(scenario(script).await?.0, "ordinary\n1\n");
    Ok(())
}

#[tokio::test]
async fn a_stubborn_service_under_both_commands_never_overlaps_its_replacement() -> Outcome<()> {
    let script = r#"$balsa put a/x 1 >&2; export -f gone
        service="if [ \$X = 2 ]; then gone; exit; fi; trap '' TERM; $idle"
        $balsa exec a/ --restart --splay 0s --kill-after 100ms -- $balsa register k v -- bash -c "$service" &
        await '[ -s pid ]'; $balsa put a/x 2 >&2; wait $!"#;
    scenario(script).await.map(drop)
}

#[tokio::test]
async fn a_service_reads_its_terminal() -> Outcome<()> {
    let script = r#"{ echo typed; await '[ -s got ]'; } | on-terminal "$balsa register k v -- sh -c 'head -1 >got'" >&2; cat got"#;
    assert_eq!(scenario(script).await?.0, "typed\n");
    Ok(())
}

/// Defines `server`, which records each SIGTERM and SIGQUIT, and then needs a moment to stop its worker.
const SERVER: &str = r#"cat >server <<'END'
#!/usr/bin/env python3
import os, signal, subprocess, time
asked = []
signal.signal(signal.SIGTERM, lambda *_: asked.append(1))
signal.signal(signal.SIGQUIT, lambda *_: asked.append(1))
worker = subprocess.Popen(["cat"], stdin=subprocess.PIPE)
open("pid", "w").write(str(os.getpid()))
while not asked:
    time.sleep(0.02)
time.sleep(float(os.environ.get("DRAIN", 0.3)))
worker.stdin.close()
print(len(asked), "finished" if worker.wait() == 0 else "killed")
END
    chmod +x server; $balsa put a/x 1 >&2"#;

#[tokio::test]
async fn a_server_gets_one_signal_and_stops_its_own_workers() -> Outcome<()> {
    let script = r#"stop() { rm -f pid; setsid $balsa "$@" & await '[ -s pid ]'; kill $!; wait $! || true; }
        for command in 'exec a/ --restart' 'register k v --drain 0s' 'lock l --kill-mode mixed'; do stop $command -- ./server; done

        # Wrappers that die at once, that pass the signal on, and that wait without doing so.
        for wrapper in './server; true' './server & trap "kill $!" TERM; wait; wait' 'trap : TERM; ./server; true'; do
          stop exec a/ --restart -- sh -c "$wrapper"
        done
        DRAIN=4 stop exec a/ --restart --kill-after 7s -- sh -c './server & trap "kill $!" TERM; wait; wait'
        DRAIN=3 stop exec a/ --restart -- bash -c '(trap - QUIT; exec ./server) <&0 & trap "kill $!" TERM; wait; wait'
        stop exec a/ --restart --kill-after 10m -- sh -c 'sleep 1000 & ./server & trap "kill $!" TERM; wait $!'
        echo 'sleep 1000 & trap "kill $!" EXIT; ./server; true' >script
        stop exec a/ --restart --kill-after 10m -- bash -euo pipefail script
        stop exec a/ --restart --kill-after 10m -- sh -c './server | cat; true'
        stop exec a/ --restart --kill-after 10m -- bash -c 'trap : TERM; bash -c "./server; true"; true'
        stop exec a/ --restart --kill-after 4s -- sh -c './server & trap : TERM; wait; wait'
        stop lock l -- ./server; stop exec a/ --restart --kill-mode group -- ./server"#;
    let (printed, _) = scenario(&format!("{SERVER}\n{script}")).await?;
    assert_eq!(printed, "1 finished\n".repeat(13) + &"1 killed\n".repeat(2));
    Ok(())
}

#[tokio::test]
async fn a_restart_sends_the_declared_signal_once_also_past_a_script_and_before_a_stop() -> Outcome<()> {
    let script = r#"export DRAIN=2
        for signal in TERM QUIT; do
          rm -f pid; $balsa exec a/ --restart --splay 0s --stop-signal $signal -- sh -c 'cd . && ./server; true' 2>notes &
          await '[ -s pid ]'; $balsa put a/x $signal >&2; await 'grep -q restarting notes'; kill $!; wait $! || true
        done
        rm pid; $balsa exec a/ --restart --splay 0s -- ./server 2>notes &
        await '[ -s pid ]'; $balsa put a/x last >&2; await 'grep -q restarting notes'; kill $!; wait $!"#;
    assert_eq!(scenario(&format!("{SERVER}\n{script}")).await?.0, "1 finished\n".repeat(3));
    Ok(())
}

#[tokio::test]
async fn signals_that_a_service_survives_neither_stop_nor_deregister_it() -> Outcome<()> {
    let script = r#"service='import os, signal
for name in "QUIT", "HUP", "TTIN": signal.signal(signal.Signals["SIG" + name], lambda *_, name=name: print(name, flush=True))
open("pid", "w").write("1")
while True: signal.pause()'
        nohup $balsa register k v --drain 10m --kill-after 0s -- python3 -c "$service" >got 2>notes &
        await '[ -s pid ] && grep -q registered notes'
        for signal in QUIT HUP TTIN; do kill -s $signal $!; await "grep -q $signal got"; done
        $balsa get -r k; kill -9 $!"#;
    assert_eq!(scenario(script).await?.0, "v\n");
    Ok(())
}

#[tokio::test]
async fn a_declared_stop_signal_deregisters_restarts_and_replaces_sigterm() -> Outcome<()> {
    let script = r#"service='import os, signal, subprocess, sys
signal.pthread_sigmask(signal.SIG_BLOCK, stops := {signal.SIGQUIT, signal.SIGTERM, signal.SIGWINCH})
open("pid", "w").write("1")
print(signal.sigwait(stops).name, flush=True)
subprocess.run(sys.argv[1:])'
        start() { rm -f pid; $balsa "$@" 2>notes & await '[ -s pid ]'; }
        for sent in QUIT TERM; do
          start register k v --stop-signal quit --drain 0s -- python3 -c "$service" $balsa get -r k --default absent
          await 'grep -q registered notes'; kill -s $sent $!; wait $!
        done

        # The first change restarts the command. The second comes while it stops, and does not.
        $balsa put a/x 1 >&2
        start exec a/ --restart --splay 0s --stop-signal SIGWINCH -- python3 -c "$service" sh -c "[ \$X = 1 ] || $balsa put a/x 3 >&2"
        rm pid; $balsa put a/x 2 >&2; await '[ -s pid ]'; kill -s WINCH $!; wait $!"#;
    assert_eq!(scenario(script).await?.0, "SIGQUIT\nabsent\n".repeat(2) + &"SIGWINCH\n".repeat(2));
    Ok(())
}

#[tokio::test]
async fn an_outage_does_not_hold_back_the_signal_to_stop() -> Outcome<()> {
    let mut store = Store::start(&[]).await?;
    let node = store.cluster.pids()[0].to_string();
    let script = r#"$balsa register k v --drain 0s -- bash -c "trap 'echo stopped >&2; exit' TERM; while :; do sleep 0.05; done" 2>notes &
        until grep -q registered notes; do sleep 0.02; done
        kill -9 $1; kill $!; wait $!; grep -o 'stopped\|could not be deleted' notes"#;
    assert_eq!(store.sh(script, &node).await?.0, "stopped\ncould not be deleted\n");
    store.cluster.kill_all()
}

#[tokio::test]
async fn a_command_that_a_change_breaks_returns_with_the_undo_and_keeps_its_cache() -> Outcome<()> {
    let script = r#"exec 3>&1 >&2; $balsa put a/x good; $balsa put a/other 1
        $balsa exec a/ --restart --splay 0s --cache cache -- bash -c "echo \${X-none} >&3; : \${X?}; $idle" 2>notes &
        await '[ -s pid ]'; rm pid; $balsa delete a/x; await 'grep "waiting for the next change" notes'; grep good cache
        $balsa undo a/x; await '[ -s pid ]'

        # An exit without a failure ends `exec`, as any exit of the first run does.
        kill $!; wait $! || true; rm pid
        $balsa exec a/ --restart --splay 0s -- bash -c "[ \$X = good ] || exit 0; $idle" &
        await '[ -s pid ]'; $balsa put a/x done; wait $!
        $balsa exec a/ --restart --cache cache -- sh -c 'exit 7' || echo $? >&3; grep good cache"#;
    assert_eq!(scenario(script).await?.0, "good\nnone\ngood\n7\n");
    Ok(())
}

#[tokio::test]
async fn only_enough_failed_checks_in_a_row_deregister() -> Outcome<()> {
    // Each check records whether the key exists. The checks 3, 4, 6, 7 and all later ones fail.
    let script = r#"echo 'n=$(wc -l <seen); $balsa get -r k --default absent >>seen; [ $n = 0 -o $n = 1 -o $n = 4 ]' >check; touch seen
        $balsa register k v --check 'sh check' --check-interval 1s --check-failures 3 -- sleep 100 2>notes &
        await '[ $(wc -l <seen) -ge 9 ]'; kill -9 $!; sed -n 3,9p seen | xargs"#;
    assert_eq!(scenario(script).await?.0, "v v v v v v absent\n");
    Ok(())
}

#[tokio::test]
async fn a_registration_leaves_the_leases_of_a_recreated_cluster_alone() -> Outcome<()> {
    let mut store = Store::start(&[]).await?;
    let script = r#"for n in $(seq 20); do $balsa put filler $n; done >&2
        $balsa register k v --ttl 10m --drain 0s -- sleep 100 >/dev/null 2>notes & echo $! >pid
        until grep -q registered notes; do sleep 0.02; done
        kill -STOP $!; $balsa -o json get k | grep -Eo '"lease": *[0-9]+' | tr -dc 0-9"#;
    let (lease, _) = store.sh(script, "").await?;

    store.cluster.kill(0)?;
    std::fs::remove_dir_all(&store.cluster.process(0).spec().data).unwrap();
    store.cluster.restart(0)?;
    store.cluster.wait_until_ready(0).await?;

    // The stranger holds every lease ID that the new cluster can give out, up to that of the registration.
    let mut granted = 0;
    while granted < lease.parse().unwrap() {
        granted = store.client.grant_lease(Duration::from_secs(600)).await.unwrap().lease;
    }
    let script = r#"$balsa put stranger kept --lease $1 >&2; kill $(cat pid); kill -CONT $(cat pid)
        while [ "$(ps -o stat= -p $(cat pid) | grep -cv Z)" = 1 ]; do sleep 0.02; done; $balsa get -r stranger"#;
    assert_eq!(store.sh(script, &lease).await?.0, "kept\n");
    Ok(())
}
