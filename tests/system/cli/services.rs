//! `balsa exec` and `balsa register`. `tests/run config-flow` runs both behind nginx, through outages.

use super::supervisor::scenario;
use super::values::Store;
use balsa_harness::failure::Outcome;
use balsa_harness::keys::KeyFiles;

#[tokio::test]
async fn exec_becomes_the_command_with_the_keys_of_all_prefixes() -> Outcome<()> {
    let script = r#"put() { $balsa put "$@" >/dev/null; }
        put a/db/host one; put a/max-size 5; put b/db.host 'two $(words)'; put a/1st x; put a/path /x; put a/ld/audit x
        DB_HOST=inherited OTHER=kept $balsa exec a/ b/ c/ -- sh -c 'echo $$ >pid; echo "$DB_HOST,$MAX_SIZE,$OTHER,$LD_AUDIT"; exit 7' &
        wait $! || echo $?; [ $(cat pid) = $! ]
        $balsa exec a/ --allow-variable PATH -- /bin/sh -c 'echo $PATH'
        $balsa exec a/ --keep-case -- printenv db_host"#;
    let (printed, notes) = scenario(script).await?;
    assert_eq!(printed, "two $(words),5,kept,\n7\n/x\none\n");
    for warning in ["`a/1st`: skipped", "`a/ld/audit`, `a/path`: skipped", "`c/`: there is no key"] {
        assert!(notes.contains(warning), "{warning}: {notes}");
    }
    Ok(())
}

#[tokio::test]
async fn exec_starts_nothing_without_a_usable_environment() -> Outcome<()> {
    let store = Store::start(&[]).await?;
    for (prepare, arguments, cause) in [
        ("true", "a/ b/", "no key starts with `a/` or `b/`"),
        ("$balsa put a/path 1", "a/", "--allow-variable"),
        ("$balsa put b/x-y 1; $balsa put b/x/y 2", "b/", "both become X_Y"),
        (r#"$balsa put c/x '"\u0000"'"#, "c/", "NUL"),
        ("printf x%0140000d 0 | $balsa put d/x -", "d/", "X would exceed"),
        ("for n in $(seq 8); do printf x%0100000d 0 | $balsa put e/x$n -; done", "e/", "together"),
        ("$balsa put f/x 1", "f", "slash"),
        ("true", "f/ ''", "empty"),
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
        for number in 1.. {
            write(number).await;
        }
    };
    let script = "for _ in $(seq 20); do $balsa exec a/ c/ d/ e/ b/ -- sh -c '[ $X = $Y ]'; done";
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
