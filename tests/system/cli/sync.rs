//! `balsa sync` and the commands that it runs.

use super::values::Store;
use axum::Router;
use axum::http::StatusCode;
use axum::routing::post;
use balsa_harness::failure::Outcome;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Runs a script in which `follow ARGUMENT…` syncs the key `a` to `file`, and `await COMMAND` waits until the
/// command succeeds.
async fn scenario(script: &str) -> Outcome<String> {
    let prelude = r#"follow() { $balsa sync a file --raw --settle 10ms "$@" >log 2>&1 & sync=$!; }
        await() { until eval "$1" 2>/dev/null; do ((SECONDS < 60)) || { cat log >&2; echo "never: $1" >&2; exit 1; }; sleep 0.02; done; }
        gone() { [ "$(ps -o stat= -p $(cat $1) | grep -cv Z)" = 0 ]; }
        put() { $balsa put a $1 >/dev/null; }
        trap 'kill $sync 2>/dev/null || true' EXIT
        put 1"#;
    Ok(Store::start(&[]).await?.sh(&format!("{prelude}\n{script}"), "").await?.0)
}

#[tokio::test]
async fn changes_during_the_command_lead_to_one_more_run() -> Outcome<()> {
    let script = r#"follow -- sh -c 'cat file >>seen; until [ -e go ]; do sleep 0.02; done'
        await '[ -s seen ]'; put 2; put 3; cat file; touch go
        await '[ "$(cat seen)" = 13 ]'
        kill -HUP $sync; await '[ "$(cat seen)" = 133 ]'"#;
    assert_eq!(scenario(script).await?, "1");
    Ok(())
}

#[tokio::test]
async fn a_failed_command_is_retried_without_a_change() -> Outcome<()> {
    let script = r#"follow -- test -e ready; await 'grep -q failed log'; touch ready; await 'grep -q "current again" log'"#;
    scenario(script).await.map(drop)
}

#[tokio::test]
async fn a_rejected_file_does_not_replace_the_good_one() -> Outcome<()> {
    let script = r#"follow --check 'grep -q "^[0-9]" "$1"' -- sh -c 'cat file >>seen'
        await '[ -s seen ]'; put bad; await 'grep -q "check of the new file failed" log'; cat file
        put 2; await '[ "$(cat seen)" = 12 ]'; LC_ALL=C ls -A"#;
    assert_eq!(scenario(script).await?, "1.file.balsa-cluster\nfile\nlog\nseen\n");
    Ok(())
}

#[tokio::test]
async fn a_file_that_is_not_accepted_in_place_is_rolled_back() -> Outcome<()> {
    let script = r#"try() { $balsa sync a file --raw --once --check-in-place "$1" -- echo reloaded || cat file || echo none; }
        ln -s target file; try false; try 'grep -q 1 file'; chmod 640 file
        put 2; try 'grep -q 1 file'; try 'kill $PPID; exec sleep 100'
        try 'kill -9 $PPID'; try false; try 'grep -q 2 "$1"'
        LC_ALL=C ls -A; ls -l target | cut -c1-10; [ -L file ]"#;
    assert_eq!(
        scenario(script).await?,
        "none\nreloaded\n1121reloaded\n.target.balsa-cluster\nfile\ntarget\n-rw-r-----\n"
    );
    Ok(())
}

#[tokio::test]
async fn an_interrupted_check_is_undone_without_the_keys() -> Outcome<()> {
    let script = r#"for target in 's/A file --raw' 's/ d/'; do
            $balsa put s/A good >&2; $balsa sync $target --once; $balsa put s/A bad >&2
            $balsa sync $target --once --check-in-place 'kill -9 $PPID' || $balsa delete s/A >&2
            $balsa sync $target --once --check-in-place false || true
        done
        cat file d/A"#;
    assert_eq!(scenario(script).await?, "goodgood");
    Ok(())
}

#[tokio::test]
async fn the_last_key_leaves_only_on_request() -> Outcome<()> {
    let script = r#"for target in 's/ f.json' 's/ f.yaml --nested' 's/ f.env' 's/ f.toml' 's/ d/' 's/A raw --raw'; do
            $balsa put s/A instance >&2; $balsa sync $target --once; $balsa delete s/A >&2
            if $balsa sync $target --once; then exit 1; fi; grep -rq instance .
            $balsa sync $target --once --allow-empty; if grep -r instance .; then exit 1; fi
        done
        cat f.json f.yaml raw; ls d"#;
    assert_eq!(scenario(script).await?, "{}\n{}\n");
    Ok(())
}

#[tokio::test]
async fn only_a_successful_render_replaces_the_file() -> Outcome<()> {
    let script = r#"render() { $balsa sync s/ f.yaml --once --render "$@" || printf 'kept '; cat f.yaml; echo; }
        $balsa put s/d/x 1 >&2; TMPDIR=missing render 'tr -d " \n"' --nested
        render 'printf good' --check 'grep -q good "$1"'; render 'printf bad' --check 'grep -q good "$1"'
        render 'echo half; false'; render 'false | cat'; render 'echo half; sleep 100' --command-timeout 100ms
        render ' ' --allow-empty; render 'false | cat' --allow-empty
        $balsa delete s/d/x >&2; render true --allow-empty
        $balsa sync s/ d/ --once --render cat || echo $?"#;
    let kept = "kept good\n".repeat(6);
    assert_eq!(scenario(script).await?, format!("{}\ngood\n{kept}\n2\n", r#"{"d":{"x":1}}"#));
    Ok(())
}

#[tokio::test]
async fn the_render_command_runs_again_only_for_new_keys_or_sighup() -> Outcome<()> {
    let script = r#"$balsa put s/x 1 >&2
        $balsa sync s/ file --settle 10ms --render 'tr -dc 0-9 >>runs; cat runs' >log 2>&1 & sync=$!
        await '[ "$(cat file)" = 1 ]'; rm file; $balsa put s/x 1 >&2; await '[ "$(cat file)" = 1 ]'
        $balsa put s/x 2 >&2; await '[ "$(cat file)" = 12 ]'; kill -HUP $sync; await '[ "$(cat file)" = 122 ]'"#;
    scenario(script).await.map(drop)
}

#[tokio::test]
async fn a_running_sync_does_not_take_its_directory_back() -> Outcome<()> {
    let script = r#"{ $balsa put s/x 1; $balsa put t/y 2; } >&2
        $balsa sync s/ d/ --switch-prefix >log 2>&1 & sync=$!; await 'grep -q "at revision" log'
        $balsa sync t/ d/ --switch-prefix --once; kill -HUP $sync; await 'grep -q "files of the prefix" log'; ls d"#;
    assert_eq!(scenario(script).await?, "y\n");
    Ok(())
}

#[tokio::test]
async fn no_command_outlives_its_timeout_or_a_signal() -> Outcome<()> {
    let script = r#"follow --command-timeout 1s -- sh -c 'sleep 100 & [ -s first ] || echo $! >first; wait'
        await 'grep -q "timed out" log'; await 'gone first'; kill $sync; wait $sync
        rm first; follow -- sh -c 'sleep 100 & [ -s first ] || echo $! >first; exit 1'
        await 'grep -q failed log'; await 'gone first'; kill $sync; wait $sync
        for signal in TERM KILL; do
            rm -f pid; follow -- sh -c 'echo $$ >pid; exec sleep 100'
            await '[ -s pid ]'; kill -$signal $sync; await 'gone pid'
        done"#;
    scenario(script).await.map(drop)
}

#[tokio::test]
async fn the_file_keeps_its_mode_and_a_lost_link_is_reported() -> Outcome<()> {
    let script = "install -m 640 /dev/null file; ln file other; $balsa sync a file --raw --once 2>&1; ls -l file | cut -c1-10";
    let said = scenario(script).await?;
    assert!(said.contains("has lost its other hard links") && said.ends_with("\n-rw-r-----\n"), "{said}");
    Ok(())
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_signal_reaches_only_a_main_process_that_handles_it() -> Outcome<()> {
    let script = r#"name=application-with-a-long-name-$$; ln -s "$BASH" $name
        follow --reload-process $name --reload-signal sigusr1
        await 'grep -q "no running process" log'
        ./$name -c 'until [ -e ready ]; do sleep 0.02; done; trap "cat file >>seen" USR1
            (trap "touch worker" USR1; until [ -e stop ]; do sleep 0.02; done) &
            echo $$ >pid; until [ -e stop ]; do sleep 0.02; done' >/dev/null 2>&1 &
        trap 'touch ready stop; kill $sync 2>/dev/null; wait' EXIT
        put 2; await 'grep -q "no handler for SIGUSR1" log'; touch ready
        await '[ "$(cat seen)" = 2 ] && [ -s pid ]'
        ./$name -c 'touch namesake; until [ -e stop ]; do sleep 0.02; done' >/dev/null 2>&1 &
        await '[ -e namesake ]'
        put 3; await '[ "$(cat seen)" = 23 ]'; [ ! -e worker ]
        [[ $($balsa sync a file --reload-url 9090 --reload-process '' 2>&1) = *'use a URL'* ]]
        [[ $($balsa sync a file --reload-process '' --reload-url 9090 2>&1) = *'a value is required'* ]]
        $balsa sync a file --raw --once --reload-pid-file pid --reload-signal USR1; await '[ "$(cat seen)" = 233 ]'
        for pid in 0 -1 ''; do
            echo $pid >bad; $balsa sync a file --raw --once --reload-pid-file bad 2>&1 || echo $?
        done"#;
    assert_eq!(scenario(script).await?, "balsa: cannot read bad: it has no process ID\n1\n".repeat(3));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reload_request_is_repeated_until_it_succeeds() -> Outcome<()> {
    let requests = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&requests);
    let reload = post(async move || match counted.fetch_add(1, Ordering::SeqCst) {
        0 => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::OK,
    });
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async { axum::serve(listener, Router::new().route("/-/reload", reload)).await });
    let script = format!(
        r#"follow --reload-url {address}/-/reload; await 'grep -q "status 503" log && grep -q "current again" log'"#
    );
    scenario(&script).await?;
    assert_eq!(requests.load(Ordering::SeqCst), 2);
    Ok(())
}
